/** A short table whose rows become cards on a phone. For long lists there is Grid. */

import { h, useLayoutEffect, useRef } from "../../vendor/ui.js";

/** @import { Children } from "../../vendor/ui.js" */

/** A table with more columns stacks its cells on a phone, each beside its title. */
const PHONE_COLUMNS_MAX = 3;

/**
 * @param {{titles: Children[], label: string, wraps?: boolean, figures?: number[],
 *   children?: Children}} props
 *   `children` are the rows; `wraps`: on narrow screens, rows whose cells explain themselves wrap
 *   instead; `figures`: the columns whose cells have the class `figure`
 */
export function Table({ titles, label, wraps, figures = [], children }) {
  const body = useRef(/** @type {HTMLTableSectionElement | null} */ (null));
  // Rows can be components, so their cells are only known once they are drawn.
  useLayoutEffect(() => {
    for (const cell of body.current?.querySelectorAll("td") ?? []) {
      const title = titles[cell.cellIndex];
      cell.dataset.title = typeof title === "string" ? title : "";
    }
  });
  const layout = wraps ? "wraps" : titles.length > PHONE_COLUMNS_MAX ? "stacks" : "";
  const head = titles.map((title, index) =>
    h("th", { scope: "col", class: figures.includes(index) ? "figure" : undefined }, title),
  );
  return h(
    "div",
    { class: `table ${layout}`, role: "region", "aria-label": label, tabIndex: 0 },
    h("table", null, h("thead", null, h("tr", null, head)), h("tbody", { ref: body }, children)),
  );
}
