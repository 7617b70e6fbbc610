/** Moves a disk of a VM to another pool, and shows the plan for that first. */

import { h, useState } from "../../../vendor/ui.js";
import { usePlan } from "../../actions/plan.js";
import { segment, send } from "../../core/api.js";
import { sentence } from "../../core/format.js";
import { table } from "../../core/store.js";
import { errorAt, SelectField, TextField } from "../../parts/fields.js";
import { Band, ProblemBand } from "../../parts/page.js";
import { FormDialog } from "./form_dialog.js";

/** @import { DiskSpec, VmView } from "../../api" */

/**
 * Return the other pools of the VM's node; none for members of a tenant, who see no nodes.
 * @param {VmView} vm
 * @param {DiskSpec} disk
 */
function otherPools(vm, disk) {
  const nodes = table("node")
    .all()
    .filter((node) => !vm.status.node || node.id === vm.status.node);
  const names = new Set(nodes.flatMap((node) => node.pools.map((pool) => pool.name)));
  return [...names].filter((name) => name !== disk.pool).sort();
}

/** @param {{vm: VmView, disk: DiskSpec, close: () => void}} props */
export function MoveDiskDialog({ vm, disk, close }) {
  const pools = otherPools(vm, disk);
  const [chosen, setChosen] = useState("");
  const [speed, setSpeed] = useState("");
  const pool = chosen || (pools[0] ?? "");
  const path = `/vms/${vm.id}/disks/${segment(disk.name)}/actions/move`;
  const order = { pool, mib_per_s: Number(speed) };
  const answer = usePlan(path, pool ? order : null);
  const planned = answer.isOld || answer.problem ? undefined : answer.plan?.vms[0];
  const reasons = planned?.reasons ?? [];
  const move = planned?.disk_move;
  const look = move?.outlives_node_before && !move.outlives_node ? "warn" : "info";
  const field = {
    label: "Pool",
    hint: `Currently ${disk.pool}.`,
    value: pool,
    onChange: setChosen,
  };
  return h(FormDialog, {
    title: `Move ${disk.name} to another pool`,
    verb: "Move",
    fields: ["/mib_per_s"],
    not: (pool ? "" : "select a pool") || (reasons.length ? "the move is blocked: see above" : ""),
    close,
    run: (key) => send("POST", path, order, { key }),
    draw: (problem) => [
      pools.length
        ? h(SelectField, { ...field, options: pools.map((name) => ({ value: name, label: name })) })
        : h(TextField, { ...field, autofocus: true }),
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
      reasons.length > 0 &&
        h(
          Band,
          { look: "bad" },
          `Cannot move the disk to ${pool}:`,
          h(
            "ul",
            null,
            reasons.map((each) => h("li", null, each.message)),
          ),
        ),
      planned &&
        !reasons.length &&
        h(Band, { look }, planned.notes.map((each) => `${sentence(each)}.`).join(" ")),
      h("p", { class: "quiet" }, "Snapshots move with the disk. A running VM pauses only briefly."),
    ],
  });
}
