/** Names the steps of operations in words. A test compares them with the steps that there are. */

/** @type {Record<string, string>} */
const WORDS = {
  place: "selecting a node",
  permit: "waiting for its node",
  run: "starting",
  "shut-down": "shutting down",
  stop: "stopping",
  reboot: "rebooting",
  reset: "resetting",
  pause: "pausing",
  resume: "resuming",
  disks: "changing its disks",
  apply: "changing its running guest",
  encrypt: "encrypting its disks",
  merge: "merging disk files",
  remove: "deleting",
  mark: "marking its domain",
  release: "releasing its domain",
  admit: "queued",
  precheck: "checking both nodes",
  claim: "reserving capacity",
  prepare: "preparing the new node",
  transfer: "copying it to the new node",
  switch: "switching over",
  finalize: "cleaning up",
  cordon: "cordoning the node",
  evacuate: "migrating VMs",
  plan: "planning migrations",
  move: "migrating VMs",
  look: "confirming that the node is unreachable",
  off: "powering the node off",
  on: "powering the node on",
  begin: "checking the node",
  expire: "letting the watchdog expire",
  watch: "checking which node goes offline",
  receive: "receiving data",
  copy: "copying to the replicas",
  open: "exporting its disks to the vault",
  finish: "closing its disks",
  fetch: "fetching its disks from the vault",
  use: "switching to the restored disks",
  follow: "copying its disks while it runs",
  read: "reading the whole backup",
  boot: "booting a test VM",
  clean: "deleting the test VM",
  snapshot: "taking a snapshot of the original",
  judge: "recording the result",
  create: "creating the clones",
  record: "recording the result",
  decide: "taking over the VMs",
  download: "downloading from the bucket",
  adopt: "reading the backups",
  rest: "copying the remaining data",
  ask: "querying the source",
  start: "starting the source VM",
  image: "preparing the test image",
  check: "running its checks",
  request: "asking the provider",
  confirm: "waiting for the provider to confirm",
  reserve: "reserving the names",
  clone: "cloning the VM",
  close: "closing the disks",
  delete: "deleting the temporary clone",
  publish: "copying to the replicas",
  helper: "starting the helper guest",
  serve: "serving files",
  dismiss: "ending the helper guest",
  hold: "waiting for its node to store the hold",
  backup: "backing up its disks",
  upload: "uploading its disks",
  launch: "waiting for the instance to start",
  log: "reading the serial log",
  free: "making sure that the instance is off",
};
/** What a step means in operations of one kind only. @type {Record<string, string>} */
const WORDS_OF_KIND = {
  "node.watchdog_test boot": "waiting for the next boot",
  "vm.backup prepare": "preparing the vault",
  "vm.backup transfer": "reading its disks",
  "backup.verify look": "checking the test VM",
  "backup_target.recover clean": "cleaning up",
  "backup_target.recover decide": "checking the target",
  "cluster.selftest clean": "deleting the test VMs",
  "vm.move_disk copy": "copying its disk",
  "vm.move_disk finish": "cleaning up",
  "vm.revert_restart disks": "reverting its disks",
  "vm.clone copy": "copying the disks of the original",
  "vm.standby_start switch": "activating the standby copy",
  "vm.export open": "opening its disks",
  "vm.export transfer": "sending its disks",
  "backup.export open": "opening the backup",
  "backup.export transfer": "sending its disks",
  "image.capture clean": "cleaning the temporary clone",
  "image.capture open": "opening the disks",
  "image.capture transfer": "reading the disks",
  "import.copy copy": "reading its disks at the source",
  "vm.import stop": "shutting the source VM down",
  "vm.import use": "making sure that the source VM is off",
  "vm.peer_migrate copy": "copying its disks while it runs at the source",
  "vm.peer_migrate stop": "shutting the guest down at the source",
  "vm.peer_migrate release": "waiting for the source's decision",
  "vm.peer_migrate run": "taking over the VM",
  "vm.clone_copy copy": "copying disks",
  "vm.clone_copy check": "checking the result",
  "recovery_plan.test copy": "copying disks",
  "recovery_plan.test start": "starting the test VMs",
  "recovery_plan.failover confirm": "recording the statement",
  "recovery_plan.failover start": "starting the VMs",
  "recovery_plan.migrate copy": "copying disks while the guests run at the source",
  "recovery_plan.migrate open": "asking the source",
  "recovery_plan.migrate stop": "shutting the guests down at the source",
  "recovery_plan.migrate release": "waiting for the source's decision",
  "recovery_plan.migrate start": "starting the VMs",
  "backup.cloud_restore image": "waiting for the provider's image",
  "backup.cloud_restore create": "creating the VM",
  "vm.cloud_migrate stop": "shutting down",
  "vm.cloud_migrate image": "waiting for the provider's image",
  "vm.cloud_migrate create": "creating the VM",
  "vm.cloud_return stop": "shutting the instance down",
  "import.back stop": "shutting the imported VM down",
};
const UNDO = "undo-";

/**
 * Return the disk that a move encrypts within its pool; empty for other operations.
 * @param {import("../api").OperationView} operation
 */
export function encryptedDisk({ details }) {
  return details && "copies" in details && "key" in details && details.key ? details.disk : "";
}

/**
 * Return a step in words; one of a newer release stays as it is.
 * @param {string} step
 * @param {string} [kind] of the operation
 * @returns {string}
 */
export function stepInWords(step, kind) {
  if (step.startsWith(UNDO)) return `rolling back: ${stepInWords(step.slice(UNDO.length), kind)}`;
  return WORDS_OF_KIND[`${kind} ${step}`] ?? WORDS[step] ?? step;
}
