/** Shows a node's OVN, which carries overlay networks, and what is wrong with it. */

import { h } from "../../../vendor/ui.js";
import { minute } from "../../core/format.js";
import { Band, Facts, withPages } from "../../parts/page.js";

/** @import { NodeView } from "../../api" */

/** @param {{node: NodeView}} props */
export function Overlays({ node }) {
  const facts = node.inventory?.ovn;
  const { vms = 0, behind_since: behind = null } = node.ovn ?? {};
  if (!facts) {
    return h(
      "p",
      null,
      vms
        ? `OVN is not installed, but is required by ${vms} of this node's VMs. `
        : "OVN is not installed. ",
      "To install it, set ",
      h("code", null, "agent_ovn: true"),
      " in the Ansible inventory and run the site playbook.",
    );
  }
  return h(Facts, {
    facts: [
      ["Error", facts.fault && h("span", { class: "bad" }, facts.fault)],
      ["Out of sync since", behind && h("span", { class: "bad" }, minute(behind))],
      ["OVN", facts.release],
      ["Tunnel address", facts.address],
      ["Maximum MTU", facts.mtu || "unknown"],
      ["Attached VMs", vms],
    ],
  });
}

/** @param {{node: NodeView}} props */
export function OverlayTrouble({ node }) {
  const fault = node.inventory?.ovn?.fault;
  const behind = node.ovn?.behind_since;
  if (!fault && !behind) return null;
  const remedy = fault
    ? "On the node: systemctl status ovsdb-server ovs-vswitchd ovn-controller."
    : "OVN on this node may be older than the leader's, or unable to reach it. Check " +
      "/var/log/ovn/ovn-controller.log on the node.";
  return h(
    Band,
    { look: "warn" },
    h("strong", null, "Not accepting new VMs in overlay networks"),
    `: ${fault || `network changes have not been applied since ${minute(behind ?? "")}`}.`,
    h("small", null, withPages(`${remedy} See docs/runbooks/node-overlay-fault.md.`)),
  );
}
