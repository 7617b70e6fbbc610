"""Defines what the senders of all sinks have in common."""

from __future__ import annotations

import abc
import asyncio
import contextlib

from controlplane.features.alerts.port import NotDelivered
from controlplane.features.webhooks.reconcilers.feed import GATHER_S, Entry, Selects
from controlplane.features.webhooks.reconcilers.sender import Sender, SenderDependencies
from controlplane.reconcilers.term_parts import TermParts
from controlplane.store.history_filter import EntryFilter, EntryType, Owners, matches
from shared.records.event_sinks import EventSink
from shared.records.history_entries import AuditRecord, Event

# A long backlog leaves the event loop, and its threads, time for other work.
BETWEEN_READS_S = 0.002


def sink_selection(sink: EventSink) -> Selects:
    """Return what selects a sink's entries; the kind of an audit record is its action."""
    owners = Owners(sink.tenants) if sink.tenants else Owners(None, cell=True)
    events, audit = (
        EntryFilter(
            type=each, owners=owners, objects=sink.objects, names=sink.objects, kinds=sink.kinds
        )
        for each in (EntryType.EVENT, EntryType.AUDIT)
    )
    if not (sink.tenants or sink.objects or sink.kinds):
        types = (Event,) * sink.events + (AuditRecord,) * sink.audit
        return lambda entry: type(entry) in types

    def selects(entry: Entry) -> bool:
        if isinstance(entry, Event):
            return sink.events and matches(entry, events)
        return sink.audit and matches(entry, audit)

    return selects


class SinkSender(Sender):
    """Connects again after each failure: a sink has no dead letters, and skips nothing."""

    def __init__(self, term: TermParts, outside: SenderDependencies, sink: EventSink) -> None:
        super().__init__(term, outside, sink, sink_selection(sink))
        self.sink = sink

    async def run(self) -> None:
        while True:
            await self.outage.wait()
            try:
                await self.send()
            except NotDelivered as failure:
                self.outage.failed(failure)

    async def entries_until(self, end_s: float) -> list[Entry]:
        """Return the next entries, if any. Only the wait for new ones ends at ``end_s``."""
        if self.feed.is_at_end:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(end_s):
                    await self.term.state.changes.wait()
                    await asyncio.sleep(GATHER_S)
        entries = await self.feed.read()
        if not entries:
            await asyncio.sleep(BETWEEN_READS_S)
        return entries

    @abc.abstractmethod
    async def send(self) -> None:
        """Connect, and send until that fails. Raises NotDelivered."""
