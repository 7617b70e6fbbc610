/** What can be done with nodes: one place for lists, pages, menus and keys. */

import { h } from "../../vendor/ui.js";
import { loaded, newKey, send } from "../core/api.js";
import { counted } from "../core/format.js";
import { go, nodePath } from "../core/router.js";
import { forbidden } from "../core/session.js";
import { ask, openDialog } from "../parts/overlay.js";

/** @import { NodeRow } from "../api" */
/** @typedef {NodeRow & {off_at: string}} OffNode */

/**
 * Whether a node is proven off; a silent one need not be.
 * @param {NodeRow} node
 * @returns {node is OffNode}
 */
export function isOff(node) {
  return Boolean(node.off_at);
}

/** @param {NodeRow} node */
export async function drain(node) {
  const { DrainDialog } = await loaded(() => import("./drain.js"));
  openDialog((close) => h(DrainDialog, { node, close }));
}

/** @param {NodeRow} node */
export async function cordon(node) {
  const { CordonDialog } = await loaded(() => import("./node_cordon.js"));
  openDialog((close) => h(CordonDialog, { node, close }));
}

/** @param {NodeRow} node */
async function uncordon(node) {
  const module = await loaded(() => import("./node_cordon.js"));
  await module.uncordon(node);
}

/**
 * Let a new node in.
 * @param {() => void} [made] hears that there is a new token
 */
export async function joinNode(made) {
  const { JoinDialog } = await loaded(() => import("./node_join.js"));
  openDialog((close) => h(JoinDialog, { close, made }));
}

/** Record a person's word that a silent node is off. @param {NodeRow} node */
export async function confirmOff(node) {
  const { StandbyLosses } = await loaded(() => import("./node_standbys.js"));
  const key = newKey();
  ask({
    title: `Is ${node.name} powered off?`,
    text: [
      h("p", null, `HA immediately restarts the VMs of ${node.name} on other nodes.`),
      h(
        "p",
        null,
        h(
          "strong",
          null,
          `If ${node.name} is still on, its VMs will run twice and corrupt their disks.`,
        ),
        " An unreachable node may still be running. Check the server or its BMC, or unplug it.",
      ),
      h(StandbyLosses, { node, action: "confirm-off" }),
    ],
    typed: node.name,
    verb: "Confirm power-off",
    run: () => act(node, "confirm-off", key),
  });
}

/**
 * Have the power devices switch a silent node off, although the cluster waits.
 * @param {NodeRow} node
 */
export async function fence(node) {
  const { StandbyLosses } = await loaded(() => import("./node_standbys.js"));
  const key = newKey();
  ask({
    title: `Fence ${node.name}?`,
    text: [
      h(
        "p",
        null,
        "The node is powered off, along with any VMs still running on it. HA then restarts " +
          `the VMs on other nodes, and ${node.name} is powered on again.`,
      ),
      h(StandbyLosses, { node, action: "fence" }),
    ],
    typed: node.name,
    verb: "Fence",
    run: () => act(node, "fence", key),
  });
}

/** Remove a node for good; one that is off takes with it what only it has. @param {NodeRow} node */
export async function removeNode(node) {
  if (isOff(node)) {
    const { LostDialog } = await loaded(() => import("./node_lost.js"));
    openDialog((close) => h(LostDialog, { node, close, onRemoved: () => leavePage(node) }));
    return;
  }
  const key = newKey();
  const { LostCopies } = await loaded(() => import("./node_standbys.js"));
  ask({
    title: `Remove ${node.name}?`,
    text: [
      h("p", null, "The node's certificate is revoked. Adding it again requires a new join token."),
      h(LostCopies, { node }),
    ],
    verb: "Remove",
    run: async () => {
      await send("DELETE", `/nodes/${node.id}`, undefined, { key });
      leavePage(node);
    },
  });
}

/** Go from a node's own page to the list, since the node is gone. @param {NodeRow} node */
function leavePage(node) {
  if (location.pathname === nodePath(node)) go("/nodes");
}

/**
 * @param {NodeRow} node
 * @param {"confirm-off" | "fence"} action
 * @param {string} key
 */
function act(node, action, key) {
  return send("POST", `/nodes/${node.id}/actions/${action}`, undefined, { key });
}

/**
 * Return the actions for a node; those that cannot be done now say why.
 * @param {NodeRow} node
 * @returns {import("./vm.js").Action[]}
 */
export function nodeActions(node) {
  const not = forbidden("nodes:write");
  const isReady = node.state === "ready";
  const notSilent = isReady ? "the node is online" : isOff(node) ? "the node is already off" : "";
  const vms = node.allocated.vms;
  const inRun = node.maintenance ? "the node is being updated: wait, or cancel the run" : "";
  const isReleased = ["updating", "returning", "verifying", "failed"].includes(
    node.maintenance?.stage ?? "",
  );
  return [
    {
      id: "drain",
      label: "Drain (maintenance)…",
      icon: "move",
      not: not || inRun || (isReady ? "" : "the node is unreachable, so its VMs cannot migrate"),
      run: () => drain(node),
    },
    node.cordoned
      ? {
          id: "uncordon",
          label: "Uncordon",
          icon: "check",
          not: not || (isReleased ? "" : inRun),
          run: () => uncordon(node),
        }
      : { id: "cordon", label: "Cordon (no new VMs)…", icon: "lock", not, run: () => cordon(node) },
    {
      id: "confirm-off",
      label: "Confirm power-off…",
      icon: "stop",
      danger: true,
      not: not || notSilent,
      run: () => confirmOff(node),
    },
    {
      id: "fence",
      label: "Fence…",
      icon: "alert",
      danger: true,
      not: not || notSilent || (node.has_power ? "" : "the node has no power devices"),
      run: () => fence(node),
    },
    {
      id: "remove",
      label: "Remove…",
      icon: "cross",
      danger: true,
      not: not || whyKept(node, isReady, vms),
      run: () => removeNode(node),
    },
    { id: "open", label: "Open", icon: "right", run: () => go(nodePath(node)) },
  ];
}

/** @param {NodeRow} node @param {boolean} isReady @param {number} vms */
function whyKept(node, isReady, vms) {
  if (isOff(node) || !vms) return "";
  const left = `the node still has ${counted(vms, "VM")}`;
  return isReady ? `${left}: drain it first` : `${left}: confirm that it is off first`;
}
