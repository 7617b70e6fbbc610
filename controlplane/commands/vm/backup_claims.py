"""Decides when a backup or an export can claim a VM's disks, and ends claims of any kind."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.conditions import with_condition
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Transaction
from shared.derived.disk_claims import incomplete_disks
from shared.derived.live_changes import plug_tie
from shared.derived.vm_properties import (
    CHANGES_LOST,
    DATA_CONFIRMED,
    data_elsewhere,
    data_hold,
    disks_change,
    is_held_for_revert,
    is_watched,
    may_have_run,
    may_run_elsewhere,
    unknown_node,
    unrecorded_data,
)
from shared.errors import StateConflict
from shared.journals.backups import BackupJournal, RestoreJournal
from shared.model import AttemptState, Condition, Operation, Power, Vm


def free_vm(transaction: Transaction, operation: Operation) -> Operation:
    """End an operation's claim on the VM that is its target."""
    vm = transaction.find(Vm, operation.target)
    claim = None if vm is None else vm.status.backup
    if vm is not None and claim is not None and claim.operation == operation.id:
        put_vm(transaction, _without_claim(vm))
    return operation


def without_dead_claim(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM without the claim of an operation that is gone.

    A restore of the control plane ends all operations; disks that one of them was still fetching
    are not whole, so that such a VM can only be deleted, or restored again.
    """
    claim = vm.status.backup
    if claim is None or transaction.find(Operation, claim.operation) is not None:
        return vm
    return _without_claim(vm)


def without_backup_claim(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM that leaves its disks on a lost node, without a backup's or export's claim."""
    claim = vm.status.backup
    holder = None if claim is None else transaction.find(Operation, claim.operation)
    is_backup = holder is not None and isinstance(holder.saga, BackupJournal)
    return _without_claim(vm) if is_backup or (claim is not None and claim.exports) else vm


def deletable(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM without a claim that must not keep its user from deleting it.

    A guest that runs from its backup may wait for a vault that never comes back, and a
    disk that changes its pool, or a revert, for such a node. Not so a volume that changes its pool:
    it would lose its newest files.
    """
    claim, is_own = vm.status.backup, vm.transit is None and vm.old_self is None
    # Not ``incomplete_disks``: a restore by release 0.7 has left the id of the ended operation.
    is_ended = (
        claim is not None and claim.restores and without_dead_claim(transaction, vm) is not vm
    )
    if is_ended and is_own and not may_have_run(vm):
        vm = _held_after_undelete(transaction, vm)
    vm = _without_claim(vm) if is_held_for_revert(vm) else without_dead_claim(transaction, vm)
    if (move := vm.disks.move) is not None and move.switching:
        disk = next(each for each in vm.spec.disks if each.name == move.disk)
        if disk.volume is not None:
            raise StateConflict(
                f"volume {disk.volume} of {vm.name!r} is switching to pool {move.pool!r}: wait "
                "until its node confirms the switch"
            )
        return _without_claim(vm)
    claim = vm.status.backup
    holder = None if claim is None else transaction.find(Operation, claim.operation)
    follows = holder is not None and isinstance(holder.saga, RestoreJournal)
    return _without_claim(vm) if claim is not None and follows and not claim.restores else vm


def _held_after_undelete(transaction: Transaction, vm: Vm) -> Vm:
    message = (
        "its disks may be incomplete, since the control plane was lost while they were created. "
        f"To start it all the same, an administrator must run novacron vm locate {vm.id} NODE"
    )
    hold = Condition(
        type=DATA_CONFIRMED,
        status=False,
        reason=CHANGES_LOST,
        message=message,
        since=transaction.now,
    )
    return replace(vm, status=with_condition(vm.status, hold))


def _without_claim(vm: Vm) -> Vm:
    return replace(vm, status=replace(vm.status, backup=None))


def backup_blocker(vm: Vm) -> str:
    """Return why a VM cannot be backed up, whatever is waited for; empty if it can."""
    if vm.deleting:
        return "it is being deleted"
    if is_watched(vm):
        return f"it is unmanaged: manage it first (novacron vm manage {vm.name})"
    if unknown := unrecorded_data(vm):
        return f"the backup would omit devices that NovaCron has no record of: {'; '.join(unknown)}"
    if not vm.spec.disks:
        return "it has no disks"
    if not may_have_run(vm):
        return "it has never run, so its disks have no data"
    if vm.status.unproven is not None:
        return unknown_node(vm)
    if vm.spec.power is Power.STOPPED and (why := data_elsewhere(vm)):
        # QEMU would open the recorded files.
        return data_hold(vm) or f"its latest data can be read only while it runs: {why}"
    return ""


def reason_to_wait(vm: Vm) -> str:
    """Return what a VM's backup has to wait for; empty if it can begin."""
    status = vm.status
    if status.backup is not None:
        return incomplete_disks(vm) or f"{status.backup.operation} is using the VM's disks"
    if status.migration is not None:
        return f"{status.migration.operation} is migrating the VM"
    has_ended = status.attempt is not None and status.attempt.state is AttemptState.ENDED
    if disks_change(vm) or (has_ended and vm.disks.pivot is not None):
        return "the VM's disks are being changed"
    if vm.live_change is not None and plug_tie(vm):
        return f"{vm.live_change.operation} is changing the VM's hardware"
    if status.node is None or may_run_elsewhere(vm):
        return "the VM's node is not determined yet"
    return ""
