/** Says whose events a webhook or a sink gets, and which. */

import { quoted } from "../../core/format.js";
import { tenantOf } from "../../parts/events.js";

/** @type {Record<string, string>} */
export const FORMS = {
  standard: "HTTP endpoint (signed JSON)",
  chat: "Slack, Mattermost, Rocket.Chat or Google Chat",
  teams: "Microsoft Teams",
};

/** @type {import("../../parts/form.js").FormField[]} */
export const FILTER_FIELDS = [
  { name: "kinds", label: "Event kinds", hint: "such as vm.* node.silent; default: all" },
  { name: "objects", label: "Objects", hint: "names or IDs, such as shop-1; default: all" },
];

/**
 * @param {{kinds: readonly string[], objects: readonly string[]}} filters
 * @param {string} [all] what is sent without a filter of kinds
 */
export function filtersOf({ kinds, objects }, all = "all events") {
  return `${kinds.join(", ") || all}${objects.length ? ` about ${objects.join(", ")}` : ""}`;
}

/** @param {{tenant: string | null}} webhook */
export function ownerOf({ tenant }) {
  return tenant ? `tenant ${tenantOf({ tenant })}` : "the whole cluster";
}

/** Return the words of a field that holds a list. @param {string | undefined} text */
export function wordsOf(text) {
  return (text ?? "").split(/[\s,]+/).filter(Boolean);
}

/** Return an option of a command for each word. @param {string} name @param {string} [text] */
export function repeated(name, text) {
  return wordsOf(text).map((word) => `${name} ${quoted(word)}`);
}
