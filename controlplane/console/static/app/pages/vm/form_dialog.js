/** A dialog with a short form, which closes once its change is accepted. */

import { h, useRef, useState } from "../../../vendor/ui.js";
import { newKey } from "../../core/api.js";
import { Button } from "../../parts/button.js";
import { otherFaults } from "../../parts/fields.js";
import { Dialog } from "../../parts/overlay.js";
import { ProblemBand } from "../../parts/page.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @typedef {import("../../core/api.js").ApiProblem} ApiProblem */

const FORM = "vm-form";

/**
 * @param {{title: string, verb: string, fields: string[], not?: string, close: () => void,
 *   run: (key: string) => Promise<unknown>, draw: (problem: ApiProblem | null) => Children}} props
 *   `fields` are the pointers whose faults `draw` shows; if `run` returns false, the dialog stays
 *   open
 */
export function FormDialog({ title, verb, fields, not, close, run, draw }) {
  const key = useRef(newKey());
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const [isSending, setSending] = useState(false);
  /** @param {Event} event */
  const submit = async (event) => {
    event.preventDefault();
    if (isSending || not) return;
    setSending(true);
    setProblem(null);
    try {
      if ((await run(key.current)) === false) setSending(false);
      else close();
    } catch (error) {
      setProblem(/** @type {ApiProblem} */ (error));
      // What is sent next is another request.
      key.current = newKey();
      setSending(false);
    }
  };
  return h(
    Dialog,
    {
      title,
      onClose: close,
      actions: [
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", type: "submit", form: FORM, busy: isSending, not }, verb),
      ],
    },
    h(ProblemBand, { problem: otherFaults(problem, fields) }),
    h("form", { id: FORM, onSubmit: submit }, draw(problem)),
  );
}
