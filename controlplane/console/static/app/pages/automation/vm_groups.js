/** VM groups: their list, and what the page of one group shares with it. */

import { h } from "../../../vendor/ui.js";
import { vmGroupPath } from "../../core/router.js";
import { Badge } from "../../parts/badge.js";
import { NAME } from "../library/kind.js";
import { textColumn, WIDE_PX } from "../networks/details.js";
import { addGroup, groupActions, notWritable, versionText } from "./vm_group_actions.js";

/** @import { VmGroupView } from "../../api" */

/** @type {import("../library/kind.js").Kind<VmGroupView>} */
export const VM_GROUP = {
  id: "vm-group",
  title: "VM groups",
  noun: "VM group",
  about: "A VM group keeps identical VMs running: it replaces, updates and scales them.",
  columns: [
    { ...NAME, cell: nameCell },
    {
      id: "state",
      title: "State",
      width: "125px",
      order: (group) => stateOf(group)[2],
      cell: (group) => h(GroupState, { group }),
    },
    { ...textColumn("Members", readyText), order: (group) => group.wanted },
    textColumn("Autoscaling", scalingText, WIDE_PX),
    {
      ...textColumn("Version", ({ versions }) => versionText(versions.at(-1)), 760),
      width: "minmax(120px, 3fr)",
    },
  ],
  make: addGroup,
  not: notWritable,
  menu: groupActions,
};

/** @param {VmGroupView} group */
function nameCell(group) {
  return h("a", { href: vmGroupPath(group.name, group.tenant) }, group.name);
}

/**
 * @param {VmGroupView} group
 * @returns {[import("../../parts/badge.js").Look, import("../../parts/icon.js").IconName, string]}
 */
function stateOf({ deleting, problem, outdated, ready_members, wanted, members }) {
  if (deleting) return ["bad", "wait", "Deleting"];
  if (problem) return ["bad", "alert", "Degraded"];
  if (outdated) return ["moving", "move", "Updating"];
  if (ready_members === wanted) return ["good", "check", "Ready"];
  const isHealing = members.some(({ state }) => !["ready", "starting", "leaving"].includes(state));
  return isHealing ? ["warn", "wait", "Healing"] : ["moving", "wait", "Scaling"];
}

/** @param {{group: VmGroupView}} props */
export function GroupState({ group }) {
  const [look, icon, label] = stateOf(group);
  return h(Badge, { look, icon, title: group.problem || undefined }, label);
}

/** @param {VmGroupView} group */
export function readyText({ ready_members, wanted }) {
  return `${ready_members} of ${wanted} ready`;
}

/** @param {VmGroupView} group */
export function scalingText({ scaling }) {
  return scaling ? `${scaling.min} to ${scaling.max}, CPU ${scaling.target_cpu} %` : "Off";
}
