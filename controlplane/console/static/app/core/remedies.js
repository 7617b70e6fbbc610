/** Says what to do about a problem, by its code. docs/problems.md has all of them, at length. */

/** @type {Record<string, string>} */
const REMEDIES = {
  superseded: "Nothing: a later request took its place.",
  cancelled: "Nothing: everything was undone.",
  deadline_exceeded: "See why it waits under Placement, then ask again.",
  restored: "Look at its object, and ask again if it is still needed.",
  start_failed: "Read the console log of the VM.",
  unschedulable: "Make room on a node, or ask for less.",
  hypervisor: "Correct what libvirt or QEMU says.",
  domain_not_found: "Start the VM: that makes its domain again.",
  generation_mismatch: "Look at the node's domains with virsh list --all.",
  artefact_missing: "Copy the kernel or initrd to the node.",
  image_missing: "Correct what the text says. The VM then starts by itself.",
  disk_missing:
    "Mount the pool's file system, or restore the volume. The VM then starts by itself.",
  disk_elsewhere: "Run the command in the text on the VM's node.",
  disk_locked: "Nothing: the start is tried again every few seconds.",
  disks_refused: "Look at the agent's log on the node, and ask again.",
  pool_silent: "Bring the storage back: the VM goes on by itself.",
  switch_unavailable: "Bring Open vSwitch on the node back: the VM then starts by itself.",
  source_failed: "Correct what the text says of the source, or try later.",
  source_unreachable: "See whether the source is on, and its vault reaches it by ssh.",
  source_answers: "Start it again, without saying that the old guest is off.",
  old_guest_runs: "Look at the old guest, then start the import again.",
  content_lost: "Upload the same file again.",
  checksum_mismatch: "Check which of the two checksums is right.",
  image_unfit: "Convert or repair the file with qemu-img.",
  disk_full: "Make room on the replica's disk, or delete images.",
  guest_not_running: "Start the VM.",
  reboot_ignored: "Restart it from inside, or reset it.",
  reboot_unseen: "Look at the VM's screen, and ask again if needed.",
  migration_blocked: "Correct what the nodes say. Nothing was begun.",
  destination_not_ready: "Look at the agent's log on the other node.",
  node_lost: "Migrate again, or see under Placement why a VM waits.",
  migration_failed: "It runs where it was. Look at the agents' logs.",
  migration_timed_out: "It runs where it was. Try at a quieter time, or allow a longer pause.",
  migration_stalled: "It runs where it was. Try at a quieter time, or allow a longer pause.",
  guest_ended: "Nothing: the VM starts again as after any crash.",
  request_pending: "Ask again once the restart has ended.",
  node_unreachable: "See whether the node is on, and its agent runs.",
  drain_incomplete: "Correct the reasons, and drain again. The node takes no new VMs until then.",
  not_switched_off:
    "Do what the text says. If the machine is off, say so: novacron node confirm-off.",
  power_failed: "Do what the text says, and look at the power devices.",
  store_full: "Run novacron cluster repair-store.",
  quota_exceeded: "Ask for less, or have the tenant's quota raised.",
};

/**
 * Return what to do about a problem, or "" if its text is all that is known.
 * @param {{code: string, retryable?: boolean} | null | undefined} problem
 */
export function remedy(problem) {
  if (!problem) return "";
  return REMEDIES[problem.code] ?? (problem.retryable ? "Try again: nothing was changed." : "");
}
