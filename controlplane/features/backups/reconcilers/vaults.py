"""Asks the vaults how they and their targets are. Runs on the leader."""

from __future__ import annotations

import asyncio
import logging

from controlplane.commands.transaction import Author
from controlplane.features.backups.commands.backup_targets import SERIES_INDEXED_AT_ONCE
from controlplane.features.backups.commands.copies import MarkOffSite
from controlplane.features.backups.commands.vault_state import NoteVault, noted
from controlplane.reconcilers.term_parts import TermParts
from controlplane.state.cluster_state import Versioned
from shared.errors import NovacronError
from shared.messages.buckets import CopiedBackups, ReadCopy
from shared.messages.vault import ReadStatus, VaultStatus
from shared.records.backups import BackupSeries, BackupTarget, Vault

log = logging.getLogger("controlplane.reconcilers.vaults")

# A vault that reboots has not failed. Backups find out by themselves.
FAILED_POLLS_MAX = 4


class WatchVaults:
    name = "vaults"
    period_s = 30.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._missed_polls: dict[str, int] = {}
        # By target: the copy and the revision of the series, when their marks were last compared.
        self._marked: dict[str, object] = {}

    async def reconcile(self) -> None:
        vaults = [stored.record for stored in self._term.state.all_of(Vault)]
        self._missed_polls = {vault.id: self._missed_polls.get(vault.id, 0) for vault in vaults}
        await asyncio.gather(*map(self._check, vaults))
        await self._mark_all()

    async def _mark_all(self) -> None:
        state = self._term.state
        series: dict[str, list[Versioned[BackupSeries]]] = {}
        for stored in state.all_of(BackupSeries):
            series.setdefault(stored.record.target, []).append(stored)
        targets = [it.record for it in state.all_of(BackupTarget) if it.record.id in series]
        self._marked = {target.id: self._marked.get(target.id) for target in targets}
        for target in targets:
            await self._mark(target, series[target.id])

    async def _mark(self, target: BackupTarget, series: list[Versioned[BackupSeries]]) -> None:
        """Let ``off_site`` follow the vault. If that cannot say, the marks stay as they are."""
        copy, whole = target.copy, {}
        seen = (copy and (copy.place, copy.since, copy.revision), max(s.revision for s in series))
        if self._marked[target.id] == seen:
            return
        if copy is not None:
            vault = self._term.state.find(Vault, target.vault)
            if vault is None or self._missed_polls.get(vault.id):
                return
            try:
                answer = await self._term.vaults(vault, ReadCopy(target=target.id))
            except NovacronError as error:
                log.info("cannot read the copy of backup target %s: %s", target.name, error)
                return
            assert isinstance(answer, CopiedBackups), "the answer to this request"
            whole = answer.backups
        due = [
            (record.id, ids)
            for record, ids in ((it.record, whole.get(it.record.vm, ())) for it in series)
            if any(backup.off_site is not (backup.id in ids) for backup in record.backups)
        ]
        for first in range(0, len(due), SERIES_INDEXED_AT_ONCE):
            some = dict(due[first : first + SERIES_INDEXED_AT_ONCE])
            await self._term.applier.submit(MarkOffSite(whole=some))
        self._marked[target.id] = seen

    def _copied(self, vault: Vault) -> set[str]:
        targets = (stored.record for stored in self._term.state.all_of(BackupTarget))
        return {target.id for target in targets if target.copy and target.vault == vault.id}

    async def _check(self, vault: Vault) -> None:
        status, problem, copied = None, "", self._copied(vault)
        try:
            answer = await self._term.vaults(vault, ReadStatus())
            status = answer if isinstance(answer, VaultStatus) else None
            self._missed_polls[vault.id] = 0
        except NovacronError as error:
            self._missed_polls[vault.id] += 1
            if self._missed_polls[vault.id] < FAILED_POLLS_MAX and not vault.problem:
                return
            problem = str(error)
        if status is not None and copied != self._copied(vault):
            return  # The answer may be older than the start or the end of a copy.
        targets = [stored.record for stored in self._term.state.all_of(BackupTarget)]
        if any(True for _ in noted(vault, targets, status, problem)):
            await self._term.applier.submit(
                NoteVault(vault_id=vault.id, status=status, problem=problem, by=Author("leader"))
            )
