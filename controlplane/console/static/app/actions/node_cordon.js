/** Keeps new VMs off a node, and lets them come back. */

import { h, useRef, useState } from "../../vendor/ui.js";
import { newKey, send } from "../core/api.js";
import { Button } from "../parts/button.js";
import { CheckField, TextField } from "../parts/fields.js";
import { attempt } from "../parts/notices.js";
import { ask, Dialog } from "../parts/overlay.js";
import { ProblemBand } from "../parts/page.js";
import { disarmed } from "./watchdog.js";

/** @import { NodeRow } from "../api" */

/** @param {NodeRow} node */
export function uncordon(node) {
  const path = `/nodes/${node.id}/actions/uncordon`;
  const key = newKey();
  const run = () => send("POST", path, {}, { key });
  if (!node.maintenance) return attempt(`Uncordon ${node.name}`, run);
  const { stage, detail } = node.maintenance;
  const text =
    stage === "updating"
      ? "Confirm only when its update and reboot are over. It is uncordoned once it is healthy."
      : `Its update is not proven complete (${detail || stage}). VMs may start on it anyway.`;
  return ask({ title: `Return ${node.name} to service?`, text, verb: "Return the node", run });
}

/** End the `hands_off` of a node's cordon, and keep the cordon. @param {NodeRow} node */
export function allowFencing(node) {
  const key = newKey();
  return ask({
    title: `Enable automatic fencing of ${node.name}?`,
    text: "The node stays cordoned. If it is unreachable, it may be reset or powered off.",
    verb: "Enable fencing",
    run: () => send("POST", `/nodes/${node.id}/actions/cordon`, { allow_fencing: true }, { key }),
  });
}

/** @param {{node: NodeRow, close: () => void}} props */
export function CordonDialog({ node, close }) {
  const key = useRef(newKey()).current;
  const [reason, setReason] = useState("");
  const [handsOff, setHandsOff] = useState(false);
  const [problem, setProblem] = useState(/** @type {Error | null} */ (null));
  const run = async () => {
    try {
      // Before the end of an upgrade from 0.4 the field would be refused.
      const order = { reason, ...(handsOff ? { hands_off: true } : {}) };
      await send("POST", `/nodes/${node.id}/actions/cordon`, order, { key });
      if (handsOff && node.watchdog) await disarmed([node.name]);
      close();
    } catch (error) {
      setProblem(/** @type {Error} */ (error));
    }
  };
  return h(
    Dialog,
    {
      title: `Cordon ${node.name} (no new VMs)`,
      onClose: close,
      actions: [
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", type: "submit", form: "cordon", onClick: run }, "Cordon"),
      ],
    },
    h("p", null, "No new VMs are placed on this node. Existing VMs keep running."),
    h(
      "form",
      { id: "cordon", onSubmit: (/** @type {Event} */ event) => event.preventDefault() },
      h(TextField, {
        label: "Reason",
        value: reason,
        onChange: setReason,
        placeholder: "new DIMM",
        autofocus: true,
      }),
      h(CheckField, {
        label: "Disable automatic fencing",
        hint: "For hardware maintenance. If the node fails, HA waits for an administrator.",
        checked: handsOff,
        onChange: setHandsOff,
      }),
    ),
    h(ProblemBand, { problem }),
  );
}
