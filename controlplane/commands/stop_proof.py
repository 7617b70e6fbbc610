"""Keeps in VMs' records whether they are proven stopped: by what end of an attempt, and how long.

``shared/derived/unpinned_vms.py`` says what follows from it.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.commands.object_names import Records
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from shared.derived.disk_merges import has_mergeable_files
from shared.derived.vm_properties import disks_change, may_run_elsewhere
from shared.errors import DiskLocked, MemoryUnloadable, SwitchUnavailable
from shared.messages.protocol import VmReport
from shared.model import Attempt, AttemptState, Node, ObservedPower, Vm, VmStatus
from shared.parts.failed_starts import FailedStarts

# libvirt gives a start up that has waited for another one for half a minute.
LATE_START_MAX = timedelta(minutes=5)
# Of what libvirt says about a failed start. It stays in the record for a while.
DETAIL_CHARS_MAX = 300

# The QEMU of a guest that crashed may still be there, if libvirtd was away in that moment.
_HAS_ENDED = frozenset({ObservedPower.STOPPED, ObservedPower.SHUT_OFF})


def why_not_ended(records: Records, vm: Vm | None, now: datetime) -> str:
    """Return why a VM's guest may still run or start late; empty if it is proven stopped."""
    if vm is None:
        return ""
    attempt, status = vm.status.attempt, vm.status
    if status.unproven is not None or status.migration is not None or may_run_elsewhere(vm):
        return "it may be running on another node"
    if attempt is None:
        return ""
    if attempt.state is not AttemptState.ENDED:
        return "its node has not confirmed that the guest has stopped"
    node = records.find(Node, attempt.node)
    if node is None or node.boot_id != attempt.boot_id or (attempt.alone and attempt.ran):
        return ""
    if node.unreachable_since is None and now - attempt.permitted_at >= LATE_START_MAX:
        return ""
    return "its node may still retry a failed start"


def while_idle(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM that is no longer proven stopped once its node may have got work for it.

    Every change of a VM comes here, so that no kind of work can be forgotten.
    """
    if not vm.status.rests_on:
        return vm
    before = transaction.find(Vm, vm.id)
    has_disk_job = disks_change(vm) or has_mergeable_files(vm.disks)
    if has_level(transaction, HARDWARE_LEVEL) and not has_disk_job:
        if before is None or _where(before) != _where(vm):
            return vm  # This change itself proves it.
        if before.status.rests_on == vm.status.rests_on and _activity_of(before) == _activity_of(
            vm
        ):
            return vm
    return replace(vm, status=replace(vm.status, rests_on=""))


def starts_alone(transaction: Transaction, vm: Vm, node: Node) -> bool:
    """Return whether no earlier start of a VM on a node can still be carried out beside the next.

    A later one may run and end while libvirt still holds an earlier one up.
    """
    before = vm.status.attempt
    if not has_level(transaction, HARDWARE_LEVEL):
        return False
    if before is not None and (before.node, before.boot_id) == (node.id, node.boot_id):
        return before.alone and before.ran
    return all(each.node != node.id for each in vm.status.failed_on)


def at_end(
    transaction: Transaction, before: VmStatus, after: VmStatus, power: ObservedPower
) -> VmStatus:
    """Return a status with what the end of its attempt proves."""
    attempt = after.attempt
    if attempt is None or not has_level(transaction, HARDWARE_LEVEL):
        return after
    ran = before.attempt is not None and before.attempt.state is AttemptState.RUNNING
    lasted = transaction.now - attempt.permitted_at
    is_proven = ran and power in _HAS_ENDED and (attempt.alone or lasted >= LATE_START_MAX)
    return replace(
        after,
        attempt=replace(attempt, ran=ran, ended_at=transaction.now),
        rests_on=attempt.node if is_proven else "",
    )


def with_failed_start(transaction: Transaction, status: VmStatus, report: VmReport) -> VmStatus:
    """Count a start that libvirt has refused, for its node.

    A locked disk is no fault of a node, and its inventory says for how long its switch is down.
    """
    attempt, fault = status.attempt, report.fault
    refused = report.power is ObservedPower.FAILED and fault is not None
    if attempt is None or fault is None or not refused:
        return status
    other_causes = (DiskLocked.code, SwitchUnavailable.code, MemoryUnloadable.code)
    if fault.code in other_causes or not has_level(transaction, HARDWARE_LEVEL):
        return status
    earlier = next((each for each in status.failed_on if each.node == attempt.node), None)
    failed = FailedStarts(
        node=attempt.node,
        node_name=transaction.node(attempt.node).name,
        count=1 if earlier is None else earlier.count + 1,
        at=transaction.now,
        detail=fault.detail[:DETAIL_CHARS_MAX],
    )
    others = tuple(each for each in status.failed_on if each.node != attempt.node)
    return replace(status, failed_on=(*others, failed))


def _where(vm: Vm) -> tuple[str | None, Attempt | None]:
    return vm.status.node, vm.status.attempt


def _activity_of(vm: Vm) -> tuple[object, ...]:
    """Return what changes whenever a node may start a VM, or work on its disks."""
    claims = (vm.status.migration, vm.status.backup, vm.status.unproven)
    return claims, vm.disks, vm.disks_before, vm.spec.disks, vm.adoption, vm.deleting
