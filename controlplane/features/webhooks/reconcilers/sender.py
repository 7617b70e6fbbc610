"""Defines the base class of the senders for webhooks and sinks."""

from __future__ import annotations

import abc
from collections.abc import Callable

from msgspec import Struct

from controlplane.commands.upgrade import TOPOLOGY_LEVEL, has_level
from controlplane.features.webhooks.commands.deliveries import NoteOutcomes
from controlplane.features.webhooks.port import WebhookTransport
from controlplane.features.webhooks.reconcilers.feed import Feed, Selects
from controlplane.features.webhooks.reconcilers.outage import Outage
from controlplane.features.webhooks.sink_port import NoSinks, SinkTransport
from controlplane.reconcilers.term_parts import TermParts
from controlplane.store.history_reader import HistoryReader
from shared.records.webhooks import (
    POSITIONS,
    Backlog,
    Position,
    Positions,
    ReceiverOutage,
    Subscription,
    position_of,
)


class SenderDependencies(Struct, frozen=True, kw_only=True):
    """What senders need beside their term. ``console`` returns the URL for links."""

    reader: HistoryReader
    webhooks: WebhookTransport
    cell: str
    console: Callable[[], str]
    sinks: SinkTransport = NoSinks()


class Sender(abc.ABC):
    """Sends a subscription's entries. ``SendEvents`` polls and commits its progress each second.

    A sender serves one ``turn``: the subscription's generation, which is raised to restart sending.
    """

    def __init__(
        self,
        term: TermParts,
        dependencies: SenderDependencies,
        subscription: Subscription,
        selects: Selects,
    ) -> None:
        self.term = term
        self.dependencies = dependencies
        self.id = subscription.id
        self.turn = subscription.turn
        start = position_of(subscription, term.state.find(Positions, POSITIONS))
        self.feed = Feed(term.state, dependencies.reader, term.clock, selects, start)
        self.outage = Outage(term.clock, self.backlog().trouble)
        self._record_type = type(subscription)
        self._has_delivered = False

    @abc.abstractmethod
    async def run(self) -> None:
        """Send until cancelled, and close all connections then."""

    @abc.abstractmethod
    def position(self) -> Position:
        """Return the position from which a new leader must resume."""

    def backlog(self) -> Backlog:
        return self.term.state.find(Backlog, self.id) or Backlog(id=self.id)

    def delivered(self) -> None:
        """Note a delivery, which ends an outage and confirms the subscription."""
        self._has_delivered = True
        self.outage.mark_delivered()

    def outage_record(self) -> ReceiverOutage | None:
        return self.outage.outage_record()

    def outcomes(self) -> NoteOutcomes:
        """Return the command that stores the results which are not committed yet."""
        state = self.term.state
        record = state.find(self._record_type, self.id)
        if record is None or record.is_confirmed:
            # Only a later delivery counts after a failed test.
            self._has_delivered = False
        confirms = self._has_delivered and has_level(state, TOPOLOGY_LEVEL)
        return NoteOutcomes(
            subscription=self.id, turn=self.turn, trouble=self.outage_record(), confirms=confirms
        )

    def recorded(self, outcomes: NoteOutcomes) -> None:  # noqa: B027
        """Handle the commit of ``outcomes``."""
