"""Removes series of backups that have lost their target, or have nothing. Runs on the leader."""

from __future__ import annotations

from controlplane.features.backups.commands.backup_targets import DropLostSeries, is_lost
from controlplane.reconcilers.term_parts import TermParts
from shared.records.backups import BackupSeries, BackupTarget


class DropLostIndexes:
    name = "index of backups"
    period_s = 30.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        while self._has_lost():
            await self._term.applier.submit(DropLostSeries())

    def _has_lost(self) -> bool:
        targets = {stored.record.id for stored in self._term.state.all_of(BackupTarget)}
        return any(
            is_lost(stored.record, targets, has_vm=stored.record.vm in self._term.state.vms)
            for stored in self._term.state.all_of(BackupSeries)
        )
