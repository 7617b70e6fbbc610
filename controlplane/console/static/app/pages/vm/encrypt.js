/** Encrypts the existing disks of a VM, and shows the plan for that first. */

import { h, useState } from "../../../vendor/ui.js";
import { usePlan } from "../../actions/plan.js";
import { send } from "../../core/api.js";
import { sentence } from "../../core/format.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { errorAt, TextField } from "../../parts/fields.js";
import { openDialog } from "../../parts/overlay.js";
import { Band, ProblemBand, Words } from "../../parts/page.js";
import { FormDialog } from "./form_dialog.js";

/** @import { VmView } from "../../api" */

/** A button, if the VM's tenant has a key and a disk is in clear. @param {{vm: VmView, not: string}} props */
export function Encrypt({ vm, not }) {
  if (!table("tenant").find(vm.tenant)?.has_key) return null;
  if (vm.spec.disks.every(({ name }) => vm.status.encrypted_disks.includes(name))) return null;
  const onClick = () => void openDialog((close) => h(EncryptDialog, { vm, close }));
  return h(Button, { icon: "lock", not, onClick }, "Encrypt");
}

/** @param {{vm: VmView, close: () => void}} props */
function EncryptDialog({ vm, close }) {
  const [speed, setSpeed] = useState("");
  const path = `/vms/${vm.id}/actions/encrypt`;
  const order = { mib_per_s: Number(speed) };
  const answer = usePlan(path, order);
  const planned = answer.isOld || answer.problem ? undefined : answer.plan?.vms[0];
  const reasons = planned?.reasons ?? [];
  return h(FormDialog, {
    title: `Encrypt the disks of ${vm.name}`,
    verb: "Encrypt",
    fields: ["/mib_per_s"],
    not: reasons.length ? "the encryption is blocked: see above" : "",
    close,
    run: (key) => send("POST", path, order, { key }),
    draw: (problem) => [
      h(TextField, {
        label: "Rate limit in MiB/s",
        hint: "Leave empty for no limit. A limit reduces the impact on other VMs.",
        type: "number",
        min: 1,
        value: speed,
        error: errorAt(problem, "/mib_per_s"),
        onChange: setSpeed,
      }),
      !answer.isOld && h(ProblemBand, { problem: answer.problem }),
      reasons.map(({ message }) => h(Band, { look: "bad" }, h(Words, { text: message }))),
      planned &&
        !reasons.length &&
        h(Band, { look: "info" }, planned.notes.map((note) => `${sentence(note)}.`).join(" ")),
      h("p", { class: "quiet" }, "Each disk is copied within its pool. The VM can keep running."),
    ],
  });
}
