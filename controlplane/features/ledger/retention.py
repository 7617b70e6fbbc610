"""Keeps a replica's files complete and intact, and deletes those that are too old."""

from __future__ import annotations

import contextlib
import math
from functools import partial

from controlplane.features.ledger.ledger import Ledger
from controlplane.state.cluster_state import ClusterState
from shared.errors import Unavailable
from shared.records.ledger import LEDGER, LedgerHead, days_from
from shared.runtime.clock import Clock

# Ten years of 5,000 VMs are 800 MB to read.
CHECK_PERIOD_S = 86_400.0
# While a day is missing: the replica that has it may be back.
SEARCH_PERIOD_S = 600.0


class MaintainLedgerFiles:
    """Runs on every replica."""

    name = "ledger's files"

    def __init__(self, state: ClusterState, ledger: Ledger, clock: Clock, period_s: float) -> None:
        self._state = state
        self._ledger = ledger
        self._clock = clock
        self._checked_s = -math.inf
        self._checked: LedgerHead | None = None
        self.period_s = period_s

    async def reconcile(self) -> None:
        ledger, head = self._ledger, self._ledger.head()
        if head is None or head.day is None:
            return
        if ledger.own_files.fault:
            await ledger.offload(ledger.own_files.flush)
        now_s = self._clock.boottime_s()
        is_due = now_s - self._checked_s >= (SEARCH_PERIOD_S if ledger.missing else CHECK_PERIOD_S)
        if is_due or head != self._checked:
            await ledger.offload(partial(ledger.own_files.expire, ledger.expires_before(head)))
            await self._check(head, None if is_due else self._checked)
            self._checked = head
            self._checked_s = now_s if is_due else self._checked_s

    async def filed_seq(self) -> int | None:
        """Return up to which ``seq`` history is in this replica's files; None without a ledger."""
        head = self._state.find(LedgerHead, LEDGER)
        if head is None:
            return None
        with contextlib.suppress(Unavailable):
            await self.reconcile()
        checked = self._checked
        return head.first_seq if checked is None or self._ledger.own_files.fault else checked.seq

    async def _check(self, head: LedgerHead, checked: LedgerHead | None) -> None:
        """Follow the digests back from the newest day, to one that was ``checked`` before."""
        assert head.day is not None, "a day is closed"
        digest: bytes | None = head.digest
        first = self._ledger.retained_since(head)
        self._ledger.missing = {day for day in self._ledger.missing if day >= first}
        for day in reversed(days_from(first, head.day)):
            if checked is not None and (day, digest) == (checked.day, checked.digest):
                return
            file = await self._ledger.obtain(head, day, digest)
            digest = None if file is None else file.previous
