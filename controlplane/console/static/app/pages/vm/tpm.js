/** The state of a VM's TPM, and the dialog that resets it or returns to an earlier state. */

import { h, useState } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { fullTime } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { CheckField, SelectField } from "../../parts/fields.js";
import { openDialog } from "../../parts/overlay.js";
import { FormDialog } from "./form_dialog.js";

/** @import { TpmView, VmView } from "../../api" */

/** @type {Record<string, string>} */
const STATES = { new: "not used yet", saved: "state saved", missing: "state missing" };

/** @param {{vm: VmView}} props */
export function Tpm({ vm }) {
  const { data: tpm } = useRead(`/vms/${vm.id}/tpm`, [vm]);
  if (!tpm) return "2.0";
  const open = () => void openDialog((close) => h(ResetDialog, { vm, tpm, close }));
  return [
    `2.0, ${STATES[tpm.state] ?? tpm.state} `,
    h(Button, { not: forbidden("vms:write"), onClick: open }, "Reset TPM"),
  ];
}

/** @param {{vm: VmView, tpm: TpmView, close: () => void}} props */
function ResetDialog({ vm, tpm, close }) {
  const [to, setTo] = useState("");
  const [isConfirmed, setConfirmed] = useState(false);
  const earlier = tpm.retained.map((state) => ({
    value: state.id,
    label: `${fullTime(state.replaced_at)}: ${state.reason}`,
  }));
  const options = [{ value: "", label: "An empty TPM" }, ...earlier];
  return h(FormDialog, {
    title: `Reset the TPM of ${vm.name}`,
    verb: "Reset",
    fields: [],
    not: isConfirmed ? "" : "Confirm the warning first",
    close,
    run: (key) => send("POST", `/vms/${vm.id}/actions/reset-tpm`, to ? { to } : {}, { key }),
    draw: () => [
      h(SelectField, { label: "Replace with", value: to, options, onChange: setTo }),
      h(CheckField, {
        label: "I have the guest's recovery keys",
        hint: "The guest loses the keys in its TPM, so BitLocker will ask for its recovery key.",
        checked: isConfirmed,
        onChange: setConfirmed,
      }),
    ],
  });
}
