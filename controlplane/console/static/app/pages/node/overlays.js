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
      vms ? `It has no OVN, which ${vms} of its VMs need. ` : "It has no OVN. ",
      "To install it, set ",
      h("code", null, "agent_ovn: true"),
      " in Ansible's inventory, and run the playbook site.",
    );
  }
  return h(Facts, {
    facts: [
      ["Fault", facts.fault && h("span", { class: "bad" }, facts.fault)],
      ["Behind since", behind && h("span", { class: "bad" }, minute(behind))],
      ["OVN", facts.release],
      ["Tunnels at", facts.address],
      ["Largest MTU", facts.mtu || "unknown"],
      ["VMs in them", vms],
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
    : "Its OVN may be older than the leader's, or not reach the leader: see /var/log/ovn/ovn-controller.log there.";
  return h(
    Band,
    { look: "warn" },
    h("strong", null, "Gets no new VMs in overlay networks"),
    `: ${fault || `it has not taken in their changes since ${minute(behind ?? "")}`}.`,
    h("small", null, withPages(`${remedy} See docs/runbooks/node-overlay-fault.md.`)),
  );
}
