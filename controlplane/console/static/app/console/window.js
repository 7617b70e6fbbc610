/** Names the document of a console, which a page can embed or open in a window of its own. */

import { cell } from "../core/api.js";

/** @typedef {"screen" | "serial"} Kind */

/**
 * @param {{id: string, tenant: string}} vm
 * @param {Kind} kind
 */
export function consolePath(vm, kind) {
  const where = { ...(cell.name && { cell: cell.name }), tenant: vm.tenant };
  return `/console/term?${new URLSearchParams({ vm: vm.id, kind, ...where })}`;
}

/**
 * Open a console in a window of its own; a second call shows the same window.
 * @param {{id: string, tenant: string}} vm
 * @param {Kind} kind
 */
export function openWindow(vm, kind) {
  const size = kind === "screen" ? "width=1060,height=860" : "width=960,height=640";
  window.open(consolePath(vm, kind), `novacron ${kind} ${vm.id}`, `popup,${size}`)?.focus();
}
