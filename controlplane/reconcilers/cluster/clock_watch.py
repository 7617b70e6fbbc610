"""Compares the leader's clock with the nodes' clocks, for the hold on automation.

Each clock is reduced to its *origin*: its date minus the leader's elapsed time. An origin is
constant while its clock runs normally, so the leader's date can be checked at the moment of each
commit, and a jump between two polls is not missed.

The *witnesses* are the connected nodes on other machines. The leader doubts its clock while more
of them contradict it than agree. Without any witness, it doubts a clock that has jumped.
"""

from __future__ import annotations

import logging
from bisect import bisect_left, bisect_right
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import datetime

from controlplane.commands.guard.holds import Hold, HoldCause, NoteClockDoubt
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.reconcilers.term_parts import TermParts
from controlplane.telemetry.windows import Rates
from shared.model import NodeState
from shared.parts.restores import ClockDoubt
from shared.runtime.clock import Clock

log = logging.getLogger(__name__)

# Returns the latest telemetry of the given nodes, timestamped by each node's own clock.
Latest = Callable[[Iterable[str]], Awaitable[Mapping[str, Rates]]]

# Far more than the delay of a heartbeat or of telemetry; the alert ``clock_off`` fires at 30 s.
TOLERANCE_S = 120.0
# A clock without witnesses that keeps its new time for this long was corrected, not broken.
SETTLE_S = 3600.0
# A new leader waits this long for the dates of most nodes; those of release 0.7 need telemetry.
WITNESS_WAIT_S = 60.0
# Enough for a majority, and bounds the work of a poll.
WITNESSES_MAX = 25
# After a stall of the leader, heartbeats are old for a moment. That is no reason for an event.
PUBLISH_AFTER_S = 10.0


class ClockJudge:
    """Decides whether the leader's date can be trusted, during one term. No I/O."""

    def __init__(self, clock: Clock, known: ClockDoubt | None = None) -> None:
        """``known`` is the doubt of the previous leader, which may have been this machine."""
        self._clock = clock
        self._began_s = self._jumped_s = clock.boottime_s()
        self._last = self._origin(clock.now())
        # A date before the doubt began is that of a clock that was put back while nobody led.
        is_doubted = known is not None and known.since <= clock.now()
        self._trusted = self._last - (known.ahead_s if known and is_doubted else 0)
        # The origin that was trusted until a jump has settled; a return to it is a correction.
        self._earlier = self._trusted
        self._witnesses: Sequence[float] = ()
        self._is_waiting = True
        self._since: datetime | None = None

    def hold(self, now: datetime) -> Hold | None:
        """Return the hold on a commit that has the date ``now``."""
        if not self._is_waiting and not self._is_contradicted(self._origin(now)):
            return None
        return Hold(HoldCause.CLOCK, self._since or now, until=now)

    def observe(self, witnesses: Iterable[float], expected: int) -> ClockDoubt | None:
        """Take the origins of the witnesses, of ``expected`` in all, and return the doubt."""
        now, now_s = self._clock.now(), self._clock.boottime_s()
        own, self._witnesses = self._origin(now), sorted(witnesses)
        if 2 * len(self._witnesses) >= expected or now_s - self._began_s >= WITNESS_WAIT_S:
            self._is_waiting = False
        if abs(own - self._last) > TOLERANCE_S:
            self._jumped_s, self._since = now_s, None
        self._last = own
        has_settled = not self._witnesses and now_s - self._jumped_s >= SETTLE_S
        if not (is_contradicted := self._is_contradicted(own)) or has_settled:
            if is_contradicted:
                self._earlier = self._trusted
            self._trusted, self._since = own, None
            return None
        if self._witnesses:
            # If they all disconnect now, their time counts for another SETTLE_S.
            self._trusted = self._earlier = self._witnesses[len(self._witnesses) // 2]
            self._jumped_s = now_s
        self._since = self._since or now
        ahead_s = round(own - self._trusted)
        return ClockDoubt(since=self._since, ahead_s=ahead_s, witnesses=len(self._witnesses))

    def _origin(self, now: datetime) -> float:
        return now.timestamp() - self._clock.boottime_s()

    def _is_contradicted(self, own: float) -> bool:
        others = self._witnesses or sorted((self._earlier, self._trusted))
        agreeing = bisect_right(others, own + TOLERANCE_S) - bisect_left(others, own - TOLERANCE_S)
        return 2 * agreeing < len(others)


class WatchClocks:
    """Gives the judge the nodes' dates, and publishes its doubt in the cluster's record."""

    name = "clocks"
    period_s = 1.0

    def __init__(self, term: TermParts, judge: ClockJudge, latest: Latest, boot_id: str) -> None:
        """``boot_id`` is that of the leader's machine."""
        self._term = term
        self._judge = judge
        self._latest = latest
        self._boot_id = boot_id
        self._doubted_s: float | None = None
        self._is_logged = False

    async def reconcile(self) -> None:
        nodes = (stored.record for stored in self._term.state.nodes.values())
        node_ids, expected = list[str](), 0
        # After a power failure, no node is online yet, and all are about to be.
        for node in (node for node in nodes if node.boot_id != self._boot_id and not node.is_off):
            expected = min(expected + 1, WITNESSES_MAX)
            if node.state is NodeState.READY:
                node_ids.append(node.id)
            if len(node_ids) == WITNESSES_MAX:
                break
        await self._publish(self._judge.observe(await self._origins(node_ids), expected))

    async def _origins(self, node_ids: list[str]) -> list[float]:
        sessions, clock = self._term.sessions, self._term.clock
        dates = {node_id: sessions.date_s(node_id) for node_id in node_ids}
        origins = [date_s - clock.boottime_s() for date_s in dates.values() if date_s is not None]
        older = [n for n, date_s in dates.items() if date_s is None and sessions.greeted(n)]
        if older and not has_level(self._term.state, REVIEW_LEVEL):
            latest = await self._latest(older)
            origins += (rates.at - clock.boottime_s() for rates in latest.values())
        return origins

    async def _publish(self, doubt: ClockDoubt | None) -> None:
        now_s, cluster = self._term.clock.boottime_s(), self._term.state.cluster()
        known = None if cluster is None else cluster.clock_doubt
        if doubt is None:
            self._doubted_s, self._is_logged = None, False
            if known is not None and self._judge.hold(self._term.clock.now()) is None:
                await self._term.applier.submit(NoteClockDoubt(doubt=None))
            return
        self._doubted_s = now_s if self._doubted_s is None else self._doubted_s
        if now_s - self._doubted_s < PUBLISH_AFTER_S:
            return
        if not self._is_logged:
            self._is_logged = True
            log.warning("automation stops and deletes nothing: %s", doubt.detail)
        is_new = known is None or abs(known.ahead_s - doubt.ahead_s) > TOLERANCE_S
        if is_new and has_level(self._term.state, REVIEW_LEVEL):
            await self._term.applier.submit(NoteClockDoubt(doubt=doubt))
