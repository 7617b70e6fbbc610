"""Defines what alert routes are to be told, and makes the messages of it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Protocol

from msgspec import Struct

from controlplane.features.alerts.messages import Message, MessageType, message_id, worst_first
from shared.records.alerts import Alert, AlertRoute
from shared.runtime.clock import Clock

# Pauses after failed tries, as Standard Webhooks advises: ten tries in three and a half days.
PAUSES_S = (5.0, 300.0, 1800.0, 7200.0, 18000.0, 36000.0, 50400.0, 72000.0, 86400.0)
# Receivers that failed together must not be asked together again.
JITTER = 0.2
# So many failed tries, mostly after five minutes, are shown to people: before that the receiver may
# only have restarted.
TRIES_UNTIL_SHOWN = 3


class Notice(Struct, frozen=True):
    """Alerts that a route does not know of yet: all fire, or all were resolved.

    The keys of ``alerts`` name alert and state: a notice with the same keys is the same news.
    """

    route: AlertRoute
    type: MessageType
    alerts: Mapping[str, Alert]


class Notifications(Protocol):
    """Knows which route lacks which news, and records what became of them.

    The methods that record raise NovacronError; they are then called again.
    """

    def notices(self) -> Iterable[Notice]:
        """Return at most one notice for each route and type."""
        ...

    def still_counts(self, notice: Notice) -> Notice | None:
        """Return what is left of a notice that some addresses of its route have not taken.

        Addresses go that the route no longer has, and alerts that have ended since.
        """
        ...

    async def delivered(self, notice: Notice, problem: str) -> None:
        """Record a delivery; ``problem`` says who was left out, and is mostly empty."""
        ...

    async def failing(self, notice: Notice, why: str) -> None:
        """Record that some tries have failed. Others will follow."""
        ...

    async def given_up(self, notice: Notice, why: str, *, is_gone: bool) -> None:
        """Record that there is no further try; ``is_gone``: the receiver wants no more messages."""
        ...


class Composer:
    """Makes the messages of one replica; ``console`` returns the URL for their links."""

    def __init__(self, cell: str, console: Callable[[], str], clock: Clock) -> None:
        self._cell = cell
        self._console = console
        self._clock = clock

    def __call__(self, notice: Notice) -> Message:
        return Message(
            id=message_id(notice.route.id, notice.type, notice.alerts),
            type=notice.type,
            at=self._clock.now(),
            cell=self._cell,
            console=self._console(),
            route=notice.route.name,
            alerts=worst_first(notice.alerts.values()),
        )
