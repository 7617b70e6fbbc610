"""Copies the leader's archive of audit records to each target that a plan uses.

The control plane's backups have only the records that are not archived yet. Files are sent oldest
first, so a target that has one has all before it. Each is a kind of its own for the vault: only a
later version of the same file displaces it, and a replica that lacks old files deletes none.
"""

from __future__ import annotations

import hashlib
import logging

from controlplane.features.backups.reconcilers.own_backups import KEEP_ALL, KEEP_LIMIT_S
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.cluster.backup_targets import targets_of_plans
from controlplane.store.history import History
from shared.errors import NotFound, NovacronError, RecordUnreadable
from shared.messages.vault import KeepFile, ReadFile
from shared.records.backups import BackupTarget, Vault

log = logging.getLogger(__name__)


class BackUpAuditArchive:
    name = "audit archive"
    # A record that was archived today is still in the daily backups of 30 days.
    period_s = 6 * 3600.0

    def __init__(self, term: TermParts, history: History) -> None:
        self._term = term
        self._history = history

    async def reconcile(self) -> None:
        files = await self._history.archive_files()
        for target in targets_of_plans(self._term.state):
            vault = self._term.state.find(Vault, target.vault)
            try:
                if vault is not None:
                    await self._send(vault, target, files)
            except NovacronError as error:
                log.warning("the audit archive is not backed up to %s: %s", target.name, error)

    async def _send(self, vault: Vault, target: BackupTarget, files: list[int]) -> None:
        missing = []
        for first in reversed(files):
            if (file := await self._request(target, first)) is None:
                continue
            try:
                read = ReadFile(target=target.id, kind=file.kind, name=file.name)
                await self._term.vaults(vault, read, KEEP_LIMIT_S)
                break
            except NotFound:
                missing.append(first)
        for first in reversed(missing):
            if file := await self._request(target, first):
                await self._term.vaults(vault, file, KEEP_LIMIT_S)

    async def _request(self, target: BackupTarget, first: int) -> KeepFile | None:
        """Return the request that stores a file; None if it is damaged, and may displace none."""
        try:
            data = await self._history.packed_archive_file(first)
        except RecordUnreadable as error:
            log.error("a file of the audit archive is not backed up: %s", error)
            return None
        is_held = self._term.applier.holds(self._term.clock.now())
        return KeepFile(
            target=target.id,
            kind=f"audit-{first:020d}",
            name=f"{hashlib.sha256(data).hexdigest()[:16]}.tar",
            data=data,
            keep=KEEP_ALL if is_held else 1,
        )
