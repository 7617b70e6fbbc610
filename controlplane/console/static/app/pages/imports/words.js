/** Names the phases of imports, the verdicts on VMs at a source, and the power of old guests. */

import { h } from "../../../vendor/ui.js";
import { duration } from "../../core/format.js";
import { Badge } from "../../parts/badge.js";

/** @import { ImportPhase, ImportVerdict, ImportView } from "../../api" */
/**
 * @typedef {[import("../../parts/badge.js").Look, import("../../parts/icon.js").IconName, string]}
 *   Sign
 */

/** @type {Record<ImportPhase, Sign>} */
const PHASES = {
  "not-copied": ["idle", "dot", "Not copied"],
  queued: ["warn", "wait", "Queued"],
  copying: ["moving", "copy", "Copying"],
  copied: ["good", "check", "Copied"],
  starting: ["moving", "move", "Starting"],
  started: ["good", "run", "Started"],
  "going-back": ["moving", "move", "Rolling back"],
  back: ["idle", "left", "Rolled back"],
  stranded: ["bad", "alert", "Stranded"],
  held: ["bad", "lock", "Held"],
};

/** @type {Record<ImportVerdict, Sign>} */
const VERDICTS = {
  ready: ["good", "check", "Ready"],
  losses: ["warn", "alert", "With limitations"],
  undecided: ["idle", "dot", "Needs input"],
  refused: ["bad", "cross", "Blocked"],
  imported: ["idle", "check", "Imported"],
};

/** @param {{record: ImportView}} props */
export function PhaseOfImport({ record }) {
  if (record.old_runs_since) return h(Badge, { look: "bad", icon: "alert" }, "Source VM running");
  const [look, icon, word] = PHASES[record.phase] ?? ["idle", "dot", record.phase];
  return h(Badge, { look, icon }, word);
}

/** @param {{verdict: ImportVerdict}} props */
export function Verdict({ verdict }) {
  const [look, icon, word] = VERDICTS[verdict] ?? ["idle", "dot", verdict];
  return h(Badge, { look, icon }, word);
}

/** @param {{url: string} | undefined} source */
export function isCloud(source) {
  return !!source?.url.startsWith("cloud://");
}

/** Return the power of an old guest in words. @param {string} power */
export function powerInWords(power) {
  return power === "unknown" ? "power state unknown" : power;
}

/** Return an estimate in words. @param {number} seconds */
export function about(seconds) {
  return seconds < 10 ? "a few seconds" : `about ${duration(seconds)}`;
}
