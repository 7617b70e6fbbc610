/** Says which VMs would start from copies once their node is proven off, and what they lose. */

import { h } from "../../vendor/ui.js";
import { duration } from "../core/format.js";
import { Loading, ProblemBand } from "../parts/page.js";
import { Table } from "../parts/table.js";
import { usePlan } from "./plan.js";

/** @param {{node: import("../api").NodeRow, action: "confirm-off" | "fence"}} props */
export function StandbyLosses({ node, action }) {
  const { plan, problem } = usePlan(`/nodes/${node.id}/actions/${action}`, {});
  if (problem) return h(ProblemBand, { problem });
  if (!plan) return h(Loading, { rows: 1 });
  if (!plan.vms.length) return null;
  return h(
    Table,
    { titles: ["VM with a standby", "Then", "Its copy lacks"], label: "VMs with a standby" },
    plan.vms.map((vm) =>
      h(
        "tr",
        { key: vm.vm, title: vm.notes?.join("; ") },
        h("th", { scope: "row" }, vm.vm_name),
        h("td", null, vm.action === "wait" ? "waits for a person" : `starts on ${vm.target_name}`),
        h("td", null, vm.missing_s ? duration(vm.missing_s) : "nothing"),
      ),
    ),
  );
}
