/** What would happen to a VM if its node were lost now. */

import { slowNow } from "../../core/clock.js";
import { useRead } from "../../core/read.js";

/** The answer depends on all other VMs and nodes. */
const GAP_MS = 5000;

/**
 * @param {{vm: import("../../api").VmView, isSummary?: boolean}} props a summary reads again
 *   only when the VM's spec, phase or node changes: each request plans a whole node's failover
 */
export function AfterLoss({ vm, isSummary }) {
  const path = /** @type {const} */ (`/vms/${vm.id}/node-loss`);
  const own = JSON.stringify([vm.spec, vm.status.phase, vm.status.node]);
  const inputs = isSummary ? [own] : [vm, slowNow.value];
  const { data, problem } = useRead(path, inputs, { gapMs: GAP_MS });
  if (problem) return "currently unknown";
  const subject = isSummary && vm.status.node ? "If its node fails, the VM" : "The VM";
  return data ? `${subject} ${data.detail}` : "…";
}
