"""Records alerts on the leader: those whose fault has lasted, and those whose fault is over."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import TypeVar

from controlplane.commands.transaction import Author
from controlplane.commands.upgrade import HARDWARE_LEVEL, has_level
from controlplane.features.alerts.commands.alerts import (
    ALERTS_AT_ONCE,
    FireAlerts,
    ForgetAlerts,
    ResolveAlerts,
    is_forgotten,
)
from controlplane.features.alerts.commands.silences import ForgetSilences
from controlplane.features.alerts.due import LeaderTimes, alerts_due
from controlplane.features.alerts.watch import AlertWatch, FaultState
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.maintenance import is_shut_down
from shared.records.alerts import Alert, Silence

T = TypeVar("T")

LEADER = Author("leader")
# 10,000 agents that all connect at once have done so in a minute. A node that is unreachable for
# longer does not delay its own alert.
AGENTS_WITHIN_S = 60.0
# A fault whose object has no figure any more, such as the memory of a node that was switched off.
MISSING_MAX_S = 20 * 60.0


class RecordAlerts:
    name = "alerts"
    period_s = 5.0

    def __init__(self, term: TermParts, watch: AlertWatch) -> None:
        self._term = term
        self._watch = watch

        self._began = term.clock.now().timestamp()
        self._agents_connected_at: float | None = None
        # Since when the figures of alerts are missing, by the alerts' ids.
        self._missing: dict[str, float] = {}

    async def reconcile(self) -> None:
        """Write what has changed; usually nothing has."""
        now, cluster = self._term.clock.now(), self._term.state.cluster()
        if cluster is None or not has_level(self._term.state, HARDWARE_LEVEL):
            return
        alerts = [stored.record for stored in self._term.state.all_of(Alert)]
        for resolved in _batches([alert.id for alert in self._over(alerts, now)]):
            await self._term.applier.submit(ResolveAlerts(ids=resolved, by=LEADER))
        forgotten = [alert.id for alert in alerts if is_forgotten(self._term.state, alert)]
        for gone in _batches(forgotten):
            await self._term.applier.submit(ForgetAlerts(ids=gone))
        if any(stored.record.until <= now for stored in self._term.state.all_of(Silence)):
            await self._term.applier.submit(ForgetSilences(by=LEADER))
        if is_shut_down(cluster):
            # All faults count from the start, as those after a takeover do.
            self._began, self._agents_connected_at = 0.0, now.timestamp()
            return
        leader = LeaderTimes(self._began, self._online_since(now.timestamp()))
        for fired in _batches(alerts_due(cluster.cell, self._watch.faults(), alerts, leader, now)):
            await self._term.applier.submit(FireAlerts(alerts=fired, by=LEADER))

    def _over(self, alerts: Sequence[Alert], now: datetime) -> Iterator[Alert]:
        """Yield the open alerts whose fault is over; of a missing figure that is so in time."""
        missing, self._missing = self._missing, {}
        is_open = [alert for alert in alerts if alert.resolved_at is None]
        for alert, state in self._watch.fault_states(is_open):
            if state is FaultState.MISSING:
                since = self._missing[alert.id] = missing.get(alert.id, now.timestamp())
                if now.timestamp() - since >= MISSING_MAX_S:
                    yield alert
            elif state is FaultState.OVER:
                yield alert

    def _online_since(self, now: float) -> float | None:
        """Return when all agents had connected, or had had the time; None: not yet."""
        if self._agents_connected_at is None:
            nodes = (stored.record for stored in self._term.state.nodes.values())
            if now - self._began >= AGENTS_WITHIN_S or all(
                node.is_off or self._term.sessions.greeted(node.id) for node in nodes
            ):
                self._agents_connected_at = now
        return self._agents_connected_at


def _batches(items: Sequence[T]) -> Iterator[tuple[T, ...]]:
    for first in range(0, len(items), ALERTS_AT_ONCE):
        yield tuple(items[first : first + ALERTS_AT_ONCE])
