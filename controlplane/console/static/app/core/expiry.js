/** Converts between a VM's expiry and the values of its form fields. Pure. */

const DAY_S = 86400;
const KEEP_DEFAULT_DAYS = 7;

/** @param {import("../api").ExpiryView | null | undefined} expiry */
export function expiryValues(expiry) {
  const at = expiry?.until ? new Date(expiry.until) : null;
  const local = at && new Date(at.getTime() - at.getTimezoneOffset() * 60_000);
  return {
    until: local ? local.toISOString().slice(0, "2030-01-31T18:00".length) : "",
    keepDays: expiry ? `${expiry.keep_s / DAY_S}` : "",
  };
}

/**
 * Return the part of a request for the values that differ from `before`.
 * @param {{until: string, keepDays: string}} values
 * @returns {import("../api").ExpiryPatchInput}
 */
export function expiryChanges({ until, keepDays }, before = expiryValues(null)) {
  const at = new Date(until);
  // The API says what is wrong with a text that is not a date.
  const date = Number.isNaN(at.getTime()) ? until : at.toISOString();
  const keep = Math.round(Number(keepDays || KEEP_DEFAULT_DAYS) * DAY_S);
  return {
    ...(until === before.until ? {} : { until: date }),
    ...(keepDays === before.keepDays ? {} : { keep_s: keep }),
  };
}
