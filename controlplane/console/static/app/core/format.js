/** Writes sizes, rates, times and ages as people read them. */

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** @param {number} bytes */
export function bytes(bytes) {
  let value = bytes;
  let unit = 0;
  while (value >= 1024 && unit < UNITS.length - 1) {
    value /= 1024;
    unit++;
  }
  return `${digits(value)} ${UNITS[unit]}`;
}

/** @param {number} mib */
export function mib(mib) {
  return bytes(mib * 1024 ** 2);
}

/** @param {number} gib */
export function gib(gib) {
  return bytes(gib * 1024 ** 3);
}

/** @param {number} value */
function digits(value) {
  return value >= 100 || Number.isInteger(value) ? `${Math.round(value)}` : value.toFixed(1);
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 10) return `${seconds.toFixed(1)} s`;
  if (seconds < 100) return `${Math.round(seconds)} s`;
  if (seconds < 3600 * 1.5) return `${Math.round(seconds / 60)} min`;
  if (seconds < 86400 * 2) return `${Math.round(seconds / 3600)} h`;
  return `${Math.round(seconds / 86400)} d`;
}

/**
 * @param {string} at
 * @param {number} now
 */
export function ago(at, now) {
  const seconds = (now - Date.parse(at)) / 1000;
  // `now` may be ten seconds old, see clock.js.
  if (seconds < -15) return `in ${duration(-seconds)}`;
  return seconds < 5 ? "now" : `${duration(seconds)} ago`;
}

const TIME = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const MINUTE = new Intl.DateTimeFormat("en-GB", { timeStyle: "short" });
const DAY_MINUTE = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "short" });
const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "medium" });

/** @param {string | number} at */
export function time(at) {
  const date = new Date(at);
  return date.toDateString() === new Date().toDateString() ? TIME.format(date) : DAY.format(date);
}

/** The time in words such as "since 02:14", where seconds do not matter. @param {string | number} at */
export function minute(at) {
  const date = new Date(at);
  const isToday = date.toDateString() === new Date().toDateString();
  return (isToday ? MINUTE : DAY_MINUTE).format(date);
}

/** @param {string | number} at */
export function fullTime(at) {
  return DAY.format(new Date(at));
}

/**
 * @param {number} count
 * @param {string} noun
 * @param {string} [many]
 */
export function counted(count, noun, many = `${noun}s`) {
  return `${count.toLocaleString("en")} ${count === 1 ? noun : many}`;
}

/**
 * Return a command line's word, in quotes where a shell needs them.
 * @param {string} text
 */
export function quoted(text) {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** Begin a text with a capital letter: the API's messages begin small, as parts of sentences.
 * @param {string} text
 */
export function sentence(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** A VM's state in each stage of a migration between clusters. @type {Record<string, string>} */
const STAGES = {
  standby: "Standby",
  arriving: "Arriving",
  received: "Arriving",
  migrated: "Migrated",
  resuming: "",
};

/**
 * Return a VM's phase, or its state in a move between clusters or to a cloud.
 * @param {import("../api").VmRow} vm
 */
export function stateOf({ phase, peer_migration: move, moved_to: cloud, cloud_held: isHeld }) {
  if ((cloud || isHeld) && phase === "Stopped") return "Held";
  if (!move || phase === "Deleting" || phase === "Unknown") return phase;
  return (STAGES[move.stage] ?? "Leaving") || phase;
}
