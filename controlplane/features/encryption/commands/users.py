"""Finds all that depends on a key."""

from __future__ import annotations

from collections.abc import Iterator

from controlplane.commands.record_view import RecordView
from controlplane.commands.restored import must_tell
from shared.derived.key_uses import KEY_USERS, keys_of
from shared.model import Record, Vm
from shared.records.deleted import Deleted
from shared.records.encryption.tenant_keys import TenantKey
from shared.records.standbys import StandbySeries
from shared.records.volumes import Volume


def users_of(records: RecordView, key: TenantKey) -> Iterator[str]:
    """Yield in words all that has, or may get back, a file with a key."""
    for kind in KEY_USERS:
        for record in records.all_of(kind):
            is_purged = isinstance(record, Deleted) and record.purge is not None
            if not is_purged and key.id in keys_of(record):
                yield _in_words(records, record)


def why_uses_unknown(records: RecordView) -> str:
    """Return why disks without a record may exist; empty if none can."""
    cluster = records.cluster()
    if any(must_tell(cluster, node) for node in records.nodes()):
        return "not all nodes have reported their VMs since the control plane was restored"
    if next(records.unrecorded.vms(), None) is not None:
        return "nodes have VMs that the restored control plane has no record of"
    return ""


def _in_words(records: RecordView, record: Record) -> str:
    if isinstance(record, StandbySeries):
        vm = records.find(Vm, record.vm)
        return f"the standby copies of {record.vm if vm is None else vm.name}"
    if isinstance(record, Deleted):
        return f"the deleted {'VM' if record.vm else 'volume'} {record.name}"
    if isinstance(record, Vm | Volume):
        return f"{'VM' if isinstance(record, Vm) else 'volume'} {record.name}"
    return f"the restore {record.id}"
