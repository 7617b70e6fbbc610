/** Says in one line what will be full first. */

import { h } from "../../../vendor/ui.js";
import { dayName } from "../../core/calendar.js";
import { counted } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { mostUrgent, subjectOf } from "./words.js";

/** @import { ForecastsView } from "../../api" */

/** The line for the list of nodes; it keeps its place, so that the list does not jump. */
export function NextFull() {
  const { data } = useRead("/forecasts");
  return h(
    "p",
    { class: "next-full" },
    h("a", { href: "/forecast" }, "Forecast"),
    data && data.forecasts.length > 0 && [": ", verdictOf(data).text],
  );
}

/** @param {ForecastsView} answer @returns {{look: "bad" | "warn" | "good" | "info", text: string}} */
export function verdictOf({ forecasts, made_on: today }) {
  const first = mostUrgent(forecasts);
  if (first?.is_full) return { look: "bad", text: `${subjectOf(first)}: full now.` };
  if (first?.order_by && first.earliest_full_on) {
    const isLate = first.order_by <= today;
    const order = isLate ? "Order hardware now." : `Order hardware by ${dayName(first.order_by)}.`;
    const text = `${subjectOf(first)} may be full by ${dayName(first.earliest_full_on)}. ${order}`;
    return { look: isLate ? "warn" : "info", text };
  }
  const horizons = forecasts.map((each) => each.horizon_days).filter(Boolean);
  if (!horizons.length) return { look: "info", text: "Not enough history for a forecast yet." };
  const days = counted(Math.min(...horizons), "day");
  return horizons.length === forecasts.length
    ? { look: "good", text: `Nothing is likely to be full within ${days}.` }
    : {
        look: "info",
        text: `No shortage expected within ${days}, but some resources have too little history.`,
      };
}
