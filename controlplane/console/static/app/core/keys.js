/**
 * Runs keyboard commands. Single keys act only outside of fields, and can be switched off.
 *
 * A page registers its keys while it is shown. `?` lists them.
 */

import { signal, useLayoutEffect } from "../../vendor/ui.js";
import { chosen } from "./prefs.js";

/**
 * @typedef {object} Key
 * @property {string} keys such as "n", "g v", "Shift+C" or "Ctrl+K"
 * @property {string} does
 * @property {() => void} run
 */

/** The keys that act now, the page's own last. */
export const activeKeys = signal(/** @type {Key[]} */ ([]));

const SEQUENCE_MS = 1200;
let before = "";
let beforeAt = 0;

/**
 * Let keys act while a component is shown, from the moment on that it can be seen.
 * @param {Key[]} keys
 * @param {unknown[]} [inputs] what the keys' functions depend on
 */
export function useKeys(keys, inputs = []) {
  useLayoutEffect(() => {
    activeKeys.value = [...activeKeys.peek(), ...keys];
    return () => {
      activeKeys.value = activeKeys.peek().filter((each) => !keys.includes(each));
    };
  }, inputs);
}

export function startKeys() {
  addEventListener("keydown", (event) => {
    if (event.defaultPrevented || event.isComposing) return;
    const key = nameOf(event);
    const isPlain = !key.includes("Ctrl+");
    if (isPlain && (isTyping(event.target) || !chosen("singleKeys", true))) return;
    if (document.querySelector("dialog[open]") && key !== "Ctrl+Enter") return;
    if (key === "Enter" && isPressed(event.target)) return;
    const sequence = Date.now() - beforeAt < SEQUENCE_MS ? `${before} ${key}` : key;
    before = key;
    beforeAt = Date.now();
    const bound = (/** @type {string} */ keys) =>
      activeKeys.peek().findLast((each) => each.keys === keys);
    const found = bound(sequence) ?? bound(key);
    if (!found) return;
    event.preventDefault();
    before = "";
    found.run();
  });
}

/** @param {KeyboardEvent} event */
function nameOf(event) {
  const key = event.key.length === 1 ? event.key.toLowerCase() : event.key;
  const isLetter = /^[a-z]$/.test(key);
  const named = event.shiftKey && isLetter ? `Shift+${key.toUpperCase()}` : key;
  if (!event.ctrlKey && !event.metaKey) return event.altKey ? `Alt+${named}` : named;
  return `Ctrl+${isLetter ? key.toUpperCase() : key}`;
}

/** Whether Enter presses what has the focus. @param {EventTarget | null} target */
function isPressed(target) {
  return target instanceof Element && target.closest("a, button, summary") !== null;
}

/** @param {EventTarget | null} target */
function isTyping(target) {
  if (!(target instanceof HTMLElement)) return false;
  const isField = target.matches("input:not([type=checkbox]), select, textarea");
  return isField || target.isContentEditable || target.closest("[data-keys=guest]") !== null;
}
