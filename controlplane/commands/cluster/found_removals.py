"""Drops a restored VM's disks that were detached or removed since the backup, by its record copy.

Their files may be deleted by now, or on another node, and the VM's next start would fail. A change
of the disks that was open at the backup is dropped too, once it has ended. No file is discarded.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy, continues_backup
from controlplane.commands.deleted.freed_volumes import free_volumes
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.disks import without_disk
from controlplane.commands.vm.found_disks import Found
from shared.derived.vm_properties import disk_of_file, first_file, present_origins
from shared.model import DiskSpec, Vm
from shared.records.volumes import Volume


def unused_disks(vm: Vm, guest: Found) -> tuple[DiskSpec, ...]:
    """Return the disks of a record that its running guest is known not to use."""
    if not guest or not all(guest):
        return ()
    used = {disk_of_file(files[-1]) for files in guest}
    # An adopted disk's files have names of their own.
    disks = (disk for disk in vm.spec.disks if disk.volume or vm.adoption is None)
    return tuple(disk for disk in disks if disk_of_file(first_file(vm.id, disk)) not in used)


def without_removed_disks(
    transaction: Transaction, vm: Vm, copy: RecordCopy, guest: Found | None = None
) -> Vm:
    """Return a VM without the disks that its copy lacks, and its ``guest`` too, if that runs."""
    is_changing = vm.disks_before or vm.disks.lazy or vm.disks.move or vm.disks.pivot
    if is_changing or not continues_backup(transaction.cluster(), copy):
        return vm
    doubtful = vm.spec.disks if guest is None else unused_disks(vm, guest)
    return _without_uncopied(transaction, vm, copy, doubtful)


def with_ended_change(transaction: Transaction, vm: Vm, copy: RecordCopy) -> Vm:
    """Return a VM without the change that was open at the backup, and has ended by its copy.

    The change may have been refused, so the caller must also take the copy's files.
    """
    _free_volumes(transaction, vm, vm.spec.disks)
    sizes = {(disk.name, disk.volume): disk.size_gib for disk in copy.vm.spec.disks}
    disks = tuple(
        replace(disk, size_gib=sizes.get((disk.name, disk.volume), disk.size_gib))
        for disk in vm.spec.disks
    )
    vm = replace(vm, spec=replace(vm.spec, disks=disks), disks_before=None)
    vm = _without_uncopied(transaction, vm, copy, disks)  # A volume takes its pivot along.
    state = replace(vm.disks, move=None, pivot=None)
    return replace(vm, disks=state, origins=present_origins(vm))


def _without_uncopied(
    transaction: Transaction, vm: Vm, copy: RecordCopy, doubtful: tuple[DiskSpec, ...]
) -> Vm:
    copied = {disk.volume or disk.name for disk in copy.vm.spec.disks}
    in_snapshots = {chain.disk for snapshot in vm.disks.snapshots for chain in snapshot.files}
    for disk in doubtful:
        if (disk.volume or disk.name) not in copied and disk.name not in in_snapshots:
            left = without_disk(vm, disk.name)
            _free_volumes(transaction, vm, left.spec.disks)
            vm = replace(left, origins=present_origins(left))
    return vm


def _free_volumes(transaction: Transaction, vm: Vm, retained: tuple[DiskSpec, ...]) -> None:
    earlier = () if vm.disks_before is None else vm.disks_before.disks
    volumes = [transaction.find(Volume, disk.volume or "") for disk in (*vm.spec.disks, *earlier)]
    free_volumes(transaction, vm, retained)
    # The copy of a VM that has got one since must still count as newer.
    for known in filter(None, volumes):
        if (freed := transaction.resource(Volume, known.id)) != known:
            transaction.put(replace(freed, updated_at=known.updated_at))
