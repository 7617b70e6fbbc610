/** Names the kinds of recommendations, and says what they free and save. */

import { counted, gib, mib } from "../../core/format.js";
import { money } from "../../core/money.js";

/** @type {Record<string, {label: string, look: import("../../parts/badge.js").Look}>} */
export const KINDS = {
  too_large: { label: "Oversized", look: "moving" },
  too_small: { label: "Undersized", look: "warn" },
  idle: { label: "Idle", look: "idle" },
  off: { label: "Long stopped", look: "idle" },
  unattached: { label: "Unused volume", look: "idle" },
  old_snapshots: { label: "Old snapshots", look: "idle" },
};

/** @param {import("../../api").FreedRoom} room */
export function freedText(room) {
  /** @type {[number, (value: number) => string][]} */
  const parts = [
    [room.vcpus, (value) => counted(value, "vCPU")],
    [room.memory_mib, (value) => `${mib(value)} of memory`],
    [room.disk_gib, (value) => `${gib(value)} of disk`],
    [room.snapshot_gib, (value) => `${room.at_most ? "at most " : ""}${gib(value)} of snapshots`],
  ];
  /** @param {string} verb @param {number} sign */
  const listed = (verb, sign) => {
    const texts = parts
      .filter(([value]) => value * sign > 0)
      .map(([value, write]) => write(value * sign));
    return texts.length ? `${verb} ${texts.join(", ")}` : "";
  };
  return [listed("frees", 1), listed("needs a further", -1)].filter(Boolean).join("; ");
}

/** @param {import("../../api").MonthlySaving | null} saving */
export function savingText(saving) {
  if (!saving || !/[1-9]/.test(saving.amount)) return "";
  const sum = money(saving.amount.replace("-", ""), saving.currency);
  return saving.amount.startsWith("-") ? `costs ${sum} more a month` : `saves ${sum} a month`;
}
