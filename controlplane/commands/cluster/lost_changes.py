"""Holds a stopped VM whose restored record could not take over what its record copy shows.

Its next start would use earlier disks and TPM state, or lack a volume or a NIC. ``vm locate`` ends
the hold. A running guest is never held, so that HA can restart it.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from controlplane.commands.cluster.found_nics import has_later_nics
from controlplane.commands.cluster.found_volumes import is_newer_volume
from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.transaction import Transaction
from shared.derived.vm_properties import (
    CHANGES_LOST,
    DATA_CONFIRMED,
    condition,
    files_of,
    is_container_root,
    ports_of,
)
from shared.model import Condition, Vm
from shared.parts.attachments import bare_address


def with_hold_for_lost_changes(
    transaction: Transaction, vm: Vm, copy: RecordCopy, rewound: int
) -> Vm:
    """Return a VM that has taken what it can from its copy; ``rewound`` is the backup's number."""
    if vm.deleting or copy.vm.deleting or vm.adoption is not None:
        return vm
    lost = [*_lost_volumes(transaction, vm, copy), *_lost_nics(transaction, vm, copy)]
    disks = _rewound_disks(vm, copy.vm) if copy.vm.disks.rewound > rewound else ""
    if disks:
        lost.insert(0, f"a revert, restore or start from a standby copy of its disk {disks}")
    if not lost:
        # After an earlier restore, the copy itself lacks these changes.
        hold = _hold_of(copy.vm)
        return vm if hold is None else replace(vm, status=with_condition(vm.status, hold))
    caution = ", but nothing that its guest has run on since" if disks else ""
    message = (
        f"the restored cluster backup lacks {', and '.join(lost)}. An administrator must run "
        f"novacron vm locate {vm.id} NODE; then repeat these changes before a start{caution} "
        "(docs/disaster-recovery.md#changes-that-were-lost)"
    )
    hold = Condition(
        type=DATA_CONFIRMED,
        status=False,
        reason=CHANGES_LOST,
        message=message,
        since=transaction.now,
    )
    return replace(vm, status=with_condition(vm.status, hold))


def without_hold_for_lost_changes(vm: Vm) -> Vm:
    """Return a VM whose guest was found running, and shows its disks itself."""
    if _hold_of(vm) is None:
        return vm
    return replace(vm, status=without_condition(vm.status, DATA_CONFIRMED))


def _hold_of(vm: Vm) -> Condition | None:
    hold = condition(vm, DATA_CONFIRMED)
    return hold if hold is not None and hold.reason == CHANGES_LOST else None


def _rewound_disks(vm: Vm, newer: Vm) -> str:
    """Name the disks whose top file the copy lacks; a container's image has its own hold."""
    chains = {chain.disk: chain.files for chain in files_of(newer.id, newer.spec, newer.disks)}
    return ", ".join(
        repr(own.disk)
        for own in files_of(vm.id, vm.spec, vm.disks)
        if own.files[-1] not in chains.get(own.disk, own.files)
        and not is_container_root(vm.spec, own.disk)
    )


def _lost_volumes(transaction: Transaction, vm: Vm, copy: RecordCopy) -> Iterator[str]:
    added = {disk.volume for disk in copy.vm.spec.disks} - {disk.volume for disk in vm.spec.disks}
    for volume in copy.volumes:
        if volume.id in added and is_newer_volume(transaction, volume):
            yield f"its volume {volume.name!r} in pool {volume.pool!r}"


def _lost_nics(transaction: Transaction, vm: Vm, copy: RecordCopy) -> Iterator[str]:
    newer = copy.vm
    known = {*(port.mac for port in ports_of(vm.id, vm.spec, vm.ports)), *newer.leaving_nics}
    for port in newer.ports if has_later_nics(transaction, vm, copy) else ():
        if port.mac not in known:
            address = f" with {bare_address(port.address)}" if port.address else ""
            yield f"its NIC {port.mac}{address} in network {port.network!r}"
