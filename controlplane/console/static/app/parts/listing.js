/** Draws a short list of the API as a table, or says why there is none. */

import { h } from "../../vendor/ui.js";
import { Loading, ProblemBand } from "./page.js";
import { Table } from "./table.js";

/** @import { Children } from "../../vendor/ui.js" */

/**
 * @template {{id?: string, name?: string}} Item
 * @param {{answer: {data: {items: readonly Item[]} | undefined, problem: Error | null,
 *   reload: () => unknown}, head: string[], row: (item: Item) => Children[],
 *   empty: Children, label: string}} props `row` returns the cells
 */
export function listing({ answer, head, row, empty, label }) {
  const { data, problem, reload } = answer;
  if (problem && !data) return h(ProblemBand, { problem, retry: reload });
  if (!data) return h(Loading, { rows: 3 });
  if (!data.items.length) return empty;
  return h(
    Table,
    { titles: head, label },
    data.items.map((item) =>
      h(
        "tr",
        { key: item.id ?? item.name },
        row(item).map((cell) => h("td", null, cell)),
      ),
    ),
  );
}

/**
 * Return a table of the store as the answer for `listing`.
 * @template {{id: string}} Row
 * @param {import("../core/store.js").Table<Row>} table
 */
export function tableAnswer(table) {
  const items = table.all();
  return {
    data: table.state.value === "ready" ? { items } : undefined,
    problem: table.problem.value,
    reload: () => table.reload(),
  };
}
