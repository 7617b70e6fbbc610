"""Restores the cluster from a backup (`novacron cluster restore`), on a stopped replica.

It writes nothing before it has checked for every fault and the user has confirmed the plan.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

from msgspec import Struct

from controlplane.cluster_backup.file import BackupFile
from controlplane.cluster_backup.format import Summary
from controlplane.cluster_backup.into_etcd import Present, inspect_store, refusals, too_large, write
from controlplane.cluster_backup.restoration import Restoration, make_restoration, new_epoch
from controlplane.cluster_backup.revocations import (
    LaterChanges,
    Revocations,
    last_seq,
    repeat_revocations,
)
from controlplane.features.ledger.day_file import decoded
from controlplane.features.ledger.files import LedgerFolder
from controlplane.startup.config import DEFAULT_CONFIG, ControlPlaneConfig
from controlplane.startup.replica_files import (
    audit_directory,
    etcd_tls,
    history_file,
    ledger_directory,
    only_process,
    read_bootstrap,
)
from controlplane.store.audit_archive import AuditArchive
from controlplane.store.etcd_pool import connect
from controlplane.store.history import History
from shared.errors import (
    ConfigInvalid,
    FieldError,
    RecordUnreadable,
    RestoreRefused,
    StoreUnavailable,
)
from shared.records.cluster import Cluster
from shared.runtime.clock import Clock
from shared.runtime.config import load_config
from shared.runtime.executor import inline
from shared.runtime.ids import IdSource


class RestoreRequest(Struct, frozen=True, kw_only=True):
    """The requested restore; ``also_awaited`` names nodes that joined after the backup."""

    file: Path
    config_file: Path | None = None
    replace: bool = False
    also_awaited: tuple[str, ...] = ()
    undo_revocations: bool = False


class Plan(Struct, frozen=True, kw_only=True):
    """The changes that a restore will make."""

    summary: Summary
    present: Present
    restoration: Restoration
    later: LaterChanges
    revocations: Revocations


Agree = Callable[[Plan], None]


def restore(
    asked: RestoreRequest,
    environ: Mapping[str, str],
    clock: Clock,
    rng: random.Random,
    agree: Agree,
) -> Plan:
    """Restore, and return the plan; ``agree`` gets it before any write, and raises to refuse.

    Raises ConfigInvalid; RestoreRefused with every fault that was found; OSError, and the errors of
    writing to etcd or to the copy of history: then run it again.
    """
    config = load_config(asked.config_file or DEFAULT_CONFIG, ControlPlaneConfig, environ)
    own = read_bootstrap(config.bootstrap).cluster
    faults: list[FieldError] = []
    summary = _checked(asked.file, faults)
    with ExitStack() as held:
        try:
            held.enter_context(only_process(config.data_dir))
        except ConfigInvalid as in_use:
            faults += in_use.errors
        return asyncio.run(_Restore(asked, config, own, clock, rng).run(summary, faults, agree))


def count_audited(asked: RestoreRequest, environ: Mapping[str, str]) -> int:
    """Return how many of this replica's audit records are newer than a backup.

    Raises ConfigInvalid, RestoreRefused for a bad file, Unavailable for a damaged copy of history.
    """
    config = load_config(asked.config_file or DEFAULT_CONFIG, ControlPlaneConfig, environ)
    faults: list[FieldError] = []
    if _checked(asked.file, faults) is None:
        raise RestoreRefused(tuple(faults))
    cell = read_bootstrap(config.bootstrap).cluster.cell
    after = last_seq(BackupFile(asked.file).keys())
    return asyncio.run(_later_changes(config.data_dir, cell, after)).count


async def _later_changes(data_dir: Path, cell: str, after: int) -> LaterChanges:
    """Return what this replica has audited since the backup, if its files have survived."""
    later, file = LaterChanges(cell), history_file(data_dir)
    if not file.exists():
        return later
    history = History(file, inline, AuditArchive(audit_directory(data_dir)))
    try:
        while page := await history.audit_page(after):
            later.add(page.records)
            after = page.last
    finally:
        await history.close()
    return later


class _Restore:
    def __init__(
        self,
        asked: RestoreRequest,
        config: ControlPlaneConfig,
        own: Cluster,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._asked = asked
        self._config = config
        self._own = own
        self._clock = clock
        self._rng = rng

    async def run(self, summary: Summary | None, faults: list[FieldError], agree: Agree) -> Plan:
        etcd = self._config.etcd
        store = connect(etcd.endpoints, etcd_tls(etcd.tls))
        try:
            try:
                present = await inspect_store(store)
            except StoreUnavailable as error:
                raise RestoreRefused((*faults, _fault("/etcd", "unreachable", error))) from error
            header = None if summary is None else summary.header
            now = self._clock.now()
            faults += refusals(header, present, self._own, now, replace=self._asked.replace)
            if faults or summary is None:
                raise RestoreRefused(tuple(faults))
            plan = await self._plan(summary, present)
            faults += too_large(plan.restoration, etcd.quota_bytes)
            if faults:
                raise RestoreRefused(tuple(faults))
            agree(plan)
            self._write_ledger()
            await self._write_history()
            await write(store, plan.restoration, f"{self._rng.getrandbits(128):032x}")
            return plan
        finally:
            await store.close()

    async def _plan(self, summary: Summary, present: Present) -> Plan:
        now = self._clock.now()
        known = [summary.header.epoch]
        if present.cluster is not None:
            known.append(present.cluster.epoch)
        items = BackupFile(self._asked.file).keys()
        later = await _later_changes(self._config.data_dir, self._own.cell, last_seq(items))
        undo = self._asked.undo_revocations
        revocations = Revocations(items) if undo else repeat_revocations(items, later)
        restoration = make_restoration(
            summary.header,
            revocations.items,
            new_epoch(known, now),
            now,
            IdSource(self._own.cell, self._clock, self._rng),
            self._asked.also_awaited,
            undo_revocations=undo,
        )
        return Plan(
            summary=summary,
            present=present,
            restoration=restoration,
            later=later,
            revocations=revocations,
        )

    def _write_ledger(self) -> None:
        """Add the backup's days to this replica's files; those from after the backup stay."""
        folder = LedgerFolder(ledger_directory(self._config.data_dir))
        for day, data in BackupFile(self._asked.file).ledger_files():
            if decoded(day, folder.read(day)) is None:
                folder.write(day, data)

    async def _write_history(self) -> None:
        """Add the missing entries to this replica's copy; entries from after the backup stay."""
        file = history_file(self._config.data_dir)
        history = History(file, inline)
        try:
            for entries in BackupFile(self._asked.file).history():
                await history.append(entries)
        finally:
            await history.close()
        _hand_over(self._config.data_dir)


def _checked(file: Path, faults: list[FieldError]) -> Summary | None:
    try:
        return BackupFile(file).check()
    except OSError as error:
        faults.append(_fault("/file", "unreadable", error))
    except RecordUnreadable as error:
        faults.append(_fault("/file", "damaged", error))
    return None


def _fault(pointer: str, code: str, error: Exception) -> FieldError:
    return FieldError(pointer, code, str(error))


def _hand_over(data_dir: Path) -> None:
    """Give root's new files to the owner of the directory: the replica does not run as root."""
    if os.geteuid() != 0:
        return
    owner = data_dir.stat()
    for path in (*data_dir.iterdir(), *ledger_directory(data_dir).glob("*")):
        os.chown(path, owner.st_uid, owner.st_gid, follow_symlinks=False)
