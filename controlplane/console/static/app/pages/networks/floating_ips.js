/** Floating IPs: their columns and forms. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { isClosed, rulesText } from "../../parts/firewall.js";
import { choices, openForm } from "../../parts/form.js";
import { Facts } from "../../parts/page.js";
import { editable, outsideChoices, textColumn, WIDE_PX } from "./details.js";

/** @import { FloatingIpView } from "../../api" */

/** @type {import("../../parts/form.js").FormField} */
const VM = {
  name: "vm",
  label: "VM",
  type: "choice",
  hint: "The VM must be behind a router. Its security groups decide which ports are open.",
  options: () => choices("vm", "none"),
};

/** @type {import("../library/kind.js").Kind<FloatingIpView>} */
export const FLOATING_IP = editable({
  id: "floating-ip",
  title: "Floating IPs",
  nameTitle: "Address",
  noun: "floating IP",
  about: "A floating IP is an address of an outside network that leads to a VM or a load balancer.",
  columns: [
    textColumn("Network", (row) => row.network, WIDE_PX),
    textColumn("Target", targetOf),
    textColumn("Inbound", inboundOf, WIDE_PX),
  ],
  warnings: (row) =>
    isClosed(row)
      ? [`no port is open: add an inbound rule to the security group ${row.groups.join(" or ")}`]
      : [],
  details: (row) =>
    h(Facts, {
      facts: [
        ["Network", row.network],
        ["Target", targetOf(row) || "none"],
        ["Security groups", row.groups.join(", ")],
        ["Inbound", inboundOf(row)],
      ],
    }),
  lost: () => "Any tenant can then get this address. It must lead to no VM and no load balancer.",
  make: () =>
    openForm({
      title: "Add floating IP",
      verb: "Add",
      fields: [
        {
          name: "network",
          label: "Outside network",
          type: "choice",
          required: true,
          options: () => outsideChoices("choose one"),
        },
        VM,
        { name: "address", label: "Address", hint: "default: a free one" },
      ],
      send: ({ network, vm, address }, key) =>
        send(
          "POST",
          "/floating-ips",
          { network, vm: vm || null, address: address || null },
          { key },
        ),
    }),
  edit: (row) =>
    openForm({
      title: `Edit ${row.name}`,
      verb: "Save",
      values: { vm: row.vm_name },
      fields: [VM],
      send: ({ vm }, key) =>
        send("PATCH", `/floating-ips/${segment(row.id)}`, { vm: vm || null }, { key }),
    }),
});

/** @param {FloatingIpView} floatingIp */
function targetOf({ vm, vm_name, vm_address, load_balancers }) {
  if (vm) return `${vm_name} (${vm_address})`;
  return load_balancers.map((name) => `load balancer ${name}`).join(", ");
}

/** @param {FloatingIpView} floatingIp */
function inboundOf({ vm, allowed }) {
  return vm ? rulesText(allowed) : "";
}
