/** Keeps the page's place in its address, so that reload, Back and a sent link all show the same. */

import { signal } from "../../vendor/ui.js";
import { segment } from "./api.js";

/** @typedef {{path: string, query: URLSearchParams}} Place */

/** Where the page is. */
export const place = signal(here());

/** @returns {Place} */
function here() {
  return { path: location.pathname, query: new URLSearchParams(location.search) };
}

/**
 * Go to another page.
 * @param {string} to a path with its query
 * @param {{replace?: boolean}} [options]
 */
export function go(to, { replace = false } = {}) {
  if (to !== location.pathname + location.search) {
    history[replace ? "replaceState" : "pushState"](null, "", to);
  }
  const before = place.peek().path;
  place.value = here();
  if (before !== location.pathname) document.getElementById("page")?.scrollTo(0, 0);
}

/**
 * Change the query of the present page; empty values leave it.
 * @param {Record<string, string>} changes
 */
export function setQuery(changes) {
  const query = new URLSearchParams(location.search);
  for (const [name, value] of Object.entries(changes)) {
    if (value) query.set(name, value);
    else query.delete(name);
  }
  const text = query.toString();
  go(`${location.pathname}${text && "?"}${text}`, { replace: true });
}

/** Return the page of a VM. @param {{name: string}} vm */
export function vmPath(vm) {
  return `/vms/${segment(vm.name)}`;
}

/** Return the part of a VM's page with its console. @param {{name: string}} vm @param {"screen" | "serial"} kind */
export function consoleTab(vm, kind = "screen") {
  return `${vmPath(vm)}?tab=console${kind === "serial" ? "&kind=serial" : ""}`;
}

/** Return the page of a node. @param {{name: string}} node */
export function nodePath(node) {
  return `/nodes/${segment(node.name)}`;
}

/** Return the page of a VM group. @param {string} reference its name or id */
export function vmGroupPath(reference) {
  return `/automation/vm-groups/${segment(reference)}`;
}

/** Serve links to pages of the console without loading it again. */
export function startRouter() {
  addEventListener("popstate", () => {
    place.value = here();
  });
  addEventListener("click", (event) => {
    const link = event.target instanceof Element ? event.target.closest("a") : null;
    const isPlain = !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey);
    if (!link || event.defaultPrevented || !isPlain || event.button !== 0) return;
    if (link.target || link.hasAttribute("download") || link.origin !== location.origin) return;
    if (/^\/(?:api|console|docs)(?:\/|$)/.test(link.pathname)) return;
    event.preventDefault();
    go(link.pathname + link.search);
  });
}
