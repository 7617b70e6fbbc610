"""Deletes the backups that plans no longer keep, also those of deleted VMs. Runs on the leader.

The vault refuses what is younger than its own configuration allows; it is asked again later.

The index may list a backup whose deletion was never confirmed. So each request names the backups
that are to stay, and the vault deletes nothing unless it has them all.
"""

from __future__ import annotations

import asyncio
import logging
from datetime import datetime, timedelta

from controlplane.commands.transaction import Author
from controlplane.features.backups.anomaly import held_backups
from controlplane.features.backups.commands.backup_index import ForgetBackup, ReadingJournal, Source
from controlplane.features.backups.retention import surplus
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import LeadershipLost, NovacronError, Unavailable
from shared.journals.backups import BackupJournal
from shared.messages.vault import BackupsDeleted, DeleteBackups
from shared.records.backups import BackupPlan, BackupSeries, BackupTarget, Vault

log = logging.getLogger("controlplane.reconcilers.backup.backup_retention")

# Series checked without yielding to the event loop: a few milliseconds.
SERIES_AT_ONCE = 200
# Backups grow old by the day.
RECHECK_AFTER = timedelta(hours=6)
# A target writes one thing at a time, and a large one takes a while to delete.
DELETE_LIMIT_S = 60.0


class DeleteSurplusBackups:
    name = "surplus backups"
    period_s = 60.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        # For each series: the revision that was checked, and until when the result is valid.
        self._checked: dict[str, tuple[int, datetime]] = {}
        # For each series whose pruning is unfinished: the backups that its target does not have.
        self._absent: dict[str, tuple[str, ...]] = {}

    async def reconcile(self) -> None:
        now = self._term.clock.now()
        self._checked = {name: seen for name, seen in self._checked.items() if seen[1] > now}
        plans = {stored.record.id: stored.record for stored in self._term.state.all_of(BackupPlan)}
        away = set[str]()
        for position, stored in enumerate(list(self._term.state.all_of(BackupSeries)), start=1):
            series = stored.record
            known = self._checked.get(series.id)
            if known is not None and known[0] == stored.revision:
                continue
            if series.target in away:
                continue
            absent = self._absent.get(series.id, ())
            due = surplus(series, plans, now, absent)
            if gone := self._unless_held(series, due):
                if (series.vm, series.target) in self._busy():
                    continue  # The vault is about to write there, or to read one of them.
                retained = tuple(b.id for b in series.backups if b.id not in (*due, *absent))
                try:
                    newly_absent = await self._delete(series, gone, retained)
                except Unavailable as error:
                    log.info("pruning of backups is postponed: %s", error)
                    away.add(series.target)
                    continue
                if newly_absent:
                    self._absent[series.id] = (*absent, *newly_absent)
                    continue  # The next pass decides without them.
            self._absent.pop(series.id, None)
            latest = self._term.state.get(BackupSeries, series.id)
            if latest is not None and gone == due:
                self._checked[series.id] = (latest.revision, now + RECHECK_AFTER)
            if position % SERIES_AT_ONCE == 0:
                await asyncio.sleep(0)

    def _unless_held(self, series: BackupSeries, due: tuple[str, ...]) -> tuple[str, ...]:
        """Return the backups that no hold protects. The applier would refuse too late: a backup
        leaves the index only after the vault has deleted it.
        """
        holds = self._term.applier.holds(self._term.clock.now()) if due else ()
        held = {b.id for b in series.backups for hold in holds if not hold.may_prune(b)}
        return tuple(backup for backup in due if backup not in held)

    def _busy(self) -> set[tuple[str, str]]:
        """Return the VMs and targets between which an operation is in progress."""
        journals = (
            self._term.state.operations[each].record for each in self._term.state.saga_ids()
        )
        return {
            (journal.target if isinstance(saga, BackupJournal) else saga.vm, saga.target)
            for journal in journals
            if isinstance(saga := journal.saga, BackupJournal | ReadingJournal)
        }

    async def _delete(
        self, series: BackupSeries, backups: tuple[str, ...], retained: tuple[str, ...]
    ) -> tuple[str, ...]:
        """Delete backups from the target, and then from the index. Raises Unavailable.

        Returns those of ``retained`` that the target does not have; then it has deleted nothing.
        """
        target = self._term.state.find(BackupTarget, series.target)
        vault = None if target is None else self._term.state.find(Vault, target.vault)
        if vault is None:
            return ()
        request = DeleteBackups(
            target=series.target, vm=series.vm, backups=backups, relies_on=retained
        )
        try:
            answer = await self._term.vaults(vault, request, DELETE_LIMIT_S)
        except Unavailable:
            raise
        except NovacronError as error:
            log.warning("%s cannot delete backups: %s", vault.name, error)
            return ()
        assert isinstance(answer, BackupsDeleted), "each request has one kind of answer"
        # The entry of an unusual backup carries its hold, also if the backup itself is absent.
        held = held_backups(series.backups, self._term.clock.now())
        lost = tuple(backup for backup in answer.absent if backup not in held)
        for backup in (*answer.deleted, *self._unless_held(series, lost)):
            source = Source(series=series.id, backup=backup)
            try:
                await self._term.applier.submit(ForgetBackup(source=source, by=Author("leader")))
            except LeadershipLost:
                raise
            except NovacronError as error:
                log.info("%s stays in the index for now: %s", backup, error)
        return answer.absent
