/** Shows the report of a month: its total, its lines, what is charged, and what it lacks. */

import { h } from "../../../vendor/ui.js";
import { dayName, utcMinute } from "../../core/calendar.js";
import { counted } from "../../core/format.js";
import { cloudMoney, money, NOT_INCLUDED } from "../../core/money.js";
import { may } from "../../core/session.js";
import { pathOf } from "../../parts/events.js";
import { Band, Card, Empty } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { budgetsOf } from "./budget.js";

/** @import { CostItemView, CostLineView, CostsView, HeldView, UnusedRoomView } from "../../api" */

/** Columns that are left out while the whole month has none of it. @type {[keyof HeldView, string][]} */
const AMOUNTS = [
  ["vcpu_hours", "vCPU hours"],
  ["memory_gib_hours", "Memory GiB hours"],
  ["device_hours", "Device hours"],
  ["disk_gib_months", "Disk GiB months"],
  ["snapshot_gib_months", "Snapshot GiB months"],
  ["address_months", "Address months"],
];
/** @type {Record<string, string>} */
const GAPS = {
  not_begun: "usage was not being recorded yet",
  unknown: "usage is unknown, for example after a control-plane restore",
  missing: "the usage history (ledger) is missing on all replicas",
};
/** @type {Record<string, string>} */
const TITLES = { tenant: "Tenant", vm: "VM or volume", flavor: "Flavor", day: "Day" };

/** @param {number} value */
function amount(value) {
  const digits = value >= 100 ? 0 : 2;
  return value.toLocaleString("en", { maximumFractionDigits: digits });
}

/** @param {{report: CostsView}} props */
export function Total({ report }) {
  const { total, currency, price_list: list, held } = report;
  return [
    h("p", { class: "headline" }, total === null ? "No prices" : money(total, currency)),
    h(
      "p",
      { class: "quiet" },
      report.is_final ? "Final. " : `Provisional, as of ${utcMinute(report.end)}. `,
      list ? `Price list: ${list}.` : "No price list applies to this month.",
      held.lost_hours > 0 &&
        ` ${amount(held.lost_hours)} VM hours on failed nodes are not charged.`,
    ),
  ];
}

/** @param {{report: CostsView}} props */
export function Gaps({ report }) {
  if (!report.gaps.length) return null;
  return h(
    Band,
    { look: report.gaps.every((gap) => gap.reason === "not_begun") ? "info" : "warn" },
    h("strong", null, "Data is missing for part of this month."),
    report.gaps.map(({ start, end, reason }) =>
      h("div", null, `From ${utcMinute(start)} to ${utcMinute(end)}, ${GAPS[reason] ?? reason}.`),
    ),
  );
}

/** @param {{report: CostsView}} props */
export function Lines({ report }) {
  const { by, lines, rest, total, split, currency } = report;
  if (!lines.length) return h(Empty, null, "No VM or volume usage was recorded in this month.");
  const amounts = AMOUNTS.filter(([name]) => report.held[name] > 0);
  const budgets = budgetsOf(report);
  const titles = [
    TITLES[by] ?? `Label ${by.replace("label:", "")}`,
    ...(total === null ? [] : [`Cost in ${currency}`]),
    ...(split === null ? [] : ["Invoice share"]),
    ...(budgets.size ? ["Budget"] : []),
    ...amounts.map(([, title]) => title),
  ];
  /**
   * @param {import("../../../vendor/ui.js").Children} name
   * @param {Pick<CostLineView, "key" | "held" | "cost" | "share">} line
   * @param {string} [look]
   */
  const row = (name, line, look) =>
    h(
      "tr",
      { class: look },
      h("td", null, name),
      total !== null && h("td", { class: "figure cost" }, cloudMoney(line.cost)),
      split !== null && h("td", { class: "figure cost" }, money(line.share)),
      budgets.size > 0 && h("td", { class: "figure" }, budgets.get(line.key)),
      amounts.map(([each]) => h("td", { class: "figure" }, amount(line.held[each]))),
    );
  const hasTenants = by === "vm" && new Set(lines.map((line) => line.tenant)).size > 1;
  return h(
    Table,
    { label: "Costs", titles, figures: titles.map((_, index) => index).slice(1) },
    lines.map((line) => row(nameOf(by, line, hasTenants), line)),
    rest && row(`${counted(report.line_count - lines.length, "other")}, all in the CSV file`, rest),
    row("Total", { key: "", held: report.held, cost: total, share: split }, "total"),
  );
}

/** @param {string} by @param {CostLineView} line @param {boolean} hasTenants */
function nameOf(by, line, hasTenants) {
  if (by === "day") return dayName(line.key);
  if (!line.name)
    return h("span", { class: "quiet" }, by === "flavor" ? "no flavor" : "not labelled");
  const isVolume = by === "vm" && line.key.startsWith("volume-");
  const mayOpen = by === "vm" && !isVolume && !line.is_deleted && may("vms:read");
  // The VM may have another name by now.
  const path = mayOpen && pathOf("vm", line.key, line.key);
  const notes = [
    isVolume && "volume",
    hasTenants && line.tenant_name,
    line.is_deleted && "deleted",
  ];
  return [
    path ? h("a", { href: path }, line.name) : line.name,
    h("span", { class: "quiet" }, ` ${notes.filter(Boolean).join(" · ")}`),
  ];
}

/** @param {{report: CostsView}} props */
export function Charges({ report }) {
  const { charges, unused, currency } = report;
  return h(
    "div",
    { class: "columns wide" },
    charges.length > 0 &&
      h(
        Card,
        { title: "Charges" },
        h(Items, { label: "Charges", items: charges, cost: report.total, currency }),
        charges.some(({ name }) => name.includes(" at ")) &&
          h("p", { class: "quiet" }, NOT_INCLUDED),
      ),
    unused && unused.items.length > 0 && h(Unused, { unused, currency }),
  );
}

/** @param {{unused: UnusedRoomView, currency: string | null}} props */
function Unused({ unused, currency }) {
  return h(
    Card,
    { title: "Unused capacity" },
    h(Items, { label: "Unused capacity", items: unused.items, cost: unused.cost, currency }),
    h(
      "p",
      { class: "quiet" },
      "Capacity that was not allocated to any VM. It is not included in the total.",
      unused.days_unknown > 0 &&
        ` Capacity data is missing for ${counted(unused.days_unknown, "day")}.`,
    ),
  );
}

/**
 * @param {{label: string, items: readonly CostItemView[], cost: string | null,
 *   currency: string | null}} props
 */
function Items({ label, items, cost, currency }) {
  const titles = ["Item", "Amount", ...(currency ? [`Cost in ${currency}`] : [])];
  /** @param {string} name @param {string} held @param {string | null} price @param {string} [look] */
  const row = (name, held, price, look) =>
    h(
      "tr",
      { class: look },
      h("td", null, name),
      h("td", { class: "figure" }, held),
      currency && h("td", { class: "figure cost" }, price === null ? "no price" : money(price)),
    );
  return h(
    Table,
    { label, titles, figures: [1, 2] },
    items.map((item) => row(item.name, `${amount(item.quantity)} ${item.unit}`, item.cost)),
    currency && row("Total", "", cost, "total"),
  );
}
