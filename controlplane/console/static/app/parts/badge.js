/** Shows the state of an object with a sign, a word and a colour. */

import { h } from "../../vendor/ui.js";
import { fullTime, stateOf } from "../core/format.js";
import { Icon } from "./icon.js";

/** @import { Children } from "../../vendor/ui.js" */
/** @import { NodeRow, VmRow } from "../api" */
/** @typedef {import("./icon.js").IconName} IconName */
/** @typedef {"good" | "warn" | "bad" | "moving" | "idle"} Look */

/** @type {Record<string, [Look, IconName]>} */
const PHASES = {
  Running: ["good", "run"],
  Paused: ["warn", "pause"],
  Pending: ["warn", "wait"],
  Starting: ["warn", "wait"],
  Stopping: ["warn", "wait"],
  Stopped: ["idle", "stop"],
  Crashed: ["bad", "cross"],
  Gone: ["bad", "cross"],
  Deleting: ["bad", "wait"],
  Unknown: ["idle", "alert"],
  Arriving: ["moving", "move"],
  Leaving: ["moving", "move"],
  Standby: ["idle", "copy"],
  Migrated: ["idle", "move"],
  Held: ["idle", "lock"],
};

/** @param {{look: Look, icon?: IconName, title?: string, children?: Children}} props */
export function Badge({ look, icon, title, children }) {
  return h("span", { class: `badge ${look}`, title }, icon && h(Icon, { name: icon }), children);
}

/** What a VM does: its phase, or that it moves. @param {{vm: VmRow}} props */
export function Phase({ vm }) {
  if (vm.migration) return h(Badge, { look: "moving", icon: "move" }, "Migrating");
  if (vm.node_off_since) return h(Badge, { look: "bad", icon: "alert" }, "Node is off");
  if (vm.node_silent_since && vm.phase === "Running") {
    const title = "its node is unreachable; the VM was running when last seen";
    return h(Badge, { look: "warn", icon: "alert", title }, "Running?");
  }
  if (vm.waits?.code === "pool_stalled") {
    return h(Badge, { look: "bad", icon: "alert", title: vm.waits.message }, "I/O stalled");
  }
  if (vm.cloud_as_of) {
    const title = `as of ${fullTime(vm.cloud_as_of)}; its cloud does not answer`;
    return h(Badge, { look: "warn", icon: "alert", title }, `${vm.phase}?`);
  }
  if (vm.waits?.code === "nic_disconnected" && vm.phase === "Running") {
    return h(Badge, { look: "bad", icon: "alert", title: vm.waits.message }, "Disconnected");
  }
  const state = stateOf(vm);
  const [look, icon] = PHASES[state] ?? ["idle", "dot"];
  return h(Badge, { look, icon }, state);
}

/**
 * Whether a node has its turn in a rolling update. It may be down only once it is evacuated.
 * @param {NodeRow} node
 * @returns {node is NodeRow & {maintenance: import("../api").NodeMaintenanceView}}
 */
export function isUpdating(node) {
  return Boolean(node.maintenance && (node.maintenance.is_evacuated || node.state === "ready"));
}

/** What a node does; a silent node is not dead. @param {{node: NodeRow}} props */
export function NodeState({ node }) {
  if (node.off_at) return h(Badge, { look: "bad", icon: "stop" }, "Off");
  if (isUpdating(node)) {
    return node.maintenance.stage === "failed"
      ? h(Badge, { look: "bad", icon: "cross" }, "Update failed")
      : h(Badge, { look: "moving", icon: "cycle" }, "Updating");
  }
  if (node.state !== "ready") {
    return h(Badge, { look: "bad", icon: "alert" }, node.left_at ? "Agent stopped" : "Unreachable");
  }
  if (node.faults.length) {
    const title = node.faults.map((fault) => fault.why).join("; ");
    return h(Badge, { look: "bad", icon: "alert", title }, "Cannot run VMs");
  }
  if (node.cordoned) {
    return h(Badge, { look: "warn", icon: "lock", title: node.cordon_reason }, "Cordoned");
  }
  return h(Badge, { look: "good", icon: "check" }, "Ready");
}

/** @type {Record<string, [Look, IconName, string]>} */
const OPERATIONS = {
  succeeded: ["good", "check", "Done"],
  failed: ["bad", "cross", "Failed"],
  cancelled: ["idle", "stop", "Cancelled"],
  pending: ["warn", "wait", "Waiting"],
  running: ["moving", "wait", "In progress"],
  cancelling: ["warn", "wait", "Cancelling"],
};

/** @param {{state: string}} props */
export function OperationState({ state }) {
  const [look, icon, word] = OPERATIONS[state] ?? ["idle", "dot", state];
  return h(Badge, { look, icon }, word);
}

export function Encrypted() {
  return h(Badge, { look: "good", icon: "lock" }, "Encrypted");
}

/** @param {{labels: Record<string, string>}} props */
export function Labels({ labels }) {
  return h(
    "span",
    { class: "labels" },
    Object.entries(labels).map(([key, value]) =>
      h("span", { class: "label", title: `${key}=${value}` }, `${key}=${value}`),
    ),
  );
}
