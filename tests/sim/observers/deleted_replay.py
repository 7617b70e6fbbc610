"""Follows deleted VMs and volumes: which are kept, which have returned, and which are purged."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from shared.derived.snapshot_memory import memory_files
from shared.derived.vm_properties import all_files, own_files
from shared.model import Record, Vm
from shared.records.cloud_init import SealedSeed
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted
from shared.records.history_entries import AuditRecord
from shared.records.imports import ImportSource
from shared.records.tpm import TpmState
from shared.records.volumes import Volume
from tests.sim.observers.events import Committed

_DELETES = ("vm.delete", "volume.delete")


class DeletedReplay:
    """``records`` and ``secrets`` are as etcd has them; the other facts outlive a restore."""

    def __init__(self) -> None:
        self.records: dict[str, Deleted] = {}
        # The ids of cloud-init data, and of the VMs that have a TPM state.
        self.secrets: set[str] = set()
        self._logins: set[str] = set()  # Those of import sources are stored like cloud-init data.
        self.keep_s = self.epoch = 0
        # When each was deleted last, by the true clock.
        self.since_s: dict[str, float] = {}
        # Those that have returned and were not deleted again; those whose purge was committed.
        self.undeleted: set[str] = set()
        self.purged: set[str] = set()

    def returning(self, commit: Committed) -> Iterator[Vm | Volume]:
        """Yield the records that a commit writes in place of those of deleted VMs and volumes."""
        gone = {key for kind, key, record in commit.records if kind is Deleted and record is None}
        for _, key, record in commit.records if gone else ():
            if key in gone and isinstance(record, Vm | Volume) and not _awaits_cleanups(record):
                yield record

    def kept(self) -> Iterator[Deleted]:
        """Yield those whose files must stay, without records that only a restore has revived."""
        overtaken = self.purged | self.undeleted
        return (deleted for deleted in self.records.values() if deleted.id not in overtaken)

    def take(self, commit: Committed, *, restoring: bool) -> None:
        for item in self.returning(commit):
            self.undeleted.add(item.id)
            self.purged.discard(item.id)
        for entry in () if restoring else commit.history:
            if isinstance(entry, AuditRecord) and entry.action in _DELETES and not entry.refused:
                self.undeleted.discard(entry.object)
        for kind, key, record in commit.records:
            self._record(kind, key, record)
            if isinstance(record, Deleted):
                known, self.records[key] = self.records.get(key), record
                is_new = known is None or known.deletion.number != record.deletion.number
                # Without an epoch, it is a deletion from before a restore.
                if not restoring and is_new and record.epoch:
                    self.since_s[key] = commit.time_s
                    self.purged.discard(key)
                self.since_s.setdefault(key, commit.time_s)  # It had not ended before the restore.
                if record.purge is not None:
                    self.purged.add(key)

    def lose(self) -> None:
        self.records.clear()
        self.secrets.clear()

    def _record(self, kind: type[Record], key: str, record: Record | None) -> None:
        if isinstance(record, Cluster):
            self.keep_s, self.epoch = record.deleted_vms.keep_s, record.epoch
        elif kind is Deleted and record is None:
            self.records.pop(key, None)
        elif isinstance(record, ImportSource):
            self._logins.add(record.login)
            self.secrets.discard(record.login)
        elif kind in (SealedSeed, TpmState) and key not in self._logins:
            (self.secrets.discard if record is None else self.secrets.add)(key)


def _awaits_cleanups(item: Vm | Volume) -> bool:
    return isinstance(item, Vm) and item.deletion is not None and item.deletion.is_recorded


def item_of(deleted: Deleted) -> Vm | Volume:
    item = deleted.vm or deleted.volume
    assert item is not None, "it is a VM or a volume"
    return item


def data_files(item: Vm | Volume) -> set[str]:
    """Return the files with its data, whether or not its node makes a pending change of disks."""
    if isinstance(item, Volume):
        return set(item.files)
    own = tuple(disk for disk in item.spec.disks if disk.volume is None)
    names = {f.name for f in all_files(item.id, replace(item.spec, disks=own), item.disks)}
    if (before := item.disks_before) is not None:
        spec = replace(item.spec, disks=before.disks)
        names &= {file.name for file in all_files(item.id, spec, before.state)}
    return names


def possible_files(item: Vm | Volume) -> set[str]:
    """Return the files that it may have, including those of a pending change of disks."""
    if isinstance(item, Volume):
        return set(item.files)
    files = own_files(item.id, item.spec, item.disks).union(memory_files(item.disks))
    if (before := item.disks_before) is not None:
        files |= own_files(item.id, replace(item.spec, disks=before.disks), before.state)
        files.update(memory_files(before.state))
    names = {file.name for file in files}
    if (move := item.disks.move) is not None:
        names.update(file.copy for file in move.files)
    return names if item.disks.pivot is None else {*names, item.disks.pivot.new}
