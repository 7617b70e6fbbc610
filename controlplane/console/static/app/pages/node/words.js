/** Says in a few words what state a node is in, how full it is, and who can switch it off. */

import { h } from "../../../vendor/ui.js";
import { isOff } from "../../actions/node.js";
import { counted, mib, minute } from "../../core/format.js";
import { isUpdating } from "../../parts/badge.js";
import { Meter, Tabs } from "../../parts/page.js";

/** @import { NodeRow } from "../../api" */

/** @param {{open: string}} props */
export function NodeTabs({ open }) {
  const tabs = [
    { id: "nodes", label: "All nodes", href: "/nodes" },
    { id: "updates", label: "Updates", href: "/nodes?tab=updates" },
  ];
  return h(Tabs, { tabs, open, label: "Nodes" });
}

/** The words that the search knows. @param {NodeRow} node */
export function stateWord(node) {
  if (isOff(node)) return "off";
  if (isUpdating(node)) return "updating";
  if (node.state !== "ready") return "unreachable";
  return node.faults.length ? "faulty" : "ready";
}

/** Return why a node is not simply ready; empty if it is. @param {NodeRow} node */
export function whyText(node) {
  const vms = node.allocated.vms;
  if (isOff(node)) {
    const left = vms ? `, ${counted(vms, "VM")} left on it` : "";
    return `since ${minute(node.off_at)}${left}`;
  }
  if (isUpdating(node)) return node.maintenance.detail || node.maintenance.stage;
  if (node.state !== "ready") {
    const since = `since ${minute(node.left_at ?? node.state_since)}`;
    if (!vms) return `${since}, without VMs`;
    return `${since}, ${vms === 1 ? "its VM" : "its VMs"} may still be running`;
  }
  if (node.faults.length) return node.faults[0].why;
  const reboot = node.needs_reboot ? "needs a reboot" : "";
  const cordon = node.cordon_reason || "no new VMs are placed here";
  if (node.cordoned) return reboot ? `${cordon}; ${reboot}` : cordon;
  if (node.must_tell) return "has not reported its VMs since the restore";
  return node.vcpus === null ? "has not reported its hardware" : reboot;
}

/**
 * How much of a node's CPU or memory is promised to VMs.
 * @param {NodeRow} node a node's row
 * @param {"vcpus" | "memory_mib"} what
 */
export function roomOf(node, what) {
  const max = node[what];
  if (max === null) return h("span", { class: "quiet" }, "–");
  return h(Meter, {
    value: node.allocated[what],
    max,
    label: `${what === "vcpus" ? "CPU" : "Memory"} of ${node.name}`,
    text: roomText(node, what),
  });
}

/** @param {NodeRow} node @param {"vcpus" | "memory_mib"} what */
export function roomText(node, what) {
  const value = node.allocated[what];
  const max = node[what] ?? 0;
  return what === "vcpus" ? `${value} of ${max} vCPU` : `${mib(value)} of ${mib(max)}`;
}

/**
 * Whether the cluster can fence a node. Search also accepts `alias`, which bookmarks may contain.
 * @param {NodeRow} node a node's row
 * @returns {{text: string, alias: string, look: "good" | "warn" | "", title: string}}
 */
export function powerWord(node) {
  const devices = devicesWord(node);
  if (!node.watchdog || node.watchdog === "disabled") return devices;
  const isArmed = node.watchdog === "armed";
  const text = isArmed ? "watchdog" : node.watchdog;
  const title = `The watchdog is ${node.watchdog}${isArmed ? "" : ", and causes no failover"}.`;
  const look = node.watchdog === "faulty" ? "warn" : isArmed ? "good" : "";
  if (!node.has_power) return { text, alias: node.watchdog, look, title };
  return {
    text: `${devices.text}, ${text}`,
    alias: devices.alias,
    look: look === "warn" ? look : devices.look || look,
    title: `${devices.title} ${title}`,
  };
}

/** @param {NodeRow} node @returns {ReturnType<typeof powerWord>} */
function devicesWord(node) {
  if (!node.has_power) {
    return {
      text: "manual",
      alias: "by hand",
      look: "",
      title:
        "No power devices: if the node fails, HA waits until an administrator confirms that " +
        "it is off.",
    };
  }
  if (node.hands_off) {
    return {
      text: "disabled",
      alias: "not now",
      look: "warn",
      title: "Automatic fencing was disabled with the cordon.",
    };
  }
  if (node.power_says_on === false) {
    return {
      text: "misconfigured",
      alias: "no",
      look: "warn",
      title: "A power device reports this running node as off, so it controls another machine.",
    };
  }
  if (node.power_faults) {
    return {
      text: "degraded",
      alias: "in doubt",
      look: "warn",
      title: `${counted(node.power_faults, "replica")} cannot reach the power devices.`,
    };
  }
  if (node.power_says_on === null) {
    return {
      text: "pending",
      alias: "not yet",
      look: "",
      title: "The power devices have not yet reported that the node is on.",
    };
  }
  if (!node.power_proven) {
    return {
      text: "untested",
      alias: "untested",
      look: "",
      title: "No test has confirmed that the devices power off only this node.",
    };
  }
  return {
    text: "tested",
    alias: "yes",
    look: "good",
    title: "The power devices passed a fencing test.",
  };
}
