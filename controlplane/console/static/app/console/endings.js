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
  1012: { next: "again", note: "The server is restarting. Reconnecting." },
  [REFUSED]: { next: "again", note: "" },
  4403: { next: "stop", note: "" },
  4408: { next: "back", note: "Disconnected after an idle hour. Press a key to reconnect." },
  4409: {
    next: "stop",
    note: "This serial console was opened elsewhere. It allows one connection at a time.",
  },
  4410: { next: "wait", note: "The VM has stopped. The console reconnects when it starts." },
  4411: { next: "again", note: "The VM has migrated to another node. Reconnecting." },
  4412: { next: "stop", note: "Your session has ended or no longer has console access." },
  4429: { next: "stop", note: "" },
  4503: { next: "again", note: "" },
};
const BROKEN = "Connection lost. Reconnecting.";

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
    return { next: "wait", note: "The VM is not running. The console connects when it starts." };
  }
  if (problem.code === "forbidden")
    return { next: "stop", note: "Your role does not allow console access." };
  return { next: problem.retryable ? "again" : "stop", note: sentence(problem.message) };
}
