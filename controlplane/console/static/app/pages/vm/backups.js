/** The backups of a VM: make one now, restore, check, delete. */

import { h } from "../../../vendor/ui.js";
import { Card } from "../../parts/page.js";
import { BackupList, useBackups } from "../backups/list.js";
import { BackUpNow } from "../backups/now.js";

/** @import { VmView } from "../../api" */

/** @param {{vm: VmView}} props */
export function BackupsTab({ vm }) {
  const answer = useBackups(vm.id);
  const watched = vm.adoption && vm.adoption.stage !== "managed";
  const not = watched ? "this VM is only watched: manage it first" : "";
  return h(
    Card,
    { title: "Backups", actions: h(BackUpNow, { vm, look: "primary", not }) },
    h(BackupList, { answer }),
  );
}
