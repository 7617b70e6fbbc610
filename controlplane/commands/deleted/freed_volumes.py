"""Frees the volumes of a VM that is deleted, or that no longer has them as disks."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from controlplane.commands.deleted.keeping import why_volumes_outdated
from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.derived.disk_merges import without_pivot
from shared.derived.unconfirmed_tops import added_tops
from shared.derived.vm_properties import change_of_file, reverts_disks
from shared.model import DiskSpec, Node, Vm
from shared.parts.attachments import DiskState, UnconfirmedTop
from shared.records.volumes import Volume


def free_volumes(transaction: Transaction, vm: Vm, retained: Collection[DiskSpec] = ()) -> None:
    """Detach all volumes of a VM except those in ``retained``; their files stay on its node.

    A volume that was never created for the VM, or whose attaching was refused, returns to its
    earlier state.
    """
    disks = vm.spec.disks
    had = dict(_volumes_in(disks, vm.disks))
    if vm.disks_before is not None:
        refused = reverts_disks(vm)
        for volume_id, files in _volumes_in(vm.disks_before.disks, vm.disks_before.state):
            had.setdefault(volume_id, () if refused else files)
        disks = (*vm.disks_before.disks, *disks)
    sizes_gib = {disk.volume: disk.size_gib for disk in disks}
    for disk in retained:
        had.pop(disk.volume or "", None)
    for volume_id, files in had.items():
        volume = transaction.find(Volume, volume_id)
        if volume is None or volume.vm != vm.id:
            continue  # The volume belongs to another VM meanwhile.
        # A restore may have grown the disk alone, without the record.
        freed = replace(
            volume, vm=None, disk="", size_gib=sizes_gib[volume_id], updated_at=transaction.now
        )
        if files:
            freed = replace(freed, unconfirmed_top=_unconfirmed(transaction, vm, files[-1]))
        if files and vm.status.node is not None:
            pivot = vm.disks.pivot if vm.disks.pivot and vm.disks.pivot.old in files else None
            freed = replace(freed, node=vm.status.node, files=files, pivot=pivot)
        freed = replace(freed, outdated=why_volumes_outdated(transaction, vm) if files else "")
        transaction.put(replace(freed, change=max(volume.change, vm.disks.change)))


def without_stranded_volumes(transaction: Transaction, vm: Vm, node: Node) -> Vm:
    """Finish detaching the local volumes of a VM that leaves its node, which is off.

    The next node's report would detach them too, but record their files as being there.
    """
    if (before := vm.disks_before) is None:
        return vm
    attached = {None, *(disk.volume for disk in vm.spec.disks)}
    staying = tuple(d for d in before.disks if d.volume in attached or d.pool in node.shared_pools)
    if staying == before.disks:
        return vm
    free_volumes(transaction, vm, retained=(*vm.spec.disks, *staying))
    names = {disk.name for disk in staying}
    if vm.disks.pivot is not None and vm.disks.pivot.disk not in names:
        vm = without_pivot(vm, is_made=False)  # The volume has it now.
        before = vm.disks_before or before
    # A refusal of the change must not attach them again.
    state = replace(before.state, files=tuple(f for f in before.state.files if f.disk in names))
    return replace(vm, disks_before=replace(before, disks=staying, state=state))


def _unconfirmed(transaction: Transaction, vm: Vm, top: str) -> UnconfirmedTop | None:
    """Return the mark for a top file that the VM's pending change adds.

    A change from a restored backup has a higher number than its files, and may have been made.
    """
    is_pending = top in added_tops(vm) and change_of_file(top) == vm.disks.change
    if not is_pending or not has_level(transaction, REVIEW_LEVEL):
        return None
    cluster = transaction.cluster()
    return UnconfirmedTop(file=top, epoch=1 if cluster is None else cluster.epoch)


def _volumes_in(
    disks: tuple[DiskSpec, ...], state: DiskState
) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Yield the attached volumes among some disks, each with its recorded files."""
    files_of_disk = {file.disk: file.files for file in state.files}
    return (
        (disk.volume, files_of_disk.get(disk.name, ())) for disk in disks if disk.volume is not None
    )
