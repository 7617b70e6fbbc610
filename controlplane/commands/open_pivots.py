"""Grants pivots for merges under running guests, and records their results (decision 86)."""

from __future__ import annotations

from collections.abc import Container

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.derived.disk_merges import after_pivot, files_after_pivot
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import attempt_generation, disks_change, next_file
from shared.messages.protocol import VmReport
from shared.model import Vm
from shared.parts.disk_moves import DiskPivot
from shared.records.volumes import Volume


def with_granted_pivot(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Return a VM with the pivot that its node asks for, unless anything else uses its disks."""
    request, state = report.pivot_request, vm.disks
    if request is None or request.change != state.change or state.pivot is not None:
        return vm
    runs = report.power in RUNNING_POWERS and report.generation == attempt_generation(vm)
    is_held = vm.status.backup or vm.status.migration or state.move or state.lazy or vm.deleting
    disk = next((disk for disk in vm.spec.disks if disk.name == request.disk), None)
    chain = next((chain for chain in state.files if chain.disk == request.disk), None)
    if not runs or is_held or disks_change(vm) or disk is None or chain is None:
        return vm
    if not has_level(transaction, REVIEW_LEVEL):
        return vm
    pivot = DiskPivot(
        disk=disk.name,
        pool=disk.pool,
        old=chain.files[-1],
        new=next_file(vm.id, disk, state.change + 1),
        change=state.change + 1,
        is_overlay=request.is_overlay,
    )
    return replace(vm, disks=replace(state, change=pivot.change, pivot=pivot))


def with_pivot_result(vm: Vm, report: VmReport) -> Vm:
    """Return a VM without its pivot, once its node has made it or given it up."""
    pivot, result = vm.disks.pivot, report.pivot_result
    if pivot is None or result is None or result.change != pivot.change:
        return vm
    return without_pivot(vm, is_made=result.is_made)


def with_found_pivot(vm: Vm, used: Container[str]) -> Vm:
    """Return a restored VM with its pivot made, if a later chain or record has ``used`` its file.

    A snapshot that was requested during the pivot still names the old file.
    """
    pivot = vm.disks.pivot
    return without_pivot(vm, is_made=True) if pivot is not None and pivot.new in used else vm


def without_pivot(vm: Vm, *, is_made: bool) -> Vm:
    """Return a VM with the files that its open pivot has left."""
    if (before := vm.disks_before) is not None:
        refused = before.refused and after_pivot(before.refused, is_made=is_made)
        before = replace(before, state=after_pivot(before.state, is_made=is_made), refused=refused)
    return replace(vm, disks=after_pivot(vm.disks, is_made=is_made), disks_before=before)


class NoteVolumePivot(Struct, frozen=True, kw_only=True):
    """Records what a node has found of the pivot that a detached volume took along."""

    volume_id: str
    pivot: DiskPivot
    is_made: bool

    def decide(self, transaction: Transaction) -> None:
        volume = transaction.find(Volume, self.volume_id)
        if volume is not None and volume.vm is None and volume.pivot == self.pivot:
            files = files_after_pivot(volume.files, self.pivot, is_made=self.is_made)
            transaction.put(replace(volume, files=files, pivot=None))
