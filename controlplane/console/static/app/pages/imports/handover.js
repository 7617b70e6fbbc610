/** The dialogs that change which guest runs: the start here, and the way back. Both plan first. */

import { h, useState } from "../../../vendor/ui.js";
import { usePlan } from "../../actions/plan.js";
import { segment, send } from "../../core/api.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { CheckField, errorAt, TextField } from "../../parts/fields.js";
import { numberOf } from "../../parts/form.js";
import { Dialog } from "../../parts/overlay.js";
import { ProblemBand } from "../../parts/page.js";
import { useOrder } from "./order.js";
import { Plan, whyNot } from "./plan.js";
import { isCloud } from "./words.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @import { ImportView } from "../../api" */
/** @typedef {{record: ImportView, close: () => void}} Props */

const SHUTDOWN_S = "300";

/** @param {Props} props */
export function StartDialog({ record, close }) {
  const [atOnce, setAtOnce] = useState(false);
  const [isOff, setOff] = useState(false);
  const [noRollback, setNoRollback] = useState(false);
  const source = table("import-source").find(record.source);
  const force = isCloud(source) ? "The provider may force it off." : "It is never forced off.";
  return h(
    HandoverDialog,
    {
      record,
      close,
      action: "start",
      options: { at_once: atOnce, confirm_off: isOff, ...(noRollback && { no_rollback: true }) },
      title: `Start imported VM ${record.name}`,
      verb: isOff || isOfFiles(record) ? "Start VM" : "Shut down source and start",
      limitHint: `If the timeout expires, the source VM keeps running. ${force}`,
    },
    h(
      "p",
      null,
      isOfFiles(record)
        ? "Shut down the source VM first. The remaining data is then copied and the imported VM " +
            "starts."
        : "The source VM is shut down and locked, the remaining data is copied, and the " +
            "imported VM starts. If a step fails before the start, the source VM is restarted.",
    ),
    h(CheckField, {
      label: "Live import (start immediately)",
      hint:
        "Disks are copied while the VM runs. The vault must stay online until the copy " +
        "completes.",
      checked: atOnce,
      onChange: setAtOnce,
    }),
    h(CheckField, {
      label: "I confirm that the source VM is off",
      hint: "Only for file imports, or a failed source host that stays off. This action is audited.",
      checked: isOff,
      onChange: setOff,
    }),
    source?.kind === "vsphere" &&
      h(CheckField, {
        label: "I accept that a rollback may be impossible",
        hint: "Only for a host that may not start the source VM again, as with an expired licence.",
        checked: noRollback,
        onChange: setNoRollback,
      }),
  );
}

/** @param {Props} props */
export function BackDialog({ record, close }) {
  return h(
    HandoverDialog,
    {
      record,
      close,
      action: "back",
      options: {},
      title: `Roll back to the source VM ${record.old_name}`,
      verb: "Roll back",
      limitHint: "If the timeout expires, the imported VM is powered off.",
    },
    h(
      "p",
      null,
      "The imported VM is shut down permanently. ",
      isOfFiles(record) ? "You then start the source VM" : "The source VM then starts",
      ", without the data written since the import.",
    ),
  );
}

/**
 * @param {Props & {action: "start" | "back", options: object, title: string, verb: string,
 *   limitHint: string, children?: Children}} props
 */
function HandoverDialog({ record, close, action, options, title, verb, limitHint, children }) {
  const [limit, setLimit] = useState(SHUTDOWN_S);
  const [round, setRound] = useState(0);
  const path = `/imports/${segment(record.id)}/actions/${action}`;
  /** @type {import("./plan.js").Answer} */
  const answer = usePlan(path, options, round);
  const { problem, run } = useOrder(async (key) => {
    await send("POST", path, { ...options, shutdown_timeout_s: numberOf(limit) }, { key });
    close();
  });
  const isBack = action === "back";
  // The way back to files needs no answer from their machine.
  const needsPlan = !(isBack && isOfFiles(record) && answer.problem);
  const look = isBack ? "danger" : "primary";
  return h(
    Dialog,
    {
      title,
      onClose: close,
      wide: true,
      actions: [
        h(Button, { onClick: close, autofocus: true }, "Cancel"),
        h(Button, { look, not: needsPlan ? whyNot(answer) : "", onClick: run }, verb),
      ],
    },
    h(ProblemBand, { problem }),
    h(
      "div",
      { class: "create import-form" },
      h(
        "div",
        null,
        children,
        (isBack || !isOfFiles(record)) &&
          h(TextField, {
            label: "Shutdown timeout in seconds",
            type: "number",
            min: 1,
            hint: limitHint,
            error: errorAt(problem, "/shutdown_timeout_s"),
            value: limit,
            onChange: setLimit,
          }),
      ),
      h(Plan, { answer, source: record.source_name, retry: () => setRound(round + 1) }),
    ),
  );
}

/** @param {ImportView} record */
function isOfFiles(record) {
  return table("import-source").find(record.source)?.kind === "files";
}
