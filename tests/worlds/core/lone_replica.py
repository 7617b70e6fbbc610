"""A replica without peers, for tests of what does not need any."""

from __future__ import annotations

from controlplane.sessions.peer_messages import PeerAnswer, PeerRequest
from controlplane.sessions.peer_reads import PeerReads
from controlplane.sessions.peer_tickets import PeerTickets
from controlplane.telemetry.metrics_history import MetricsHistory
from controlplane.telemetry.point_files import PointMemory
from controlplane.telemetry.windows import Windows
from shared.errors import Disconnected
from shared.runtime.clock import Clock, SystemClock
from shared.runtime.executor import inline


async def nobody_answers(address: str, request: PeerRequest, limit_s: float) -> PeerAnswer:
    raise Disconnected(f"there is no replica at {address}")


def own_reads(windows: Windows, clock: Clock | None = None) -> PeerReads:
    """Return what reads this replica's own figures only."""
    history = MetricsHistory(windows, PointMemory(), inline, clock or SystemClock())
    return PeerReads(windows, history, lambda: (), nobody_answers)


NO_PEERS = own_reads(Windows())
NO_TICKETS = PeerTickets(dict, nobody_answers)
