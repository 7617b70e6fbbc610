"""Copies the archive of audit records and the ledger's days to each target that a plan uses.

The control plane's backups have only the recent part of both. Files are sent oldest first, so a
target that has one has all before it, except those that were unavailable then. Each is a kind of
its own for the vault: only a later version of the same file, without gaps, displaces it, and a
replica that lacks old files deletes none.
"""

from __future__ import annotations

import hashlib
import logging
from abc import ABC, abstractmethod
from collections.abc import Sequence
from datetime import date
from typing import Generic, TypeVar

from msgspec.structs import replace

from controlplane.features.backups.reconcilers.own_backups import KEEP_ALL, KEEP_LIMIT_S
from controlplane.ports.ledger import LedgerReader
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.cluster.backup_targets import targets_of_plans
from controlplane.store.history import History
from shared.errors import NotFound, NovacronError, RecordUnreadable
from shared.messages.vault import KeepFile, ReadFile
from shared.records.backups import BackupTarget, Vault

log = logging.getLogger(__name__)

Key = TypeVar("Key")
# A new leader does not know which files were passed over, and a vault can only read one back
# whole. So a pass checks this many old files in a target: a year of the ledger in two days.
CHECKS_PER_PASS = 50


class _BackUpFiles(ABC, Generic[Key]):
    name: str
    # What has become a file today is still in the daily backups of 30 days.
    period_s = 6 * 3600.0

    def __init__(self, term: TermParts) -> None:
        self._term = term
        # By a target's id, the files that it is known to have.
        self._stored: dict[str, set[Key]] = {}

    @abstractmethod
    async def _keys(self) -> Sequence[Key]:
        """Return what identifies each file, oldest first."""

    @abstractmethod
    async def _request(self, target: BackupTarget, key: Key) -> KeepFile | None:
        """Return the request that stores a file; None if no intact copy is at hand."""

    async def reconcile(self) -> None:
        keys = await self._keys()
        for target in targets_of_plans(self._term.state):
            vault = self._term.state.find(Vault, target.vault)
            try:
                if vault is not None:
                    await self._send(vault, target, keys)
            except NovacronError as error:
                log.warning("the %s is not backed up to %s: %s", self.name, target.name, error)

    async def _send(self, vault: Vault, target: BackupTarget, keys: Sequence[Key]) -> None:
        """Send the files after the newest stored one, and then those that were passed over."""
        stored, missing = self._stored.setdefault(target.id, set()), []
        for key in reversed(keys):
            stored.discard(key)  # It may have grown.
            if (file := await self._request(target, key)) is None:
                continue
            if await self._has(vault, file):
                stored.add(key)
                break
            missing.append(key)
        for key in reversed(missing):
            if file := await self._request(target, key):
                await self._term.vaults(vault, file, KEEP_LIMIT_S)
                stored.add(key)
        limit = len(stored) + CHECKS_PER_PASS
        for key in reversed(keys):
            if len(stored) < limit and key not in stored:
                if (file := await self._request(target, key)) is None:
                    continue
                if not await self._has(vault, file):
                    # Another replica's version of an old file may be the better one.
                    await self._term.vaults(vault, replace(file, keep=KEEP_ALL), KEEP_LIMIT_S)
                stored.add(key)

    async def _has(self, vault: Vault, file: KeepFile) -> bool:
        read = ReadFile(target=file.target, kind=file.kind, name=file.name)
        try:
            await self._term.vaults(vault, read, KEEP_LIMIT_S)
        except NotFound:
            return False
        return True


class BackUpAuditArchive(_BackUpFiles[int]):
    name = "audit archive"

    def __init__(self, term: TermParts, history: History) -> None:
        super().__init__(term)
        self._history = history

    async def _keys(self) -> Sequence[int]:
        return await self._history.archive_files()

    async def _request(self, target: BackupTarget, key: int) -> KeepFile | None:
        try:
            data = await self._history.packed_archive_file(key)
            has_gap = await self._history.archive_file_has_gap(key)
        except RecordUnreadable as error:
            log.error("a file of the audit archive is not backed up: %s", error)
            return None
        is_held = self._term.applier.holds(self._term.clock.now())
        return KeepFile(
            target=target.id,
            kind=f"audit-{key:020d}",
            name=f"{_short_digest(data)}.tar",
            data=data,
            keep=KEEP_ALL if is_held or has_gap else 1,
        )


class BackUpLedger(_BackUpFiles[date]):
    """A day that a restored cluster closes again is another kind: the first may be the better."""

    name = "ledger archive"

    def __init__(self, term: TermParts, ledger: LedgerReader) -> None:
        super().__init__(term)
        self._ledger = ledger

    async def _keys(self) -> Sequence[date]:
        return self._ledger.closed_days()

    async def _request(self, target: BackupTarget, key: date) -> KeepFile | None:
        if not (data := await self._ledger.closed_file(key)):
            return None
        kind = f"ledger-{key}-{_short_digest(data)}"
        return KeepFile(target=target.id, kind=kind, name=f"{key}.ledger", data=data, keep=1)


def _short_digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]
