/** Names what a forecast is about, and writes its amounts. */

import { gib, mib } from "../../core/format.js";

/** @import { ForecastView } from "../../api" */

/** @param {ForecastView} forecast */
export function subjectOf({ resource, pool, group }) {
  const name = { memory: "Memory", vcpus: "vCPUs", pool: `Pool ${pool}` }[resource];
  return group ? `${name} of ${group}` : name;
}

/** @param {ForecastView} forecast @param {number} value */
export function amountOf({ resource }, value) {
  if (resource === "vcpus") return value.toLocaleString("en");
  return resource === "memory" ? mib(value) : gib(value);
}

/** Return the forecast that needs an order first, if one does. @param {readonly ForecastView[]} all */
export function mostUrgent(all) {
  /** @param {ForecastView} each */
  const urgency = (each) => (each.is_full ? "0" : (each.order_by ?? ""));
  return all.filter(urgency).sort((one, other) => urgency(one).localeCompare(urgency(other)))[0];
}
