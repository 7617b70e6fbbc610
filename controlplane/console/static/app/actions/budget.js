/** Sets what a month of a tenant should cost at most. */

import { segment, send } from "../core/api.js";
import { openForm } from "../parts/form.js";

/** @param {import("../api").TenantView} tenant */
export function setBudget(tenant) {
  openForm({
    title: `Budget of ${tenant.name}`,
    verb: "Set",
    text: "The tenant is warned at 80 %, and as soon as the month, going on like this, will exceed it. Nothing is stopped.",
    values: { budget: tenant.budget ?? "" },
    fields: [
      {
        name: "budget",
        label: "Budget a month",
        hint: "in the price list's currency; empty: none",
      },
    ],
    send: ({ budget }, key) =>
      send("PATCH", `/tenants/${segment(tenant.id)}`, { budget: budget.trim() || null }, { key }),
  });
}
