"""Deletes expired idempotency keys, in steps that fit a transaction."""

from __future__ import annotations

from controlplane.commands.preconditions import FORGET_MAX, ForgetKeys, is_retained
from controlplane.reconcilers.term_parts import TermParts


class ForgetOldKeys:
    """Runs on a timer only: a pass over the maximum number of keys takes 10 ms."""

    name = "idempotency keys"
    period_s = 60.0

    def __init__(self, term: TermParts) -> None:
        self._term = term

    async def reconcile(self) -> None:
        now = self._term.clock.now()
        old = [
            record_id
            for record_id, stored in self._term.state.idempotency.items()
            if not is_retained(self._term.state, stored.record, now)
        ]
        for first in range(0, len(old), FORGET_MAX):
            await self._term.applier.submit(ForgetKeys(ids=tuple(old[first : first + FORGET_MAX])))
