/** Plans and starts a rolling update in which a person updates each node. */

import { h, useState } from "../../vendor/ui.js";
import { send } from "../core/api.js";
import { counted, gib, sentence } from "../core/format.js";
import { table } from "../core/store.js";
import { Button } from "../parts/button.js";
import { CheckField, ChipsField } from "../parts/fields.js";
import { choices } from "../parts/form.js";
import { Dialog } from "../parts/overlay.js";
import { Band, DialogCommand, Loading, ProblemBand } from "../parts/page.js";
import { Table } from "../parts/table.js";
import { usePlan } from "./plan.js";

/** @import { MaintenancePlanView, NodeTurnView } from "../api" */

/** Labels by the field of the request, which is also the command's option. */
const OPTIONS = {
  needs_reboot: "Only nodes that need a reboot",
  stop_pinned: "Shut down VMs that cannot migrate",
  stop_local: "Also shut down VMs whose disks would be copied",
};

/** @param {{close: () => void}} props */
export function RollDialog({ close }) {
  const [nodes, setNodes] = useState(/** @type {string[]} */ ([]));
  const needs_reboot = table("node")
    .all()
    .some((node) => node.needs_reboot);
  const [flags, setFlags] = useState(/** @type {Record<string, boolean>} */ ({ needs_reboot }));
  const [failure, setFailure] = useState(/** @type {Error | null} */ (null));
  const order = { nodes, all: !nodes.length, ...flags };
  const answer = usePlan("/maintenance-runs", order);
  const plan = /** @type {MaintenancePlanView | null} */ (answer.plan);
  const options = Object.keys(OPTIONS).filter((name) => flags[name]);
  const words = [
    nodes.join(" ") || "--all",
    ...options.map((name) => `--${name.replace("_", "-")}`),
  ];
  const not = answer.isOld ? "the plan is being made" : answer.problem ? "the plan is refused" : "";
  const start = () => send("POST", "/maintenance-runs", order).then(close, setFailure);
  return h(
    Dialog,
    {
      title: "Update nodes",
      wide: true,
      onClose: close,
      actions: [
        h(DialogCommand, { text: `novacron cluster roll ${words.join(" ")}` }),
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", not, onClick: start }, "Start"),
      ],
    },
    h(
      "p",
      null,
      "Each node is evacuated, and then waits until you have updated it. To automate that, run " +
        "the command below in a terminal, and add ",
      h("code", null, "--run COMMAND"),
      ".",
    ),
    h(ChipsField, {
      label: "Nodes",
      hint: "default: all nodes",
      value: nodes,
      options: choices("node"),
      onChange: setNodes,
    }),
    Object.entries(OPTIONS).map(([name, label]) =>
      h(CheckField, {
        label,
        checked: flags[name] ?? false,
        onChange: (checked) => setFlags({ ...flags, [name]: checked }),
      }),
    ),
    h(ProblemBand, { problem: answer.problem ?? failure }),
    !answer.problem && (plan ? h(Plan, { plan }) : h(Loading, { rows: 3 })),
  );
}

/** @param {{plan: MaintenancePlanView}} props */
function Plan({ plan }) {
  const skipped = plan.skipped.map(({ name, detail }) => `${name} is skipped: ${detail}`);
  return [
    h(
      Table,
      { titles: ["Order", "Migrations", "To copy", "Meanwhile"], label: "Plan" },
      plan.nodes.map((turn, index) =>
        h(
          "tr",
          { key: turn.node },
          h("th", { scope: "row" }, `${index + 1}. ${turn.name}`),
          h("td", null, turn.migrations),
          h("td", null, gib(turn.copy_gib)),
          h("td", null, effectsOf(turn)),
        ),
      ),
    ),
    h("p", null, `In all: ${counted(plan.migrations, "migration")}, ${gib(plan.copy_gib)}.`),
    [...skipped, ...plan.notes].map((text) => h(Band, { look: "info" }, sentence(text))),
  ];
}

/** @param {NodeTurnView} turn */
function effectsOf({ stops, jobs, paused, routers }) {
  return Object.entries({
    "Shut down": stops.map((vm) => vm.name),
    "Jobs to wait for": jobs.map((vm) => vm.name),
    "Replication pauses": paused.map((vm) => vm.name),
    "Routers without a gateway": routers,
  }).map(([what, names]) => names.length > 0 && h("div", null, `${what}: ${names.join(", ")}`));
}
