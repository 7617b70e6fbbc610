/** Says what follows the end of a console, by its close code (shared/messages/consoles.py has them all). */

import { sentence } from "../core/format.js";

/**
 * @typedef {object} Next
 * @property {"again" | "wait" | "back" | "stop"} next connect again, wait until the VM runs, wait
 *   until the user is back, or stop
 * @property {string} note
 */

/** The replica does not know the ticket. */
export const REFUSED = 4401;

/** @type {Record<number, Next>} */
const ENDINGS = {
  1012: { next: "again", note: "This replica restarts. Connecting again." },
  [REFUSED]: { next: "again", note: "" },
  4403: { next: "stop", note: "" },
  4408: { next: "back", note: "Nothing has happened for an hour. The console opens when you do." },
  4409: {
    next: "stop",
    note: "Another window or user has opened this serial console. It has one user at a time.",
  },
  4410: { next: "wait", note: "The guest has ended. Its console opens again when the VM runs." },
  4411: { next: "again", note: "The VM has moved to another node. Connecting again." },
  4412: { next: "stop", note: "Your login has ended, or may not open consoles any more." },
  4429: { next: "stop", note: "" },
  4503: { next: "again", note: "" },
};
const BROKEN = "The connection broke. Connecting again.";

/**
 * @param {{code: number, reason: string}} ending
 * @returns {Next}
 */
export function afterClose({ code, reason }) {
  const known = ENDINGS[code] ?? { next: "again", note: BROKEN };
  return { next: known.next, note: known.note || sentence(reason) };
}

/**
 * Return what follows a ticket that was not given out.
 * @param {import("../core/api.js").ApiProblem} problem
 * @returns {Next}
 */
export function afterProblem(problem) {
  if (problem.code === "state_conflict") {
    return { next: "wait", note: "The VM is not running. Its console opens when it runs." };
  }
  if (problem.code === "forbidden")
    return { next: "stop", note: "Your role may not open consoles." };
  return { next: problem.retryable ? "again" : "stop", note: sentence(problem.message) };
}
