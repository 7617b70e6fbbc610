"""Sends events and audit records to a syslog server, at least once.

Syslog has no acknowledgements, and a successful write means only that the local kernel has the
bytes. But a server closes its side of a connection only after reading to EOF. So messages are sent
in *rounds*, each on its own connection, and two steps confirm a round:

1. The sender opens the next round's connection, and then shuts this round's down. When the server
   closes its side, it has read the round.
2. The next round's connection ends cleanly too. The same server process has therefore lived for
   another round, and has had time to write the messages.

Only then does the position pass the round. After a failure or a change of leader, all entries after
the position are sent again.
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

# After a failure, the server may get up to two rounds again.
ROUND_S = 5.0
# A short first round shows soon whether the server works.
FIRST_ROUND_S = 0.5
# Formatting this many messages blocks the event loop for about 3 ms.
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
    def __init__(self, term: TermParts, dependencies: SenderDependencies, sink: EventSink) -> None:
        super().__init__(term, dependencies, sink)
        self._confirmed = self.feed.position

    def position(self) -> Position:
        return self._confirmed

    async def send(self) -> None:
        previous_end = self.feed.position = self._confirmed
        connection = await self.dependencies.sinks.syslog(self.sink.url)
        try:
            has_messages = await self._send_round(connection, min(FIRST_ROUND_S, ROUND_S))
            has_sent = had_sent = True
            while True:
                if has_sent or had_sent:
                    connection, earlier = (
                        await self.dependencies.sinks.syslog(self.sink.url),
                        connection,
                    )
                    with contextlib.closing(earlier):
                        await earlier.finish()
                    self.outage.mark_delivered()
                    if has_messages:
                        self.delivered()
                self._confirmed = previous_end if has_sent else self.feed.position
                previous_end, had_sent = self.feed.position, has_sent
                has_sent = has_messages = await self._send_round(connection, ROUND_S)
        finally:
            connection.close()

    async def _send_round(self, connection: SyslogConnection, length_s: float) -> bool:
        """Send the entries that arrive within ``length_s``; return whether there were any."""
        loop, has_sent = asyncio.get_running_loop(), False
        end_s = loop.time() + length_s
        while loop.time() < end_s:
            entries = await self.entries_until(end_s)
            cell, epoch = self.dependencies.cell, epoch_of(self.term.state)
            for first in range(0, len(entries), MESSAGES_AT_ONCE):
                batch = entries[first : first + MESSAGES_AT_ONCE]
                await connection.send([message_of(entry, cell, epoch) for entry in batch])
                await asyncio.sleep(BETWEEN_READS_S)
                has_sent = True
        connection.check()
        return has_sent
