"""Sends events and audit records to a log server, which acknowledges nothing.

A write says only that the own kernel has the bytes. The server may hang with them in its buffer, or
the network may drop them, and neither shows. But a server ends its side of a connection only after
it has read to the end. So messages go in *rounds*, each over a connection of its own:

1. The next round's connection is opened, then the present one is finished: the server has read it.
2. The next one is finished, too: the same process has lived for a round, and has had time to write.

Only then does the position pass the round. After a failure, or under another leader, all after the
position is sent again.
"""

from __future__ import annotations

import asyncio
import contextlib

from msgspec.structs import asdict

from controlplane.features.webhooks import sink_messages
from controlplane.features.webhooks.reconcilers.feed import Entry
from controlplane.features.webhooks.reconcilers.sender import SenderDependencies
from controlplane.features.webhooks.reconcilers.sink_sender import BETWEEN_READS_S, SinkSender
from controlplane.features.webhooks.sink_port import SyslogConnection
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.revisions import epoch_of
from controlplane.services.schemas.audit_views import audit_view
from controlplane.services.schemas.views import event_view
from shared.records.event_sinks import EventSink
from shared.records.history_entries import Event
from shared.records.webhooks import GAP, Position

# Up to two rounds come twice after a failure.
ROUND_S = 5.0
# The first one shows soon whether the server works.
FIRST_ROUND_S = 0.5
# Composing them takes about 3 ms, for which the event loop waits.
MESSAGES_AT_ONCE = 250


def message_of(entry: Entry, cell: str, epoch: int) -> bytes:
    """Return an entry as the API shows it; an audit record also has its place in the chain."""
    if isinstance(entry, Event):
        priority = sink_messages.GAP_WARNING if entry.kind == GAP else sink_messages.EVENT
        view = event_view(entry, epoch)
        return sink_messages.syslog_message(priority, entry.at, cell, "event", view)
    content = {**asdict(audit_view(entry, epoch)), "number": entry.number}
    priority = sink_messages.AUDIT_REFUSAL if entry.refused else sink_messages.AUDIT
    return sink_messages.syslog_message(priority, entry.at, cell, "audit", content)


class SyslogSender(SinkSender):
    def __init__(self, term: TermParts, outside: SenderDependencies, sink: EventSink) -> None:
        super().__init__(term, outside, sink)
        self._safe = self.feed.position

    def position(self) -> Position:
        return self._safe

    async def send(self) -> None:
        read = self.feed.position = self._safe
        line = await self.outside.sinks.syslog(self.sink.url)
        try:
            has_messages = await self._round(line, min(FIRST_ROUND_S, ROUND_S))
            has_sent = had_sent = True
            while True:
                if has_sent or had_sent:
                    line, earlier = await self.outside.sinks.syslog(self.sink.url), line
                    with contextlib.closing(earlier):
                        await earlier.finish()
                    self.outage.mark_delivered()
                    if has_messages:
                        self.delivered()
                self._safe = read if has_sent else self.feed.position
                read, had_sent = self.feed.position, has_sent
                has_sent = has_messages = await self._round(line, ROUND_S)
        finally:
            line.close()

    async def _round(self, line: SyslogConnection, length_s: float) -> bool:
        """Send what comes within some time; return whether anything did."""
        loop, has_sent = asyncio.get_running_loop(), False
        end_s = loop.time() + length_s
        while loop.time() < end_s:
            entries = await self.entries_until(end_s)
            cell, epoch = self.outside.cell, epoch_of(self.term.state)
            for first in range(0, len(entries), MESSAGES_AT_ONCE):
                some = entries[first : first + MESSAGES_AT_ONCE]
                await line.send([message_of(each, cell, epoch) for each in some])
                await asyncio.sleep(BETWEEN_READS_S)
                has_sent = True
        line.check()
        return has_sent
