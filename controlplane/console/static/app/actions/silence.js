/** Silences alerts, and ends silences. */

import { segment, send } from "../core/api.js";
import { openForm } from "../parts/form.js";
import { attempt } from "../parts/notices.js";

/** @typedef {import("../api").AlertView} Alert */

const HOUR_S = 3600;
/** For how long an alert can be silenced here. */
const LIFETIMES = [
  { value: `${HOUR_S}`, label: "1 hour" },
  { value: `${4 * HOUR_S}`, label: "4 hours" },
  { value: `${24 * HOUR_S}`, label: "1 day" },
  { value: `${7 * 24 * HOUR_S}`, label: "1 week" },
];

/** @param {Alert} alert */
export function silence({ rule, labels, summary }) {
  openForm({
    title: "Silence alert",
    verb: "Silence",
    text: `Temporarily suppress notifications for this alert: ${summary}`,
    values: { lifetime: LIFETIMES[1]?.value },
    fields: [
      { name: "lifetime", label: "Duration", type: "choice", options: LIFETIMES },
      { name: "comment", label: "Comment" },
    ],
    send: ({ lifetime, comment = "" }, key) => {
      const match = { ...labels, rule };
      const order = { match, lifetime_s: Number(lifetime), comment };
      return send("POST", "/silences", order, { key });
    },
  });
}

/** End all silences that match an alert. @param {Alert} alert */
export function unsilence({ silences }) {
  return attempt("End silence", async () => {
    for (const name of silences) await send("DELETE", `/silences/${segment(name)}`);
  });
}
