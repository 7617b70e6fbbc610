/** Routers: their columns and forms. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { may } from "../../core/session.js";
import { choices, openForm } from "../../parts/form.js";
import { Facts } from "../../parts/page.js";
import { editable, outsideChoices, textColumn, WIDE_PX } from "./details.js";

/** @import { RouterView } from "../../api" */

/** @type {import("../../parts/form.js").FormField} */
const OUTSIDE = {
  name: "outside",
  label: "Outside network",
  type: "choice",
  hint: "VMs behind the router get out through it, by SNAT.",
  options: () => outsideChoices("none"),
};

/** @type {import("../library/kind.js").Kind<RouterView>} */
export const ROUTER = editable({
  id: "router",
  title: "Routers",
  noun: "router",
  about: "A router connects a tenant's overlay networks to each other and to an outside network.",
  columns: [
    textColumn("Outside", outsideOf),
    textColumn("Networks", (row) => row.networks.join(", "), WIDE_PX),
    textColumn("Gateway", (row) => row.gateways[0] ?? "", WIDE_PX),
  ],
  warnings: (row) => (row.problem ? [row.problem] : []),
  details: (row) =>
    h(Facts, {
      facts: [
        ["Outside", outsideOf(row) || "none"],
        ["Networks", row.networks.join(", ") || "none: choose Set router in a network's menu"],
        ["Active gateway", row.gateways[0]],
        ["Standby gateways", row.gateways.slice(1).join(", ")],
      ],
    }),
  lost: () => "A router can be deleted only if it has no networks and no load balancers.",
  make: () =>
    openForm({
      title: "Add router",
      verb: "Add",
      fields: [
        { name: "name", label: "Name", required: true, codes: ["name_taken"] },
        OUTSIDE,
        {
          name: "address",
          label: "Address",
          hint: "default: a free one",
          when: (values) => !!values.outside,
        },
      ],
      send: ({ name, outside, address }, key) => {
        const order = { name, outside: outside || null, address: (outside && address) || null };
        return send("POST", "/routers", order, { key });
      },
    }),
  edit: (row) =>
    openForm({
      title: `Edit ${row.name}`,
      verb: "Save",
      text: "Either change can end open connections through the router.",
      values: { outside: row.outside },
      fields: [
        OUTSIDE,
        {
          name: "gateway",
          label: "Gateway node",
          type: "choice",
          options: () => choices("node", `unchanged (${row.gateways[0] ?? "none"})`),
          when: (values) => !!values.outside && may("nodes:write"),
        },
      ],
      send: ({ outside, gateway }, key) => {
        const patch = { outside: outside || null, gateway: (outside && gateway) || undefined };
        return send("PATCH", `/routers/${segment(row.id)}`, patch, { key });
      },
    }),
});

/** @param {RouterView} router */
function outsideOf({ outside, address }) {
  return outside ? `${address} in ${outside}` : "";
}
