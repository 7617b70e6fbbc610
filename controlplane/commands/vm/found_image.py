"""Keeps a container VM from starting if its node has another root disk than its record.

After a restore, that disk may have a later image, which must never run with the backup's settings
(docs/decisions/0080-containers.md). ``commands/cluster/found_settings.py`` finds the right ones.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.conditions import with_condition
from controlplane.commands.transaction import Transaction
from shared.derived.vm_properties import SETTINGS_KNOWN, files_of
from shared.model import Condition, Vm


def root_files(vm: Vm) -> tuple[str, ...]:
    return files_of(vm.id, vm.spec, vm.disks)[0].files


def has_other_image(recorded: Vm, found: Vm) -> bool:
    """Return whether a container VM's root disk was replaced, rather than extended or merged."""
    return recorded.spec.container is not None and root_files(found)[0] not in root_files(recorded)


def with_replaced_root(vm: Vm) -> Vm:
    """Return a VM whose snapshots and standby copies are known to have an earlier image."""
    root, lowest = vm.spec.disks[0], root_files(vm)[0]
    snapshots = (
        replace(
            snapshot,
            files=tuple(c for c in snapshot.files if c.disk != root.name or c.files[0] == lowest),
        )
        for snapshot in vm.disks.snapshots
    )
    state = replace(
        vm.disks,
        snapshots=tuple(snapshot for snapshot in snapshots if snapshot.files),
        rewound=vm.disks.change,
        misleading=None,
    )
    return replace(vm, disks=state)


def with_unknown_settings(
    transaction: Transaction, vm: Vm, why: str = "its settings are still the backup's"
) -> Vm:
    """Return a VM that starts only with a next image, which its user has to name."""
    message = (
        f"it may have another image than in the restored backup, and {why}: check its mounts and "
        f"other settings, and set them with the image (novacron vm set {vm.name} --image IMAGE)"
    )
    unknown = Condition(
        type=SETTINGS_KNOWN,
        status=False,
        reason="settings_unknown",
        message=message,
        since=transaction.now,
    )
    # Without a source, every image counts as another one.
    disks = (replace(vm.spec.disks[0], source=None), *vm.spec.disks[1:])
    return replace(
        vm, spec=replace(vm.spec, disks=disks), status=with_condition(vm.status, unknown)
    )
