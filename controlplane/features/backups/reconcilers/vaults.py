"""Asks the vaults how they and their targets are. Runs on the leader."""

from __future__ import annotations

import asyncio

from controlplane.commands.transaction import Author
from controlplane.features.backups.commands.vault_state import NoteVault, noted
from controlplane.reconcilers.term_parts import TermParts
from shared.errors import NovacronError
from shared.messages.vault import ReadStatus, VaultStatus
from shared.records.backups import BackupTarget, Vault

# A vault that reboots has not failed. Backups find out by themselves.
FAILED_POLLS_MAX = 4


class WatchVaults:
    name = "vaults"
    period_s = 30.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._missed_polls: dict[str, int] = {}

    async def reconcile(self) -> None:
        vaults = [stored.record for stored in self._term.state.all_of(Vault)]
        self._missed_polls = {vault.id: self._missed_polls.get(vault.id, 0) for vault in vaults}
        await asyncio.gather(*map(self._check, vaults))

    async def _check(self, vault: Vault) -> None:
        status, problem = None, ""
        try:
            answer = await self._term.vaults(vault, ReadStatus())
            status = answer if isinstance(answer, VaultStatus) else None
            self._missed_polls[vault.id] = 0
        except NovacronError as error:
            self._missed_polls[vault.id] += 1
            if self._missed_polls[vault.id] < FAILED_POLLS_MAX and not vault.problem:
                return
            problem = str(error)
        targets = [stored.record for stored in self._term.state.all_of(BackupTarget)]
        if any(True for _ in noted(vault, targets, status, problem)):
            await self._term.applier.submit(
                NoteVault(vault_id=vault.id, status=status, problem=problem, by=Author("leader"))
            )
