/** What can be done with VMs: one place for lists, pages, menus and keys. */

import { h } from "../../vendor/ui.js";
import { lastBackends } from "../core/advice.js";
import { loaded, newKey, send } from "../core/api.js";
import { stateOf } from "../core/format.js";
import { consoleTab, go } from "../core/router.js";
import { forbidden, may } from "../core/session.js";
import { attempt, notifyRequested, notifyWarnings } from "../parts/notices.js";
import { ask, openDialog } from "../parts/overlay.js";
import { Band } from "../parts/page.js";

/** @import { OperationView, PlanView, VmRow } from "../api" */
/** @typedef {import("../parts/overlay.js").Item & {id: string}} Action */
/** @typedef {{id: string, name: string}} Vm */
/** @typedef {import("../parts/icon.js").IconName} IconName */

/**
 * The phases in which a power action works, and its name.
 * @type {Record<string, {label: string, phases: string[], icon: IconName, key?: string}>}
 */
const POWER = {
  start: { label: "Start", phases: ["Stopped", "Crashed"], icon: "run", key: "s" },
  shutdown: { label: "Shut down", phases: ["Running"], icon: "stop", key: "s" },
  reboot: { label: "Reboot", phases: ["Running"], icon: "run" },
  pause: { label: "Pause", phases: ["Running"], icon: "pause" },
  resume: { label: "Resume", phases: ["Paused"], icon: "run" },
  stop: {
    label: "Power off",
    phases: ["Running", "Paused", "Starting", "Stopping", "Pending"],
    icon: "stop",
  },
  reset: { label: "Reset", phases: ["Running", "Paused"], icon: "alert" },
};
const CUTS = new Set(["stop", "reset"]);
const STOPS = new Set(["shutdown", "stop"]);
const AT_CLOUD = new Set(["start", "shutdown", "reboot", "stop", "delete"]);

/**
 * Send a power action; it asks first if it cuts a guest off, or stops a load balancer's last backend.
 * @param {Vm} vm
 * @param {string} verb
 */
export async function power(vm, verb) {
  const label = POWER[verb]?.label ?? verb;
  const key = newKey();
  const run = async () => {
    const answer = await send("POST", `/vms/${vm.id}/actions/${verb}`, {}, { key });
    notifyWarnings(vm.name, /** @type {OperationView} */ (answer).notes);
  };
  const warnings = STOPS.has(verb) ? await stopWarnings(vm, verb) : [];
  if (!CUTS.has(verb) && !warnings.length) return attempt(`${label}: ${vm.name}`, run);
  ask({
    title: `${label} ${vm.name}?`,
    isOwned: true,
    text: [
      warnings.map((warning) => h(Band, { look: "warn" }, `${warning}.`)),
      CUTS.has(verb) && h("p", null, "The guest OS is not shut down first. Unsaved data is lost."),
    ],
    verb: label,
    run,
  });
  return undefined;
}

/** The action itself reports a refusal. @param {Vm} vm @param {string} verb */
async function stopWarnings(vm, verb) {
  const plan = await send(
    "POST",
    `/vms/${vm.id}/actions/${verb}`,
    {},
    { query: { dry_run: true } },
  ).catch(() => null);
  return /** @type {PlanView | null} */ (plan)?.vms.flatMap(lastBackends) ?? [];
}

/** @param {(Vm & {cloud?: string | null})[]} vms */
export async function deleteVms(vms) {
  (await loaded(() => import("./deletion.js"))).deleteVms(vms);
}

/** @param {VmRow} vm */
function releaseFromCloud(vm) {
  const key = newKey();
  ask({
    title: `Release ${vm.name}?`,
    isOwned: true,
    text: `Its instance stays at ${vm.cloud}, and keeps costing money outside every limit.`,
    verb: "Release",
    run: () => send("POST", `/vms/${vm.id}/actions/release`, {}, { key }),
  });
}

/** @param {VmRow} vm */
export async function migrate(vm) {
  const { MigrateDialog } = await loaded(() => import("./migrate.js"));
  openDialog((close) => h(MigrateDialog, { vm, close }));
}

/** @param {VmRow} vm */
async function cloneVm(vm) {
  const { CloneDialog } = await loaded(() => import("./clone.js"));
  openDialog((close) => h(CloneDialog, { vm, close }));
}

/** @param {VmRow} vm */
async function snapshot(vm) {
  const { takeSnapshot } = await loaded(() => import("./take_snapshot.js"));
  takeSnapshot(vm, vm.phase === "Running", () => notifyRequested(`Snapshot of ${vm.name}`));
}

/** @param {VmRow} vm */
async function backUp(vm) {
  const { backUpTo } = await loaded(() => import("./back_up.js"));
  backUpTo(vm, () => notifyRequested(`Backup of ${vm.name}`));
}

/**
 * Return the action for a VM that another tool has moved, or whose data may be outdated.
 * @param {VmRow} vm
 * @returns {Action[]}
 */
