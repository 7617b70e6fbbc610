/** Backs a VM up now. */

import { h } from "../../../vendor/ui.js";
import { newKey, send } from "../../core/api.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { attempt } from "../../parts/notices.js";
import { Ago } from "../../parts/page.js";

/** @import { BackupTargetView } from "../../api" */

/** @param {{vm: {id: string, name: string, tenant?: string}, look?: "primary", not?: string}} props */
export function BackUpNow({ vm, look, not }) {
  const targets = table("backup-target").all();
  const why = not || forbidden("vms:write") || (targets.length ? "" : "add a backup target first");
  return h(
    Button,
    { look, not: why, label: `Back up now: ${vm.name}`, onClick: () => backUp(vm, targets) },
    "Back up now",
  );
}

/** @param {{id: string, name: string, tenant?: string}} vm @param {BackupTargetView[]} targets */
function backUp(vm, targets) {
  const path = `/vms/${vm.id}/actions/backup`;
  if (targets.length === 1) {
    const key = newKey();
    return attempt(`Back up ${vm.name}`, () => send("POST", path, {}, { key, tenant: vm.tenant }));
  }
  openForm({
    title: `Back up ${vm.name}`,
    verb: "Back up",
    values: { target: "" },
    fields: [
      {
        name: "target",
        label: "Target",
        type: "choice",
        options: [
          { value: "", label: "Backup plan's target" },
          ...targets.map((each) => ({ value: each.name, label: each.name })),
        ],
      },
    ],
    send: ({ target }, key) =>
      send("POST", path, target ? { target } : {}, { key, tenant: vm.tenant }),
  });
  return undefined;
}

/** @param {{at: string | null}} props */
export function When({ at }) {
  return at ? h(Ago, { at }) : h("span", { class: "quiet" }, "never");
}
