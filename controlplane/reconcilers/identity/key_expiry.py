"""Adds an event a week before an API key in use ends or stops."""

from __future__ import annotations

from controlplane.commands.identity.key_expiry import ANNOUNCED_MAX, AnnounceKeyEnds, near_ends
from controlplane.commands.transaction import Author
from controlplane.commands.upgrade import STORAGE_LEVEL, has_level
from controlplane.reconcilers.term_parts import TermParts

LEADER = Author("leader")


class WatchKeyEnds:
    name = "API key expiry"
    period_s = 60.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        state = self._term.state
        if not has_level(state, STORAGE_LEVEL):
            return
        ends = near_ends(state, self._term.clock.now())
        ids = tuple(end.key.id for end in ends if end.key.announced_end != end.at)
        for first in range(0, len(ids), ANNOUNCED_MAX):
            command = AnnounceKeyEnds(ids=ids[first : first + ANNOUNCED_MAX], by=LEADER)
            await self._term.applier.submit(command)
