/** Sets what a month of a tenant should cost at most. */

import { segment, send } from "../core/api.js";
import { openForm } from "../parts/form.js";

/** @param {import("../api").TenantView} tenant */
export function setBudget(tenant) {
  openForm({
    title: `Budget of ${tenant.name}`,
    verb: "Save",
    text:
      "The tenant is warned at 80 %, and when the month's projected cost exceeds the budget. No " +
      "VMs are stopped.",
    values: { budget: tenant.budget ?? "" },
    fields: [
      {
        name: "budget",
        label: "Monthly budget",
        hint: "In the price list's currency. Leave empty for no budget.",
      },
    ],
    send: ({ budget }, key) =>
      send("PATCH", `/tenants/${segment(tenant.id)}`, { budget: budget.trim() || null }, { key }),
  });
}
