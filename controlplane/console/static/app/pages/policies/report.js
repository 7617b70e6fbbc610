/** Reads the pages of a compliance report. */

import { counted } from "../../core/format.js";

/** @import { ViolationList } from "../../api" */

export const SHOWN_MAX = 200;

/**
 * Join pages until there are enough violations to show. An empty page is not the end.
 * @param {(cursor: string | undefined) => Promise<ViolationList>} page
 * @returns {Promise<ViolationList>}
 */
export async function firstViolations(page) {
  let report = await page(undefined);
  while (report.next_cursor && report.items.length < SHOWN_MAX) {
    const next = await page(report.next_cursor);
    const items = [...report.items, ...next.items];
    report = { ...next, items, checked: report.checked + next.checked };
  }
  return report;
}

/** @param {ViolationList} report @param {string} scope such as "all tenants" */
export function summaryOf({ items, checked, next_cursor }, scope) {
  const vms = `${next_cursor ? "the first " : ""}${counted(checked, "VM")} of ${scope}`;
  return `${counted(items.length, "violation")} in ${vms}.`;
}
