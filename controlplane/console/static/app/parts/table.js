/** A short table that scrolls sideways where it is too wide. For long lists there is Grid. */

import { h } from "../../vendor/ui.js";

/** @import { Children } from "../../vendor/ui.js" */

/**
 * @param {{titles: Children[], label: string, wraps?: boolean, figures?: number[],
 *   children?: Children}} props
 *   `children` are the rows; `wraps`: on narrow screens, rows whose cells explain themselves wrap
 *   instead; `figures`: the columns whose cells have the class `figure`
 */
export function Table({ titles, label, wraps, figures = [], children }) {
  const head = titles.map((title, index) =>
    h("th", { scope: "col", class: figures.includes(index) ? "figure" : undefined }, title),
  );
  return h(
    "div",
    { class: `table ${wraps ? "wraps" : ""}`, role: "region", "aria-label": label, tabIndex: 0 },
    h("table", null, h("thead", null, h("tr", null, head)), h("tbody", null, children)),
  );
}
