"""Lists the requests that write a VM, and that no admission rule may refuse.

Admission rules test every other request. The leader's own commands have no tag, and are no
requests: an HA restart, a group's replacement or a schedule's start is never tested.
"""

from __future__ import annotations

# The tags of commands, by the reason for their exemption.
EXEMPTIONS: dict[str, tuple[str, ...]] = {
    "starts or stops a VM; what it gets at a start was tested when that was requested": (
        "act_on_vm",
        "act_on_cloud_vm",
        "request_cloud_return",
        "skip_scheduled_vms",
        "shut_down_cluster",
        "start_cluster",
    ),
    "moves a VM, or records where it is": (
        "request_migration",
        "request_drain",
        "request_rebalance",
        "start_maintenance_run",
        "resume_maintenance_run",
        "cancel_maintenance_run",
        "locate_vm",
    ),
    "lets a VM leave for another cluster, or cancels that and starts it again": (
        "open_departure",
        "begin_peer_capture",
        "note_peer_capture",
        "note_peer_heard",
        "stop_for_departure",
        "release_to_peer",
        "cancel_departure",
        "remove_peer",
    ),
    "replicates a VM to a peer, or fails over, which must not wait": (
        "begin_replica_capture",
        "note_replica_capture",
        "note_failovers",
        "drop_marks",
        "acknowledge_boots",
        "begin_recovery",
    ),
    "handles the loss of a node, which must not wait": (
        "request_fence",
        "confirm_off",
        "remove_lost_node",
        "declare_gone",
    ),
    "deletes a VM, or gives it back": (
        "delete_vm",
        "release_vm",
        "release_cloud_vm",
        "import_back",
        "end_import",
    ),
    "saves a VM's data, or deletes a snapshot of it": (
        "request_backup",
        "take_snapshot",
        "delete_snapshot",
        "merge_files",
    ),
    "brings a VM back as it was": (
        "revert_vm",
        "revert_and_restart",
        "restore_over",
        "request_standby_start",
        "roll_back_vm_group",
        "recover_vm",
        "reclaim_vm",
        "cancel_operation",
    ),
    "records a guest that exists anyway; a refusal would keep it out of the report": (
        "adopt_domain",
        "manage_vm",
        "adopt_instance",
    ),
}
EXEMPT = frozenset(tag for tags in EXEMPTIONS.values() for tag in tags)
# These cancel the expiry of an expired VM, and are tested for that alone. A refusal is no outage:
# the VM is stopped, and the same request succeeds once it has a new date.
CANCEL_EXPIRY = frozenset({"act_on_vm", "revert_and_restart", "restore_over"})
