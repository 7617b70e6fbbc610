/** Keeps imports and their sources up to date: the stream has their events, but not their rows. */

import { useEffect } from "../../../vendor/ui.js";
import { now, slowNow } from "../../core/clock.js";
import { table, tables } from "../../core/store.js";
import { isEnded } from "../../core/stream.js";

const KINDS = ["import.copy", "vm.import", "import.back"];
/** The stream leaves out the operations of other tenants: their imports are read this often. */
const UNSEEN_MS = 2000;

export function refresh() {
  void tables.import.refresh();
  void tables["import-source"].refresh();
}

/** Refresh when an operation or the VM of an import changes, and otherwise now and then. */
export function useRefresh() {
  const [operations, vms, imports] = [table("operation"), table("vm"), table("import").all()];
  const open = operations.all().filter((each) => KINDS.includes(each.kind) && !isEnded(each));
  const hasUnseen = imports.some(({ operation }) => operation && !operations.rows.has(operation));
  void vms.version.value;
  const mark = JSON.stringify([
    open.map(({ id, phase, notes }) => [id, phase, notes]),
    imports.filter(({ vm }) => vm && vms.rows.has(vm)).length,
    hasUnseen ? Math.floor(now.value / UNSEEN_MS) : slowNow.value,
  ]);
  useEffect(refresh, [mark]);
}
