/** Writes and counts the days and months of the ledger, which are those of UTC. */

const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeZone: "UTC" });
const MONTH = new Intl.DateTimeFormat("en-GB", { month: "long", year: "numeric", timeZone: "UTC" });
const MINUTE = new Intl.DateTimeFormat("en-GB", {
  dateStyle: "medium",
  timeStyle: "short",
  timeZone: "UTC",
});

/** @param {string | number} day such as 2027-02-01 */
export function dayName(day) {
  return DAY.format(new Date(day));
}

/** @param {string} at */
export function utcMinute(at) {
  return `${MINUTE.format(new Date(at))} UTC`;
}

/** @param {string} month such as 2027-02 */
export function monthName(month) {
  return MONTH.format(new Date(`${month}-01`));
}

/** @param {string} text */
export function isMonth(text) {
  return /^2\d{3}-(0[1-9]|1[0-2])$/.test(text);
}

export function thisMonth() {
  return new Date().toISOString().slice(0, 7);
}

/** @param {string} month @param {number} count */
export function monthsLater(month, count) {
  const first = new Date(`${month}-01`);
  first.setUTCMonth(first.getUTCMonth() + count);
  return first.toISOString().slice(0, 7);
}
