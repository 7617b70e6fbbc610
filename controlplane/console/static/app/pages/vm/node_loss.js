/** What would happen to a VM if its node were lost now. */

import { slowNow } from "../../core/clock.js";
import { useRead } from "../../core/read.js";

/** The answer depends on all other VMs and nodes. */
const GAP_MS = 5000;

/** @param {{vm: import("../../api").VmView}} props */
export function AfterLoss({ vm }) {
  const path = /** @type {const} */ (`/vms/${vm.id}/node-loss`);
  const { data, problem } = useRead(path, [vm, slowNow.value], { gapMs: GAP_MS });
  if (problem) return "currently unknown";
  return data ? `The VM ${data.detail}` : "…";
}
