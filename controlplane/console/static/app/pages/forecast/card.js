/** Shows one forecast: what is promised, its dates, its chart, and how far off it has been. */

import { h } from "../../../vendor/ui.js";
import { dayName } from "../../core/calendar.js";
import { counted } from "../../core/format.js";
import { Chart } from "../../parts/chart.js";
import { Card, Facts, Meter, Words } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { amountOf, subjectOf } from "./words.js";

/** @import { ForecastView, RangePoint } from "../../api" */

const DAY_MS = 86_400_000;
const FACTORS = { memory: 1024 ** 2, vcpus: 1, pool: 1024 ** 3 };

/** @param {{forecast: ForecastView, today: string}} props */
export function ForecastCard({ forecast, today }) {
  const { promised, limit, used, spare, added, order_by: order } = forecast;
  const title = subjectOf(forecast);
  /** @param {number} value */
  const amount = (value) => amountOf(forecast, value);
  /** @param {string | null} day */
  const date = (day) =>
    day ? dayName(day) : order && `not within ${counted(forecast.horizon_days, "day")}`;
  const text = `${amount(promised)} of ${amount(limit)}`;
  return h(
    Card,
    { title, class: "forecast" },
    h(
      "div",
      null,
      (!order || forecast.is_full) && h("p", null, h(Words, { text: forecast.outlook })),
      h(Facts, {
        facts: [
          ["Allocated", [text, h(Meter, { value: promised, max: limit, label: title, text })]],
          ["Used", used !== null && `${amount(used)} of ${amount(forecast.used_limit ?? limit)}`],
          ["Reserved", spare > 0 && `${amount(spare)} for HA`],
          ["Planned", added > 0 && `${amount(added)} more`],
          ["Expected full", date(forecast.probably_full_on)],
          ["Earliest (10 % risk)", date(forecast.earliest_full_on)],
          [
            "Order hardware by",
            order &&
              h(
                "strong",
                { class: order <= today ? "warn" : "" },
                dayName(order),
                order < today && " (overdue)",
              ),
          ],
        ],
      }),
    ),
    h("div", null, h(Curve, { forecast }), h(Accuracy, { forecast })),
  );
}

/** @param {{forecast: ForecastView}} props */
function Curve({ forecast }) {
  const { past, past_from: from, ahead, resource } = forecast;
  if (!from || past.length < 2)
    return h("p", { class: "quiet" }, "The chart needs two days of history.");
  /** @param {number | null} value */
  const scaled = (value) => (value === null ? null : value * FACTORS[resource]);
  const at = [
    ...past.map((_, index) => Date.parse(from) + index * DAY_MS),
    ...ahead.map((point) => Date.parse(point.day)),
  ];
  /** @param {Exclude<keyof RangePoint, "day">} name */
  const future = (name) => [...past.map(() => null), ...ahead.map((point) => scaled(point[name]))];
  /** @type {import("../../parts/chart.js").ChartLine[]} */
  const lines = [
    {
      label: forecast.fills_by_use ? "used" : "allocated",
      values: [...past.map(scaled), ...ahead.map(() => null)],
    },
    { label: "low", values: future("low"), colour: 4, look: "bottom" },
    { label: "median", values: future("middle"), colour: 4 },
    { label: "high", values: future("high"), colour: 4, look: "top" },
    {
      label: "limit",
      values: at.map(() =>
        scaled((forecast.fills_by_use && forecast.used_limit) || forecast.limit),
      ),
      colour: 2,
      look: "dashed",
    },
  ];
  return h(Chart, {
    title: ahead.length ? "History and forecast (80 % range)" : "History",
    at,
    lines,
    unit: resource === "vcpus" ? "count" : "bytes",
    isDaily: true,
    present: past.length - 1,
  });
}

/** @param {{forecast: ForecastView}} props */
function Accuracy({ forecast }) {
  if (!forecast.horizon_days) return null;
  if (!forecast.accuracy.length) {
    return h("p", { class: "quiet" }, "Not enough history to measure forecast accuracy.");
  }
  return h(
    Table,
    {
      label: `Forecast accuracy: ${subjectOf(forecast)}`,
      titles: ["Backtest (last year)", "Error", "No-growth error", "Within range"],
      figures: [1, 2, 3],
    },
    forecast.accuracy.map((each) =>
      h(
        "tr",
        null,
        h("td", null, `${each.days_ahead} days ahead, ${counted(each.count, "test")}`),
        [
          each.off_percent.toFixed(1),
          each.unchanged_off_percent.toFixed(1),
          Math.round(each.in_range_percent),
        ].map((percent) => h("td", { class: "figure" }, `${percent} %`)),
      ),
    ),
  );
}
