"""Derives from records which tenant keys they use, and on which nodes."""

from __future__ import annotations

from collections.abc import Iterable

from shared.derived.vm_properties import condition
from shared.journals.backups import RestoreJournal
from shared.model import Operation, Record, Vm
from shared.parts.encryption.disk_keys import ENCRYPTED
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import ServerState, TenantKey
from shared.records.standbys import StandbySeries
from shared.records.volumes import Volume

# The kinds of records that name keys. A restore's keys are also those of its VM or volume.
KEY_USERS: tuple[type[Record], ...] = (Vm, Volume, StandbySeries, Deleted, Operation)


def keys_of(record: Record | None) -> set[str]:
    """Return the keys with which a record's files are, may be or are about to be encrypted."""
    keys: set[str] = set()
    if isinstance(record, Vm):
        before = record.disks_before
        for state in (record.disks, *(() if before is None else (before.state, before.refused))):
            if state is not None:
                keys.update(entry.key for entry in state.keys)
                keys.add("" if state.move is None else state.move.key)
    elif isinstance(record, Volume):
        keys = {record.key}
    elif isinstance(record, StandbySeries):
        keys = {disk.key for copy in record.copies for disk in copy.disks}
        keys.update(disk.key for disk in record.disks)
    elif isinstance(record, Deleted):
        keys = keys_of(record.vm or record.volume)
    elif isinstance(record, Operation) and isinstance(record.saga, RestoreJournal):
        keys = {disk.key for disk in record.saga.disks}
    return keys - {""}


def keys_by_node(record: Record | None) -> list[tuple[str, str]]:
    """Return (node, key) for each key that a node needs because of a record.

    Deleting a file takes no key, so neither a deleted VM nor a leftover gives a node one.
    """
    if isinstance(record, Deleted) or not (keys := keys_of(record)):
        return []
    nodes: Iterable[str | None] = ()
    if isinstance(record, Vm):
        claim = record.status.migration
        nodes = {record.status.node, *(() if claim is None else (claim.source, claim.destination))}
    elif isinstance(record, Volume):
        nodes = () if record.vm else (record.node,)
    elif isinstance(record, StandbySeries):
        nodes = (record.node,)
    elif isinstance(record, Operation) and isinstance(record.saga, RestoreJournal):
        nodes = (record.saga.node,)
    return [(node, key) for node in nodes if node for key in keys]


def present_key(keys: Iterable[TenantKey], tenant: str) -> TenantKey | None:
    """Return the key for a tenant's new disks.

    It has several only if one was created after a restore, before a node had offered the other.
    """
    own = (key for key in keys if key.tenant == tenant and key.destroyed_at is None)
    return min(own, key=lambda key: (key.destruction is not None, key.id), default=None)


def why_unavailable(key_id: str, key: TenantKey | None) -> str:
    """Return why no guest may start with a key; empty if one may."""
    if key is None or key.destroyed_at is not None:
        fate = "the control plane does not have" if key is None else "was destroyed"
        return f"its disks are encrypted with {key_id}, which {fate} (docs/encryption.md)"
    if key.status.state is ServerState.REFUSED:
        return f"the key server refuses the key of its disks: {key.status.reason}"
    if not key.status.is_cached:
        return f"the key server for its disks is unreachable: {key.status.reason}"
    return ""


def clear_disks(vm: Vm) -> list[str]:
    """Return the names of a VM's disks that are in clear, by its record or by their headers."""
    encrypted = {entry.disk for entry in vm.disks.keys}
    if condition(vm, ENCRYPTED) is not None:
        encrypted = set(vm.status.encrypted_disks)
    return [disk.name for disk in vm.spec.disks if disk.name not in encrypted]
