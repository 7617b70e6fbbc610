"""Creates and deletes sinks, and records what people ask of them."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, require_level
from controlplane.features.webhooks.commands.deliveries import (
    begin_again,
    delete_subscription,
    put_backlog,
    set_confirmed,
)
from shared.errors import StateConflict
from shared.records.event_sinks import SINKS_MAX, EventSink, SinkType
from shared.records.webhooks import Backlog, Position


class CreateSink(Struct, frozen=True, kw_only=True, tag="create_event_sink"):
    """Returns the sink's id. Raises NameTaken, StateConflict, UpgradeUnfinished.

    ``sink`` is complete except for its id, its time and its ``start``.
    """

    sink: EventSink
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "sinks")
        sink, others = self.sink, list(transaction.all_of(EventSink))
        if len(others) >= SINKS_MAX:
            raise StateConflict(f"the limit of {SINKS_MAX} sinks is reached: delete one")
        for other in others:
            is_same = (other.url, other.stream) == (sink.url, sink.stream)
            if sink.stream and is_same and other.name != sink.name:
                raise StateConflict(
                    f"sink {other.name!r} writes to the stream {sink.stream}: choose another stream"
                )
        start = Position(transaction.last_seq(), transaction.now)
        return make_named(transaction, replace(sink, start=start), self.by)


class DeleteSink(Struct, frozen=True, kw_only=True, tag="delete_event_sink"):
    """Returns the sink's id. Raises NotFound."""

    sink_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        sink = transaction.resource(EventSink, self.sink_id)
        delete_subscription(transaction, sink)
        return delete_named(transaction, sink, self.by)


class NoteSinkTest(Struct, frozen=True, kw_only=True, tag="note_event_sink_test"):
    """A test has passed, so all that waits is sent now. Returns the id. Raises NotFound."""

    sink_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        sink = transaction.resource(EventSink, self.sink_id)
        if transaction.find(Backlog, sink.id) is not None:
            put_backlog(transaction, Backlog(id=sink.id))
            # Its start stays: a stream that was lost is filled from there.
            transaction.put(replace(sink, turn=sink.turn + 1))
        # The test of a stream publishes nothing, so it does not show that the user may.
        if sink.type is SinkType.SYSLOG:
            set_confirmed(transaction, sink.id, is_confirmed=True)
        transaction.audit("event_sink.test", sink.id, self.by, None)
        transaction.event("event_sink.tested", sink.id, self.by, tenant=None)
        return sink.id


class ReplaySink(Struct, frozen=True, kw_only=True, tag="replay_event_sink"):
    """Sends all from a position on again. Returns the sink's id. Raises NotFound."""

    sink_id: str
    since: Position
    by: Author

    def decide(self, transaction: Transaction) -> str:
        sink, since = transaction.resource(EventSink, self.sink_id), self.since.at.isoformat()
        begin_again(transaction, sink, self.since)
        transaction.audit("event_sink.replay", sink.id, self.by, None)
        transaction.event("event_sink.replayed", sink.id, self.by, tenant=None, since=since)
        return sink.id
