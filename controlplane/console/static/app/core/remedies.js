/** Says what to do about a problem, by its code. docs/problems.md has all of them, at length. */

/** @type {Record<string, string>} */
const REMEDIES = {
  superseded: "No action needed: a later request replaced this one.",
  cancelled: "No action needed: all changes were rolled back.",
  deadline_exceeded: "Check the VM's Placement tab for the cause, then retry.",
  restored: "Check the affected object, and retry if necessary.",
  start_failed: "Read the console log of the VM.",
  unschedulable: "Free up capacity on a node, or request fewer resources.",
  hypervisor: "Fix the error that libvirt or QEMU reported.",
  domain_not_found: "Start the VM to define its domain again.",
  generation_mismatch: "Check the node's domains with virsh list --all.",
  artefact_missing: "Copy the kernel or initrd to the node.",
  image_missing: "Fix the reported problem. The VM then starts automatically.",
  disk_missing:
    "Mount the pool's file system, or restore the volume. The VM then starts automatically.",
  disk_elsewhere: "Run the command from the error message on the VM's node.",
  disk_locked: "No action needed: the start is retried every few seconds.",
  disks_refused: "Check the agent's log on the node, and retry.",
  pool_silent: "Bring the storage back online. The VM then continues automatically.",
  switch_unavailable: "Start Open vSwitch on the node. The VM then starts automatically.",
  source_failed: "Fix the reported problem at the source, or retry later.",
  source_unreachable: "Check that the source is running, and that its vault can reach it over SSH.",
  source_answers: "Start the import again without confirming that the source VM is off.",
  old_guest_runs: "Check the source VM, then start the import again.",
  content_lost: "Upload the same file again.",
  checksum_mismatch: "Check which of the two checksums is right.",
  image_unfit: "Convert or repair the file with qemu-img.",
  disk_full: "Free up space on the replica's disk, or delete images.",
  guest_not_running: "Start the VM.",
  shutdown_ignored: "Shut down from inside the guest, or stop the VM.",
  reboot_ignored: "Reboot from inside the guest, or reset the VM.",
  reboot_unseen: "Check the VM's screen, and retry if needed.",
  migration_blocked: "Fix the problems that the nodes reported. The migration was not started.",
  destination_not_ready: "Check the agent's log on the destination node.",
  node_lost: "Migrate again, or check the Placement tab of any pending VM.",
  migration_failed: "The VM is still running on its original node. Check the agents' logs.",
  migration_timed_out:
    "The VM is still running on its original node. Retry under lighter load or, under KVM, with the options for busy guests.",
  migration_stalled:
    "The VM is still running on its original node. Retry under lighter load or, under KVM, with the options for busy guests.",
  migration_tls_limit:
    "The VM is still running on its original node. Retry under lighter load, or while it is stopped.",
  guest_ended: "No action needed: the VM restarts as after any crash.",
  request_pending: "Retry when the restart has finished.",
  node_unreachable: "Check that the node is powered on and its agent is running.",
  drain_incomplete: "Fix the reported problems, then drain again. The node stays cordoned.",
  not_switched_off:
    "Fix the reported problem. If the server is powered off, run novacron node confirm-off.",
  power_failed: "Fix the reported problem, and check the power devices.",
  store_full: "Run novacron cluster repair-store.",
  quota_exceeded: "Request fewer resources, or ask an administrator to raise the quota.",
};

/**
 * Return what to do about a problem, or "" if its text is all that is known.
 * @param {{code: string, retryable?: boolean} | null | undefined} problem
 */
export function remedy(problem) {
  if (!problem) return "";
  return REMEDIES[problem.code] ?? (problem.retryable ? "Retry: nothing was changed." : "");
}
