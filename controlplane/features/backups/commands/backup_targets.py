"""Creates, adopts and deletes the targets of backups, with the index of what they contain."""

from __future__ import annotations

from collections.abc import Collection
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from controlplane.features.backups.commands.backup_index import put_judged
from shared.errors import InUse, NameTaken, StateConflict
from shared.messages.vault import FoundSeries
from shared.model import DEFAULT_TENANT, Vm
from shared.records.backups import (
    TARGETS_MAX,
    Backup,
    BackupPlan,
    BackupSeries,
    BackupTarget,
    Vault,
    series_id,
)
from shared.records.identity import Tenant
from shared.records.imports import ImportSource

# Per command: a transaction holds 128 writes, shared with other commands.
SERIES_DROPPED_AT_ONCE = 50
# A series of 400 backups has some 80 kB, and a request to etcd at most 1.5 MiB.
SERIES_INDEXED_AT_ONCE = 10


class CreateBackupTarget(Struct, frozen=True, kw_only=True, tag="create_backup_target"):
    """Returns the target's id. Raises NameTaken, NotFound, StateConflict, UpgradeUnfinished.

    ``target`` is complete except for its time: its vault knows it by its id already.
    """

    target: BackupTarget
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "backups")
        _check_place(transaction, self.target.id, self.target.vault, self.target.url)
        if sum(1 for _ in transaction.all_of(BackupTarget)) >= TARGETS_MAX:
            raise StateConflict(f"the limit of {TARGETS_MAX} backup targets is reached: delete one")
        return make_named(transaction, self.target, self.by)


class MoveBackupTarget(Struct, frozen=True, kw_only=True, tag="move_backup_target"):
    """Records that a vault has taken over a target; it may be the same vault as before.

    Returns the target's id. Raises NotFound, StateConflict.
    """

    target_id: str
    vault: str
    url: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        target = transaction.resource(BackupTarget, self.target_id)
        _check_place(transaction, target.id, self.vault, self.url)
        if (target.vault, target.url) != (self.vault, self.url):
            target = replace(target, vault=self.vault, url=self.url, copy=None)
        transaction.put(replace(target, free_bytes=None, problem=""))
        transaction.audit("backup_target.adopt", target.id, self.by)
        transaction.event("backup_target.adopted", target.id, self.by, name=target.name)
        return target.id


class DeleteBackupTarget(Struct, frozen=True, kw_only=True, tag="delete_backup_target"):
    """Returns the target's id. Its backups stay where they are. Raises NotFound, InUse."""

    target_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        target = transaction.resource(BackupTarget, self.target_id)
        plans = [plan.name for plan in transaction.all_of(BackupPlan) if target.id in plan.targets]
        if plans:
            raise InUse(
                f"backup target {target.name!r} is used by the plans {', '.join(sorted(plans))}: "
                "give them another target first (novacron backup plan set)"
            )
        sources = [
            each.name for each in transaction.all_of(ImportSource) if each.target == target.id
        ]
        if sources:
            raise InUse(
                f"backup target {target.name!r} stores the copies of the import sources "
                f"{', '.join(sorted(sources))}: delete them first (novacron import source rm)"
            )
        delete_named(transaction, target, self.by)
        _drop_lost_series(transaction)
        return target.id


class IndexBackups(Struct, frozen=True, kw_only=True, tag="index_backups"):
    """Records what an adopted target contains of some VMs. Returns the target's id.

    ``as_of`` is when the vault began its scan: later backups are left unchanged. Raises NotFound.
    """

    target_id: str
    series: tuple[FoundSeries, ...]
    as_of: datetime

    def decide(self, transaction: Transaction) -> str:
        target = transaction.resource(BackupTarget, self.target_id)
        for found in self.series:
            series = series_id(found.vm, target.id)
            known = transaction.find(BackupSeries, series)
            is_known = transaction.find(Tenant, found.tenant) is not None
            record = known or BackupSeries(
                id=series,
                vm=found.vm,
                vm_name=found.vm_name,
                # The tenants of a reinstalled cluster have different ids.
                tenant=found.tenant if is_known else DEFAULT_TENANT,
                target=target.id,
            )
            backups = _merged(record.backups, found.backups, self.as_of)
            has_base = any(backup.id == record.base for backup in backups)
            base = record.base if has_base else ""
            put_judged(transaction, replace(record, backups=backups, base=base))
        return target.id


class DropLostSeries(Struct, frozen=True, kw_only=True):
    """Removes lost series from the index, as many as go at once.

    Returns their number.
    """

    def decide(self, transaction: Transaction) -> int:
        transaction.check_readable(BackupTarget)
        return _drop_lost_series(transaction)


def is_lost(series: BackupSeries, targets: Collection[str], *, has_vm: bool) -> bool:
    """Return whether a series is of no use: its target was deleted, or its VM before any backup."""
    return series.target not in targets or not (series.backups or has_vm)


def _drop_lost_series(transaction: Transaction) -> int:
    targets = {target.id for target in transaction.all_of(BackupTarget)}
    lost = [
        each.id
        for each in transaction.all_of(BackupSeries)
        if is_lost(each, targets, has_vm=transaction.find(Vm, each.vm) is not None)
    ]
    dropped = sorted(lost)[:SERIES_DROPPED_AT_ONCE]
    for series in dropped:
        transaction.delete(BackupSeries, series)
    return len(dropped)


def _merged(
    known: tuple[Backup, ...], found: tuple[Backup, ...], as_of: datetime
) -> tuple[Backup, ...]:
    """Return the backups that a target has; a known one also has the result of its check."""
    before = {each.id: each for each in known}
    there = {each.id: before.get(each.id, each) for each in found}
    there |= {each.id: each for each in known if each.at >= as_of}
    return tuple(sorted(there.values(), key=lambda backup: (backup.at, backup.id)))


def _check_place(transaction: Transaction, target_id: str, vault_id: str, url: str) -> None:
    """Raise NotFound, NameTaken for a place that cannot become this target's."""
    vault = transaction.resource(Vault, vault_id)
    for other in transaction.all_of(BackupTarget):
        if other.id != target_id and (other.vault, other.url) == (vault_id, url):
            raise NameTaken(f"{url} on vault {vault.name} is already backup target {other.name!r}")
