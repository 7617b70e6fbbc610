"""Gives a restored container VM the settings of the image on its node, from its record copy.

A copy proves them if it names the root disk's file: each update creates one with a new number.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.operations import delete_unused_seeds
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.found_disks import (
    has_other_image,
    root_files,
    with_replaced_root,
    with_unknown_settings,
)
from shared.derived.vm_properties import disk_of_file, files_of, settings_hold
from shared.model import Power, Vm
from shared.records.images import Image


def with_settings_of_guest(
    transaction: Transaction, recorded: Vm, found: Vm, copy: RecordCopy | None, by: Author
) -> Vm:
    """Return the VM ``found``, which has its running guest's files, with that guest's settings."""
    if not has_other_image(recorded, found):
        return found
    found = with_replaced_root(found)
    if copy is None or has_other_image(copy.vm, found):
        return with_unknown_settings(transaction, found)
    return _with_settings(transaction, found, copy, by)


def with_copied_image(
    transaction: Transaction, vm: Vm, copy: RecordCopy, node_name: str, by: Author
) -> Vm:
    """Return a stopped VM with the root disk and the settings that it has got since the backup.

    Its node reports its files only at the next start, and that start ends if they are others.
    """
    newer = copy.vm
    if not has_other_image(vm, newer) or newer.disks.rewound <= vm.disks.rewound:
        return vm
    root, *others = files_of(vm.id, vm.spec, vm.disks)
    lowest = root_files(newer)[0]
    is_there = copy.node == node_name and newer.spec.disks[0].pool == vm.spec.disks[0].pool
    is_settled = vm.disks_before is None and newer.disks_before is None
    if not (is_there and is_settled and disk_of_file(lowest) == disk_of_file(root.files[-1])):
        return vm
    # The node reports the overlays of newer snapshots, together with those of the other disks.
    files = (replace(root, files=(lowest,)), *others)
    vm = with_replaced_root(replace(vm, disks=replace(vm.disks, files=files)))
    if newer.spec.disks[0].source is None and newer.spec.power is Power.STOPPED:
        # A restore in place may have left it stopped, because its settings differ.
        vm = replace(vm, spec=replace(vm.spec, power=Power.STOPPED))
    return _with_settings(transaction, vm, copy, by)


def _with_settings(transaction: Transaction, vm: Vm, copy: RecordCopy, by: Author) -> Vm:
    newer, root = copy.vm, vm.spec.disks[0]
    coming = newer.next_image
    if coming is not None and transaction.find(Image, coming.id) is None:
        coming = None
    origins = tuple(origin for origin in newer.origins if origin.disk == root.name)
    has_record = any(transaction.find(Image, origin.image) for origin in origins)
    root = replace(root, source=newer.spec.disks[0].source if has_record else None)
    changed = replace(
        vm,
        spec=replace(vm.spec, disks=(root, *vm.spec.disks[1:]), container=newer.spec.container),
        seed=newer.seed,
        next_image=coming,
        origins=(*origins, *(origin for origin in vm.origins if origin.disk != root.name)),
    )
    for seed in copy.seeds:
        if seed.id in (newer.seed, coming and coming.seed):
            transaction.put(seed)
    delete_unused_seeds(transaction, vm, changed)
    transaction.event("vm.changed", vm.id, by, tenant=vm.tenant, changed=["spec.container"])
    if settings_hold(newer):
        return with_unknown_settings(transaction, changed)
    mounts = () if newer.spec.container is None else newer.spec.container.mounts
    present = {(disk.name, disk.volume) for disk in vm.spec.disks}
    missing = {disk.name for disk in newer.spec.disks if (disk.name, disk.volume) not in present}
    if lost := [mount.disk for mount in mounts if mount.disk in missing]:
        why = f"its record lacks the mounted disk {lost[0]!r}"
        return with_unknown_settings(transaction, changed, why)
    return changed
