"""Records sinks: log servers and streams of NATS that get the cluster's history."""

from __future__ import annotations

from shared.records.webhooks import Subscription
from shared.text.open_enum import OpenEnum
from shared.text.units import GIB

# Each reads all of history on the leader.
SINKS_MAX = 16
STREAM_BYTES = GIB
STREAM_DAYS = 7


class SinkType(OpenEnum):
    SYSLOG = "syslog"
    NATS = "nats"
    UNKNOWN = "unknown"


class EventSink(Subscription, frozen=True, kw_only=True):
    """Gets ``events``, ``audit`` records, or both; only those of ``tenants``, by id, if it has any.

    The other fields are for NATS. ``secret`` is the password of ``user``. A ``stream`` that is
    missing is made with the bounds ``max_bytes`` and ``max_days``.
    """

    type: SinkType
    tenants: tuple[str, ...] = ()
    events: bool = True
    audit: bool = False
    user: str = ""
    stream: str = ""
    max_bytes: int = 0
    max_days: int = 0

    @property
    def subject(self) -> str:
        """The subject of its messages in NATS."""
        return f"novacron.events.{self.stream}"
