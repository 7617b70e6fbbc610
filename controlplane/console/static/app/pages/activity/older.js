/** Reads operations that ended too long ago to be in the page already. */

import { h, useState } from "../../../vendor/ui.js";
import { ApiProblem, get } from "../../core/api.js";
import { parse } from "../../core/search.js";
import { Button } from "../../parts/button.js";
import { ProblemBand } from "../../parts/page.js";

/** @import { OperationList, OperationView } from "../../api" */

const PAGE = 200;
/** A page of the list can hold only what is known already. */
const PAGES_MAX = 20;
/** States of operations that go on. */
export const OPEN = ["pending", "running", "cancelling"];
const STATES = [...OPEN, "succeeded", "failed", "cancelled"];

/**
 * @param {{search: string, known: OperationView[], add: (found: OperationView[]) => void}} props
 */
export function Older({ search, known, add }) {
  const [hasEnded, setEnded] = useState(false);
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const read = async () => {
    const ids = new Set(known.map((each) => each.id));
    /** @type {string | null} */
    let cursor = null;
    try {
      for (let page = 0; page < PAGES_MAX; page++) {
        /** @type {OperationList} */
        const found = await get("/operations", { ...conditions(search), limit: PAGE, cursor });
        const news = found.items.filter((each) => !ids.has(each.id));
        cursor = found.next_cursor;
        if (news.length) add(news);
        if (news.length || !cursor) break;
      }
      setEnded(cursor === null);
      setProblem(null);
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
    }
  };
  return [
    h(ProblemBand, { key: "problem", problem }),
    hasEnded
      ? h("p", { key: "end", class: "quiet" }, "No older operations are retained.")
      : h(Button, { key: "older", onClick: read }, "Load older operations"),
  ];
}

/** Return the parts of a search that the API understands. @param {string} search */
function conditions(search) {
  /** @type {Record<string, string[]>} */
  const found = {};
  for (const { field, value, isNot } of parse(search)) {
    const values = value.split(",");
    // The page itself filters by prefixes.
    if (isNot || value.includes("*")) continue;
    if (field === "state") {
      found.state = values.flatMap((each) =>
        each === "open" ? OPEN : STATES.filter((state) => state === each),
      );
    } else if (field === "kind") {
      found.kind = values.map((each) => (each.includes(".") ? each : `${each}.*`));
    } else if (field === "target" && values.length === 1) {
      found.target = values;
    }
  }
  return found;
}
