/** Sends the request of a dialog, and keeps its refusal. */

import { useRef, useState } from "../../../vendor/ui.js";
import { ApiProblem, newKey } from "../../core/api.js";
import { refresh } from "./refresh.js";

/**
 * @param {(key: string) => Promise<unknown>} work gets the idempotency key
 * @returns {{problem: ApiProblem | null, run: () => Promise<void>, forget: () => void}}
 */
export function useOrder(work) {
  const key = useRef(newKey());
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const run = async () => {
    setProblem(null);
    try {
      await work(key.current);
      refresh();
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
      // What is sent next is another request.
      key.current = newKey();
    }
  };
  return { problem, run, forget: () => setProblem(null) };
}
