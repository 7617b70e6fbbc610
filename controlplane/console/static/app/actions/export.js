/** Shows what an export would contain, and its command: only the CLI can write the files. */

import { h, useState } from "../../vendor/ui.js";
import { gib, quoted, sentence } from "../core/format.js";
import { scopedCommand } from "../core/session.js";
import { Button, Copy } from "../parts/button.js";
import { CheckField, errorAt, otherFaults, SelectField } from "../parts/fields.js";
import { Dialog } from "../parts/overlay.js";
import { Band, Facts, Loading, ProblemBand } from "../parts/page.js";
import { usePlan } from "./plan.js";

/** @import { ExportPlan } from "../api" */

const FORMATS = [
  { value: "ova", label: "OVA: one file, for VMware and VirtualBox" },
  { value: "qcow2", label: "qcow2: a directory, with a libvirt domain XML" },
];

/**
 * @param {{title: string, path: string, command: string, tenant?: string, close: () => void}} props
 *   `path` is that of the VM or backup; `command` lacks only the output
 */
export function ExportDialog({ title, path, command, tenant, close }) {
  const [allowsClear, setAllowsClear] = useState(false);
  const order = allowsClear ? { allow_clear: true } : {};
  /** @type {import("./plan.js").Answer<ExportPlan>} */
  const { plan, problem } = usePlan(`${path}/actions/export`, order, undefined, tenant);
  return h(
    Dialog,
    { title, onClose: close, actions: h(Button, { onClick: close }, "Done") },
    h(ProblemBand, { problem: otherFaults(problem, ["/allow_clear"]) }),
    (allowsClear || errorAt(problem, "/allow_clear")) &&
      h(CheckField, {
        label: "Export the data of encrypted disks in clear",
        hint: "The files are not encrypted, and stay readable after the tenant's key is destroyed.",
        checked: allowsClear,
        onChange: setAllowsClear,
      }),
    !problem && !plan && h(Loading, { rows: 4 }),
    !problem &&
      plan &&
      h(Planned, { plan, command: allowsClear ? `${command} --allow-clear` : command }),
  );
}

/** @param {{plan: ExportPlan, command: string}} props */
function Planned({ plan, command }) {
  const [format, setFormat] = useState("ova");
  const output =
    format === "ova" ? quoted(`${plan.name}.ova`) : `--format qcow2 ${quoted(plan.name)}`;
  const text = scopedCommand(`${command} ${output}`);
  return [
    plan.tpm &&
      h(
        Band,
        { look: "warn" },
        "The TPM's state is not exported. Save the recovery keys of encrypted disks first.",
      ),
    h(SelectField, { label: "Format", value: format, options: FORMATS, onChange: setFormat }),
    h("p", null, "A browser cannot write these files. Run this command where you want them:"),
    h("p", { class: "secret" }, h("code", null, text), h(Copy, { text, label: "Copy command" })),
    h(Facts, {
      facts: [
        ["Disks", plan.disks.map(({ name, size_gib }) => `${name} (${gib(size_gib)})`).join(", ")],
        ["Left behind", sentence(plan.left_behind.join("; "))],
      ],
    }),
  ];
}
