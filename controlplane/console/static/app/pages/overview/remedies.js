/** Runs the remedies that the Overview offers as buttons. */

import { h } from "../../../vendor/ui.js";
import { setBudget } from "../../actions/budget.js";
import { joinNode } from "../../actions/node.js";
import { get, read, segment, send } from "../../core/api.js";
import { counted } from "../../core/format.js";
import { healthTenant } from "../../core/session.js";
import { openForm } from "../../parts/form.js";
import { attempt } from "../../parts/notices.js";
import { anyVmName } from "../../parts/vm_links.js";
import { edit } from "../backups/plans.js";
import { test } from "../webhooks/delivery.js";

export { finalize as finalizeUpgrade } from "../cluster/upkeep.js";

/** @import { FindingView } from "../../api" */

export function addNode() {
  return joinNode();
}

export function repairStore() {
  return send("POST", "/cluster/actions/repair-store", {});
}

/** @param {FindingView} finding */
export async function editPlan({ subject_id: id }) {
  edit(await get(`/backup-plans/${segment(id)}`));
}

/** @param {FindingView} finding */
export async function editBudget({ subject_id: id }) {
  setBudget(await get(`/tenants/${segment(id)}`));
}

/** @param {FindingView} finding */
export function sendTest({ subject, subject_kind: kind, subject_id: id, tenant_name: tenant }) {
  return test(subject, `/${kind}s/${segment(id)}`, "The test succeeded.", tenant);
}

/** @param {FindingView} finding */
export function resendDeadLetters({ subject_id: id, tenant_name: tenant }) {
  return send(
    "POST",
    `/webhooks/${segment(id)}/actions/replay`,
    { dead_letters: true },
    { tenant },
  );
}

/** A VM runs one backup at a time, so each goes to the first target in which it is overdue. */
export async function backUpOverdue() {
  const { data } = await read("/backup-summary", { tenant: healthTenant.value });
  const overdue = data.items.filter(({ lack }) => lack === "overdue");
  if (!overdue.length) throw new Error("no backup is overdue any more");
  openForm({
    title: `Back up ${counted(overdue.length, "VM")}`,
    verb: "Back up",
    text: overdue.map((vm) => [
      `${anyVmName({ ...vm, name: vm.vm_name })} to target ${vm.target_names[0]}`,
      h("br", null),
    ]),
    fields: [],
    async send(_, key) {
      for (const { vm, vm_name: name, target_names: targets, tenant } of overdue) {
        const order = { target: targets[0] };
        await attempt(`Back up ${name}`, () =>
          send("POST", `/vms/${vm}/actions/backup`, order, { key: `${key}-${vm}`, tenant }),
        );
      }
    },
  });
}