function locateAction(vm) {
  const codes = ["migrated_by_other_tool", "data_unconfirmed", "changes_lost"];
  if (!codes.includes(vm.waits?.code ?? "")) return [];
  const run = async () => {
    const { LocateDialog } = await loaded(() => import("./locate.js"));
    openDialog((close) => h(LocateDialog, { vm, close }));
  };
  return [{ id: "locate", label: "Locate…", icon: "move", not: forbidden("nodes:write"), run }];
}

/** @param {VmRow} vm */
async function moveToCloud(vm) {
  const { CloudMoveDialog } = await loaded(() => import("./cloud_move.js"));
  openDialog((close) => h(CloudMoveDialog, { vm, close }));
}

/** @param {VmRow} vm at the cloud, or its original */
export async function returnFromCloud(vm) {
  const { CloudReturnDialog } = await loaded(() => import("./cloud_move.js"));
  openDialog((close) => h(CloudReturnDialog, { vm, close }));
}

export async function createVm() {
  const { CreateDialog } = await loaded(() => import("./create.js"));
  openDialog((close) => h(CreateDialog, { close }));
}

/** Create a VM with the settings of another. @param {VmRow} vm */
export async function createLike(vm) {
  const { CreateDialog } = await loaded(() => import("./create.js"));
  openDialog((close) => h(CreateDialog, { close, like: vm }));
}

/**
 * Return all actions for a VM; those that cannot be done now say why.
 * @param {VmRow} vm
 * @returns {Action[]}
 */
export function vmActions(vm) {
  if (!vm.cloud) return allActions(vm);
  const run = () => releaseFromCloud(vm);
  return [
    ...allActions(vm).filter(({ id }) => AT_CLOUD.has(id)),
    { id: "release", label: "Release…", danger: true, not: forbidden("clouds:write"), run },
  ];
}

/** @param {VmRow} vm @returns {Action[]} */
function allActions(vm) {
  const watched = vm.adoption === "watched" ? "this VM is only watched: manage it first" : "";
  const notWrite = forbidden("vms:write") || watched;
  // A VM that belongs to another cluster, still or already, fits no action that needs a phase.
  const phase = stateOf(vm) === "Leaving" ? vm.phase : stateOf(vm);
  /** @param {string} id @param {string[]} phases */
  const fits = (id, phases) =>
    phases.includes(phase) || (id === "start" && vm.waits?.code === "start_order");
  const powers = Object.entries(POWER).map(([id, each]) => ({
    id,
    label: each.label,
    icon: each.icon,
    key: each.key,
    danger: CUTS.has(id),
    not: notWrite || (fits(id, each.phases) ? "" : `the VM is ${phase.toLowerCase()}`),
    run: () => power(vm, id),
  }));
  const isRunning = phase === "Running";
  return [
    {
      id: "screen",
      label: "Open console",
      icon: "screen",
      key: "c",
      not: consoleForbidden(isRunning),
      run: () => go(consoleTab(vm)),
    },
    {
      id: "serial",
      label: "Open serial console",
      icon: "terminal",
      key: "Shift+C",
      not: consoleForbidden(isRunning),
      run: () => go(consoleTab(vm, "serial")),
    },
    ...powers,
    ...locateAction(vm),
    {
      id: "migrate",
      label: "Migrate…",
      icon: "move",
      key: "m",
      not:
        notWrite ||
        (vm.migration ? "a migration is in progress" : "") ||
        (isRunning || phase === "Stopped" ? "" : "the VM must be running or stopped"),
      run: () => migrate(vm),
    },
    vm.moved_to
      ? { id: "return", label: "Return from cloud…", not: notWrite, run: () => returnFromCloud(vm) }
      : {
          id: "to-cloud",
          label: "Move to cloud…",
          icon: "cloud",
          not: notWrite || forbidden("vms:export"),
          run: () => moveToCloud(vm),
        },
    {
      id: "snapshot",
      label: "Snapshot…",
      icon: "layers",
      not:
        notWrite ||
        (vm.adoption ? "adopted VM: take snapshots with virsh on its node" : "") ||
        (vm.disk_gib ? "" : "the VM has no disks"),
      run: () => snapshot(vm),
    },
    { id: "backup", label: "Back up…", icon: "archive", not: notWrite, run: () => backUp(vm) },
    {
      id: "clone",
      label: "Clone…",
      icon: "copy",
      not:
        notWrite ||
        (vm.adoption ? "adopted VMs cannot be cloned: restore a backup as a new VM" : ""),
      run: () => cloneVm(vm),
    },
    {
      id: "like",
      label: "Create similar VM…",
      icon: "copy",
      not: forbidden("vms:write"),
      run: () => createLike(vm),
    },
    {
      id: "delete",
      label: "Delete…",
      icon: "cross",
      danger: true,
      not: notWrite || (vm.protected ? "the VM is protected from deletion" : ""),
      run: () => deleteVms([vm]),
    },
  ];
}

/** @param {boolean} isRunning */
function consoleForbidden(isRunning) {
  if (!may("vms:console")) return forbidden("vms:console");
  return isRunning ? "" : "the VM is not running";
}
