/** Shows the chosen tenant's budget beside what this month has cost. */

import { h } from "../../../vendor/ui.js";
import { setBudget } from "../../actions/budget.js";
import { tenant as chosen } from "../../core/api.js";
import { thisMonth } from "../../core/calendar.js";
import { money } from "../../core/money.js";
import { forbidden, me } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { Meter } from "../../parts/page.js";

/** @import { CostsView } from "../../api" */

/** Nobody keeps the budgets of earlier months. @param {CostsView} report */
function hasBudgets(report) {
  return report.total !== null && report.month === thisMonth();
}

/** Return the budgets for a report by tenant, by the keys of its lines. @param {CostsView} report */
export function budgetsOf(report) {
  const tenants = report.by === "tenant" && hasBudgets(report) ? table("tenant").all() : [];
  return new Map(
    tenants.filter((each) => each.budget).map((each) => [each.id, money(each.budget)]),
  );
}

/** @param {{report: CostsView}} props */
export function Budget({ report }) {
  const { total, currency } = report;
  const tenant = table("tenant").find(chosen.value || (me.value?.tenant ?? ""));
  if (!tenant || !hasBudgets(report)) return null;
  const { budget, name } = tenant;
  const text = `${money(total)} of ${money(budget, currency)}`;
  return h(
    "div",
    { class: "budget" },
    h(
      "p",
      { class: "buttons" },
      budget ? `Budget of ${name}: ${text}` : `The tenant ${name} has no budget.`,
      !forbidden("tenants:write") && h(Button, { onClick: () => setBudget(tenant) }, "Set budget"),
    ),
    // These numbers only draw the bar.
    budget && h(Meter, { value: Number(total), max: Number(budget), label: "Budget", text }),
  );
}
