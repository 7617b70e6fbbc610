"""Gives new disks their tenant's key, records what headers say, and schedules a key's end."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta
from typing import Protocol, TypeVar

from msgspec.structs import replace

from controlplane.commands.conditions import with_condition, without_condition
from controlplane.commands.record_view import RecordView
from controlplane.commands.transaction import Author, Transaction
from shared.derived.key_uses import present_key, why_unavailable
from shared.derived.vm_properties import condition, disks_change
from shared.errors import StateConflict
from shared.model import Condition, DiskSpec, Record, Vm
from shared.parts.attachments import DiskState
from shared.parts.encryption.disk_keys import ENCRYPTED, DiskKey
from shared.records.cluster import Cluster
from shared.records.encryption.tenant_keys import Destruction, TenantKey
from shared.records.volumes import Volume

R = TypeVar("R", bound=Record)

DESTRUCTION_DELAY = timedelta(days=7)


class FindsRecords(Protocol):
    def find(self, kind: type[R], record_id: str) -> R | None: ...


def tenant_key(records: RecordView, tenant: str) -> TenantKey | None:
    return present_key(records.all_of(TenantKey), tenant)


def key_for_new_disk(transaction: Transaction, tenant: str) -> str:
    """Return the id of a tenant's key; empty if it has none. Raises StateConflict."""
    key = tenant_key(transaction, tenant)
    if key is None:
        return ""
    if key.destruction is not None:
        raise StateConflict(
            "the tenant's key is scheduled for destruction, so no disk can be created: cancel "
            "that first (novacron tenant key restore)"
        )
    if why := backup_hold(transaction, tenant):
        raise StateConflict(why)
    return key.id


def last_key_number(records: RecordView) -> int:
    """Return the highest number of a key. A backup that begins afterwards has all up to it."""
    return max((key.last_number for key in records.all_of(TenantKey)), default=0)


def next_key_number(records: RecordView) -> int:
    """The newest key's record may be unreadable, although a backup has it."""
    cluster = records.cluster()
    return max(last_key_number(records), cluster.backed_up_keys if cluster else 0) + 1


def is_in_backup(cluster: Cluster | None, key_number: int) -> bool:
    return cluster is not None and key_number <= cluster.backed_up_keys


def backup_hold(records: RecordView, tenant: str) -> str:
    """Return why a tenant's new disks wait for a backup of their key; empty if they do not."""
    key = tenant_key(records, tenant)
    if key is None or key.without_backup or is_in_backup(records.cluster(), key.number):
        return ""
    return (
        "no backup of the control plane has the tenant's key yet, and a disk would be lost with "
        "the key: wait for the next one, or have an administrator run novacron cluster backup FILE"
    )


def new_disk_state(transaction: Transaction, tenant: str, disks: Iterable[DiskSpec]) -> DiskState:
    """Return the state of a new VM's disks. Raises StateConflict."""
    names = [disk.name for disk in disks]
    key = key_for_new_disk(transaction, tenant) if names else ""
    return DiskState(keys=tuple(DiskKey(name, key) for name in names if key))


def key_hold(records: FindsRecords, vm: Vm) -> str:
    """Return why the keys of a VM's disks keep it from starting or moving; empty if they do not."""
    reasons = (
        why_unavailable(disk.key, records.find(TenantKey, disk.key)) for disk in vm.disks.keys
    )
    return next(filter(None, reasons), "")


def is_confirmed(cluster: Cluster | None, key: TenantKey) -> bool:
    """Return whether a person has asked for a key's destruction since the last restore."""
    return key.destruction is not None and key.destruction.epoch == (
        cluster.epoch if cluster else 1
    )


def schedule_destruction(transaction: Transaction, key: TenantKey, by: Author) -> None:
    """Have a key destroyed after the delay, unless that is scheduled and confirmed already."""
    cluster, at = transaction.cluster(), transaction.now + DESTRUCTION_DELAY
    if key.destroyed_at is None and not is_confirmed(cluster, key):
        destruction = Destruction(at=at, epoch=cluster.epoch if cluster else 1, by=by.principal)
        transaction.put(replace(key, destruction=destruction))
        transaction.audit("tenant.destroy_key", key.tenant, by, key.tenant)
        kind = "tenant.key_destruction_scheduled"
        transaction.event(kind, key.tenant, by, tenant=key.tenant, key=key.id, at=at.isoformat())


def with_seen_keys(transaction: Transaction, vm: Vm, seen: tuple[DiskKey, ...] | None) -> Vm:
    """Return a VM with what its node has read in its disks' headers.

    A record from a restored backup learns that a disk was encrypted since. Never the reverse: a
    file in clear must not switch a disk's encryption off.
    """
    if seen is None or disks_change(vm):
        return vm
    found, state, faults = {entry.disk: entry.key for entry in seen}, vm.disks, []
    for disk in (disk for disk in vm.spec.disks if disk.name in found):
        key = transaction.find(TenantKey, found[disk.name])
        if key and key.tenant == vm.tenant and not (state.key_of(disk.name) or state.move):
            state = state.with_key(disk.name, key.id)
        if found[disk.name] != state.key_of(disk.name) and state.move is None:
            how = f"is encrypted with {found[disk.name]}" if found[disk.name] else "is in clear"
            faults.append(f"a file of disk {disk.name!r} {how}, unlike its record")
        if (volume := transaction.find(Volume, disk.volume or "")) is not None:
            read = replace(volume, key=state.key_of(disk.name), is_encrypted=bool(found[disk.name]))
            if read != volume:
                transaction.put(read)
    encrypted = tuple(disk.name for disk in vm.spec.disks if found.get(disk.name))
    status, known = replace(vm.status, encrypted_disks=encrypted), condition(vm, ENCRYPTED)
    if not faults:
        status = without_condition(status, ENCRYPTED)
    elif known is None or known.message != "; ".join(faults):
        differs = Condition(
            type=ENCRYPTED,
            status=False,
            reason="header_differs",
            message="; ".join(faults),
            since=transaction.now,
        )
        status = with_condition(status, differs)
    return replace(vm, disks=state, status=status)
