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

/** @import { Children } from "../../../vendor/ui.js" */
/** @import { ImportView } from "../../api" */
/** @typedef {{record: ImportView, close: () => void}} Props */

const SHUTDOWN_S = "300";

/** @param {Props} props */
export function StartDialog({ record, close }) {
  const [atOnce, setAtOnce] = useState(false);
  const [isOff, setOff] = useState(false);
  return h(
    HandoverDialog,
    {
      record,
      close,
      action: "start",
      options: { at_once: atOnce, confirm_off: isOff },
      title: `Start ${record.name} here`,
      verb: isOff || isOfFiles(record) ? "Start here" : "Shut down there, start here",
      limitHint: "It is never forced: if it takes longer, it runs on there.",
    },
    h(
      "p",
      null,
      isOfFiles(record)
        ? "Shut the old guest down yourself. The rest is then copied, and the VM starts here."
        : "The old guest is shut down and locked, the rest is copied, and the VM starts here. " +
            "If that fails before the start, the old guest runs again.",
    ),
    h(CheckField, {
      label: "Start it at once",
      hint: "Its disks follow while it runs. Until then it needs the vault.",
      checked: atOnce,
      onChange: setAtOnce,
    }),
    h(CheckField, {
      label: "I confirm that the old guest is off",
      hint: "Only for files, and for a machine that is dead and stays off. This is audited.",
      checked: isOff,
      onChange: setOff,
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
      title: `Go back to the old ${record.old_name}`,
      verb: "Go back",
      limitHint: "After that, the guest here is stopped by force.",
    },
    h(
      "p",
      null,
      "The guest here is shut down for good. ",
      isOfFiles(record) ? "Then you start the old one" : "Then the old one starts",
      ", without anything that was written here.",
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
            label: "Seconds to shut down",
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
