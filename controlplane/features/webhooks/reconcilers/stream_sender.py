"""Sends events to a stream of NATS JetStream, each once.

Each message says up to which ``seq`` it has the events, and the stream takes it only after the
message that its sender expects. So the stream, not the recorded position, says where to go on: a
message whose answer was lost is not sent again, and one that the stream has lost is.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from datetime import timedelta

from controlplane.commands.read_barrier import ReadBarrier
from controlplane.features.alerts.port import NotDelivered
from controlplane.features.webhooks.reconcilers.feed import Entry
from controlplane.features.webhooks.reconcilers.sender import SenderDependencies
from controlplane.features.webhooks.reconcilers.sink_sender import SinkSender
from controlplane.features.webhooks.sink_client import open_stream
from controlplane.features.webhooks.sink_messages import batches, position_in, stream_headers
from controlplane.features.webhooks.sink_port import StreamConnection, StreamEnd
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.revisions import epoch_of
from controlplane.services.schemas.views import event_views
from shared.errors import NovacronError
from shared.records.event_sinks import EventSink
from shared.records.history_entries import Event
from shared.records.webhooks import Position

# Without events, the stream is asked this often whether it still ends as it did.
POLL_S = 10.0
# If the filters have passed over all entries for so long, a message without events says so. The
# next leader would read them again otherwise, and after 30 days take them for a gap.
MARK_AFTER = timedelta(hours=1)


class StreamSender(SinkSender):
    def __init__(self, term: TermParts, outside: SenderDependencies, sink: EventSink) -> None:
        super().__init__(term, outside, sink)
        # The stream has all events up to ``_reached``; its last message says ``_written``.
        self._reached = self._written = self.feed.position
        self._number = self._room = 0

    def position(self) -> Position:
        return self._reached

    async def send(self) -> None:
        async with open_stream(self.outside.sinks, self.term.encryptor, self.sink) as line:
            await self._follow(await line.end())
            loop = asyncio.get_running_loop()
            look_s = loop.time() + POLL_S
            while True:
                if self.feed.is_at_end:
                    self.outage.mark_delivered()
                entries = await self.entries_until(look_s)
                if entries or self._is_mark_due():
                    await self._append(line, entries)
                    look_s = loop.time() + POLL_S
                self._reached = self.feed.position
                if loop.time() >= look_s:
                    if (end := await line.end()).number != self._number:
                        await self._follow(end)
                    look_s = loop.time() + POLL_S

    async def _follow(self, end: StreamEnd) -> None:
        """Go on where a stream ends. Raises NotDelivered."""
        try:
            # After the stream was asked: what a later leader has written is never continued.
            await self.term.applier.submit(ReadBarrier())
        except NovacronError as error:
            raise NotDelivered(
                f"the replica that sends is not sure that it leads: {error}"
            ) from error
        position = position_in(end, self.outside.cell, self.sink)
        if position is None:
            # One that never had a message is new, or has lost all; from another, all has expired.
            position = self._reached if end.number else self.sink.start
        if position.seq > self.term.state.last_seq:
            raise NotDelivered(
                f"the stream {self.sink.stream} has later events than this cell, so a restored "
                "copy of the cell writes there: stop one of them, or use another --stream"
            )
        self._number, self._room = end.number, end.room
        self._reached = self._written = self.feed.position = position

    def _is_mark_due(self) -> bool:
        has_moved = self.feed.is_at_end and self.feed.position.seq > self._written.seq
        return has_moved and self.term.clock.now() - self._written.at >= MARK_AFTER

    async def _append(self, line: StreamConnection, entries: Sequence[Entry]) -> None:
        epoch = epoch_of(self.term.state)
        views = event_views([each for each in entries if type(each) is Event], epoch)
        for count, body in batches(views, self._room):
            last = self.feed.position
            if count < len(views):
                last = Position(views[count - 1].seq, views[count - 1].at)
            headers = stream_headers(self.outside.cell, self.sink, self._written, last)
            await line.append(self._number, headers, body)
            self._number += 1
            self._reached = self._written = last
            self.delivered()
