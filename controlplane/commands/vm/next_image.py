"""Gives a container VM its next image when it starts.

Its root disk holds no data, so a start replaces it, as one numbered change of disks that is never
rolled back (docs/decisions/0080-containers.md). Every start makes a missing root disk again.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.conditions import without_condition
from controlplane.commands.operations import delete_unused_seeds
from controlplane.commands.resources.disk_keys import key_for_new_disk
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.disks import check_changeable, discard_unused_files
from shared.derived.key_uses import why_unavailable
from shared.derived.vm_properties import SETTINGS_KNOWN, next_file, with_next_settings
from shared.errors import StateConflict
from shared.model import DisksBefore, Vm
from shared.parts.attachments import DiskFiles, DiskOrigin
from shared.parts.spec_parts import DiskSource
from shared.records.encryption.tenant_keys import TenantKey


def with_next_image(transaction: Transaction, vm: Vm, by: Author) -> Vm:
    """Return a VM that is about to start, with the root disk of its next image.

    A start never waits for that: while its disks are busy, or no disk can be created with its
    tenant's key, the VM keeps the old image and settings.
    """
    image = vm.next_image
    if image is None or vm.disks.move is not None or vm.disks.lazy:
        return vm
    old, number = vm.spec.disks[0], vm.disks.change + 1
    try:
        check_changeable(transaction, vm)
        key = vm.disks.key_of(old.name) or key_for_new_disk(transaction, vm.tenant)
    except StateConflict:
        return vm
    if key and why_unavailable(key, transaction.find(TenantKey, key)):
        return vm
    source = replace(old.source or DiskSource(image=""), image=image.name)
    disks = (replace(old, source=source), *vm.spec.disks[1:])
    snapshots = (
        replace(snapshot, files=tuple(chain for chain in snapshot.files if chain.disk != old.name))
        for snapshot in vm.disks.snapshots
    )
    root = DiskFiles(disk=old.name, files=(next_file(vm.id, old, number),))
    state = replace(
        vm.disks,
        change=number,
        files=(root, *(chain for chain in vm.disks.files if chain.disk != old.name)),
        snapshots=tuple(snapshot for snapshot in snapshots if snapshot.files),
        # The next backup reads the root disk whole, and goes on with the others.
        rewound=number,
        misleading=vm.disks.rewound if vm.disks.misleading is None else vm.disks.misleading,
    )
    state = discard_unused_files(vm, state.with_key(old.name, key))
    origin = DiskOrigin(disk=old.name, image=image.id, copied=source.copy)
    transaction.event("vm.image_changed", vm.id, by, tenant=vm.tenant, detail=image.name)
    delete_unused_seeds(transaction, vm, with_next_settings(vm))
    return replace(
        vm,
        seed=image.seed,
        spec=replace(vm.spec, disks=disks, container=image.container),
        origins=(origin, *(other for other in vm.origins if other.disk != old.name)),
        disks=state,
        disks_before=DisksBefore(disks=disks, state=state, cdroms=vm.spec.cdroms),
        next_image=None,
        status=without_condition(vm.status, SETTINGS_KNOWN),
    )
