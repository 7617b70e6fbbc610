"""Says whether a webhook or a sink gets its messages, and how far behind it is."""

from __future__ import annotations

import enum
from datetime import datetime, timedelta

from msgspec import Struct

from controlplane.state import ClusterState
from controlplane.store.history import time_of
from shared.webhooks import POSITIONS, REFUSED_MAX, Backlog, Positions, Subscription, position_of

# The leader notes positions once a second, so every subscription is a moment behind.
BEHIND_MIN = timedelta(seconds=5)


class DeliveryPhase(enum.StrEnum):
    """DOWN: the receiver takes nothing, and is asked again and again. GONE: it has answered 410,
    and gets nothing until a test reaches it. STOPPED: new messages wait, since 100 are refused.
    """

    WORKING = "working"
    DOWN = "down"
    GONE = "gone"
    STOPPED = "stopped"


class DeliveryView(Struct, frozen=True, kw_only=True):
    """``since``, ``why`` and the receiver's last HTTP ``status`` are null while it is working.

    ``behind_since`` is the time of the oldest entry that waits; null if none has for five seconds.
    ``refused`` messages wait for another try, and ``replays`` were asked for again. The receiver
    has asked to get nothing before ``quiet_until``.
    """

    phase: DeliveryPhase
    since: datetime | None
    why: str | None
    status: int | None
    behind_since: datetime | None
    refused: int
    replays: int
    quiet_until: datetime | None


def delivery_view(state: ClusterState, subscription: Subscription, now: datetime) -> DeliveryView:
    backlog = state.find(Backlog, subscription.id) or Backlog(id=subscription.id)
    trouble, behind_since = backlog.trouble, _behind_since(state, subscription, now)
    phase, since, why, status = DeliveryPhase.WORKING, None, None, 0
    if trouble is not None:
        phase = DeliveryPhase.GONE if trouble.is_gone else DeliveryPhase.DOWN
        since, why, status = trouble.since, trouble.why, trouble.status
    elif backlog.refused >= REFUSED_MAX:
        last = next(each for each in reversed(backlog.retries) if each.tries)
        phase, since, status = DeliveryPhase.STOPPED, behind_since, last.status
        why = f"{backlog.refused} messages are refused; the last one: {last.why}"
    return DeliveryView(
        phase=phase,
        since=since,
        why=why,
        status=status or None,
        behind_since=behind_since,
        refused=backlog.refused,
        replays=len(backlog.retries) - backlog.refused,
        quiet_until=None if trouble is None else trouble.quiet_until,
    )


def _behind_since(
    state: ClusterState, subscription: Subscription, now: datetime
) -> datetime | None:
    position = position_of(subscription, state.find(Positions, POSITIONS))
    if position.seq >= state.last_seq:
        return None
    # In a quiet cell, the position has the time of an entry from long before the next one.
    following = state.history.get(position.seq + 1)
    since = position.at if following is None else time_of(following)
    return since if now - since >= BEHIND_MIN else None
