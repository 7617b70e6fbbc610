/** Writes amounts of money. They are decimal texts, and no float ever rounds them. */

/**
 * Return an amount with its thousands apart, such as "4,200.50 EUR"; a dash if there is none.
 * @param {string | null | undefined} amount
 * @param {string | null} [currency]
 */
export function money(amount, currency) {
  if (amount === null || amount === undefined) return "–";
  const grouped = amount.replace(/\d+/, (whole) => whole.replace(/\B(?=(\d{3})+$)/g, ","));
  return currency ? `${grouped}\u00a0${currency}` : grouped;
}

export const NOT_INCLUDED = "Traffic and taxes are not included in the prices at clouds.";

/**
 * Return an amount at a cloud, where something without a price is still billed.
 * @param {string | null | undefined} amount
 * @param {string | null} [currency]
 */
export function cloudMoney(amount, currency) {
  return amount ? money(amount, currency) : "unknown";
}
