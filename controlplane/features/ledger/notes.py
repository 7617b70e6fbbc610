"""Reads the ledger's notes from history, and finds its holes."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from controlplane.features.ledger.replay import Step
from controlplane.store.history_reader import HistoryReader
from shared.errors import Unavailable
from shared.records.history_entries import AuditRecord, Event, HistoryEntry
from shared.records.ledger import seconds_of


class Notes:
    """The steps after a ``seq``, up to ``seen``, for one task at a time.

    A hole is where no replica has entries. Methods raise Unavailable if one could not be asked.
    """

    def __init__(self, reader: HistoryReader, seq: int) -> None:
        self._reader = reader
        self._holes: list[Step] = []
        self.steps: list[Step] = []
        self.after = self.seen = seq

    @property
    def has_holes(self) -> bool:
        return bool(self._holes)

    def first_loss(self) -> Step | None:
        """Return the first hole that no restore explains: a replica that is away may fill it."""
        return next((hole for hole in self._holes if hole.backup_s is None), None)

    def drop(self, seq: int) -> None:
        """Forget the steps up to a ``seq``."""
        if seq > self.after:
            self.steps = [step for step in self.steps if step.seq > seq]
            self._holes = [step for step in self._holes if step.seq > seq]
            self.after, self.seen = seq, max(seq, self.seen)

    async def catch_up(self, until: int, *, past_losses: bool = True) -> None:
        """Read up to a ``seq`` that this replica knows of, or else to the first loss."""
        await self._retry_gaps()
        while self.seen < until and (past_losses or self.first_loss() is None):
            entries = await self._reader.next(self.seen, until)
            if not entries:
                raise Unavailable("no replica has the newest history entries: retry")
            if entries[0].seq > self.seen + 1:
                hole = Step(after=self.seen, seq=entries[0].seq - 1, backup_s=_backup_s(entries))
                self._holes.append(hole)
                self.steps.append(hole)
            self.steps += [
                Step(after=entry.seq - 1, seq=entry.seq, note=entry.ledger)
                for entry in entries
                if not isinstance(entry, AuditRecord) and entry.ledger
            ]
            self.seen = entries[-1].seq

    async def _retry_gaps(self) -> None:
        """Rewind to a gap for which some replica has entries after all."""
        for hole in self._holes:
            if await self._can_be_filled(hole):
                self.steps = [step for step in self.steps if step.seq <= hole.after]
                self._holes = [step for step in self._holes if step.seq <= hole.after]
                self.seen = hole.after
                return

    async def _can_be_filled(self, hole: Step) -> bool:
        """After a restore, a replica that is started late may have entries since the backup."""
        try:
            return bool(await self._reader.next(hole.after, hole.seq))
        except Unavailable:
            if hole.backup_s is None:
                raise
            return False


def _backup_s(entries: Sequence[HistoryEntry]) -> int | None:
    """Return the time of the backup, if the entries begin with those of its restore."""
    for entry in entries[:2]:
        if isinstance(entry, Event) and entry.kind == "cluster.restored":
            return seconds_of(datetime.fromisoformat(entry.data["backup_at"]))
    return None
