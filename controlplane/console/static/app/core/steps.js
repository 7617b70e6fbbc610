/** Names the steps of operations in words. A test compares them with the steps that there are. */

/** @type {Record<string, string>} */
const WORDS = {
  place: "looking for a node",
  permit: "waiting for its node",
  run: "starting",
  "shut-down": "shutting down",
  stop: "stopping",
  reboot: "rebooting",
  reset: "resetting",
  pause: "pausing",
  resume: "resuming",
  disks: "changing its disks",
  merge: "merging files of its disks",
  remove: "deleting",
  mark: "marking its domain",
  release: "letting its domain go",
  admit: "waiting for its turn",
  precheck: "checking both nodes",
  claim: "reserving its place",
  prepare: "preparing the new node",
  transfer: "copying it to the new node",
  switch: "switching over",
  finalize: "clearing up",
  cordon: "closing the node to new VMs",
  evacuate: "moving VMs",
  plan: "planning moves",
  move: "moving VMs",
  look: "making sure that it is silent",
  off: "switching the node off",
  on: "switching the node on",
  begin: "checking the node",
  watch: "watching which node falls silent",
  receive: "receiving its content",
  copy: "copying to the replicas",
  open: "opening its disks to the vault",
  finish: "closing its disks",
  fetch: "fetching its disks from the vault",
  use: "taking the disks over",
  follow: "copying its disks while it runs",
  read: "reading the whole backup",
  boot: "starting a guest of it",
  clean: "deleting that guest",
  snapshot: "taking a snapshot of the original",
  judge: "recording the result",
  rest: "copying the rest",
  ask: "asking its source",
  start: "starting the old guest",
  image: "preparing the test image",
  check: "running its checks",
};
/** What a step means in operations of one kind only. @type {Record<string, string>} */
const WORDS_OF_KIND = {
  "vm.backup prepare": "preparing the vault",
  "vm.backup transfer": "reading its disks",
  "backup.verify look": "watching the guest",
  "cluster.selftest clean": "deleting the test VMs",
  "vm.move_disk copy": "copying its disk",
  "vm.move_disk finish": "clearing up",
  "vm.clone copy": "copying the disks of the original",
  "vm.standby_start switch": "taking the copy over",
  "import.copy copy": "reading its disks at the source",
  "vm.import stop": "shutting the old guest down",
  "vm.import use": "making sure that the old guest is off",
  "import.back stop": "shutting the guest here down",
};
const UNDO = "undo-";

/**
 * Return a step in words; one of a newer release stays as it is.
 * @param {string} step
 * @param {string} [kind] of the operation
 * @returns {string}
 */
export function stepInWords(step, kind) {
  if (step.startsWith(UNDO)) return `undoing: ${stepInWords(step.slice(UNDO.length), kind)}`;
  return WORDS_OF_KIND[`${kind} ${step}`] ?? WORDS[step] ?? step;
}
