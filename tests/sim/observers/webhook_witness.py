"""Judges what webhooks' receivers get, by what etcd has committed and ``GET /events`` shows."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from typing import Any

from shared.records.history_entries import Event
from shared.records.webhooks import Backlog, DeadLetters, FailedDelivery, Positions, Webhook
from tests.sim.components.clocks import RATES
from tests.sim.components.webhook_transport import Message, Receiver
from tests.sim.invariants import Violation
from tests.sim.observers.events import Committed, SimEvent

AT_ONCE_MAX = 8
TRIES = 10
# A second on the fastest clock.
NOTES_APART_S = 1.0 / max(RATES)

NEVER_MORE = "receiver_gets_only_its_events"
SAME_ID = "repeat_has_the_same_id"
IN_ORDER = "events_of_an_object_come_in_order"
AT_ONCE = "few_messages_at_a_time"
SELDOM = "positions_are_noted_seldom"
NOTHING_PASSED = "position_passes_nothing"
REALLY_REFUSED = "dead_letter_was_refused"
ALL_ARRIVE = "receiver_gets_all_its_events"


class Subscriber:
    """A webhook as etcd has it, and the events that it is ``owed``, by ``seq``."""

    def __init__(self, webhook: Webhook, receiver: Receiver) -> None:
        self.webhook = webhook
        self.receiver = receiver
        self.start = self.position = webhook.start.seq
        self.owed: dict[int, Event] = {}
        # The event of the same object before each.
        self.earlier: dict[int, int] = {}
        self._last_of: dict[str, int] = {}
        self.ids: dict[int, str] = {}
        self.backlog = Backlog(id=webhook.id)
        self.dead: tuple[FailedDelivery, ...] = ()

    def offer(self, event: Event) -> None:
        prefixes = tuple(kind.removesuffix("*") for kind in self.webhook.kinds) or ""
        is_seen = self.webhook.tenant in ("", event.tenant)
        if event.seq > self.start and is_seen and event.kind.startswith(prefixes):
            self.owed[event.seq] = event
            if event.object in self._last_of:
                self.earlier[event.seq] = self._last_of[event.object]
            self._last_of[event.object] = event.seq

    def lacks(self, seq: int) -> bool:
        """Return whether an event has not arrived, and no gap that was sent stands for it."""
        if seq in self.receiver.has:
            return False
        at = self.owed[seq].at
        gaps = (each for each in self.receiver.gaps() if seq <= each.seq)
        return not any(datetime.fromisoformat(each.data["data"]["from"]) <= at for each in gaps)

    def is_noted(self, seq: int) -> bool:
        noted = (*self.backlog.retries, *self.dead)
        return any(each.seq == seq or (each.gap and seq <= each.seq) for each in noted)


class WebhookWitness:
    """``subscribers`` are by the name that a webhook shares with its receiver."""

    def __init__(self, stop: Callable[[Violation], None]) -> None:
        self._stop = stop
        self.receivers: dict[str, Receiver] = {}
        self.subscribers: dict[str, Subscriber] = {}
        self._by_id: dict[str, Subscriber] = {}
        self._events: list[Event] = []
        self._noted: tuple[str, float] = ("", 0.0)

    def take(self, event: SimEvent) -> None:
        if not isinstance(event, Committed):
            return
        for _, _, record in event.records:
            if isinstance(record, Webhook) and record.id not in self._by_id:
                self._subscribe(record)
        for entry in event.history:
            if isinstance(entry, Event):
                self._events.append(entry)
                for each in self.subscribers.values():
                    each.offer(entry)
        for kind, record_id, record in event.records:
            if kind is Backlog:
                found = record if isinstance(record, Backlog) else Backlog(id=record_id)
                self._by_id[record_id].backlog = found
            elif isinstance(record, DeadLetters):
                self._judge_letters(self._by_id[record_id], record.letters)
        for _, _, record in event.records:
            if isinstance(record, Positions):
                self._judge_positions(record, event)

    def sent(self, receiver: Receiver, message: Message) -> None:
        """Judge a message that a replica begins to send."""
        it, seq = self.subscribers[receiver.name], message.seq
        what = f"{receiver.name} is sent {message.data}"
        if receiver.most_at_once > AT_ONCE_MAX:
            self._stop(Violation(AT_ONCE, f"{what}, as one of {receiver.most_at_once}"))
        if it.ids.setdefault(seq, message.id) != message.id:
            self._stop(Violation(SAME_ID, f"{what} as {message.id}, before as {it.ids[seq]}"))
        if message.is_gap:
            return
        if seq not in it.owed:
            self._stop(Violation(NEVER_MORE, what))
        earlier = it.earlier.get(seq)
        if earlier is not None and not receiver.failed[earlier] and it.lacks(earlier):
            is_in_gap = any(each.is_gap and earlier <= each.seq for each in receiver.sent)
            if not is_in_gap:
                self._stop(Violation(IN_ORDER, f"{what} before {it.owed[earlier]} was tried"))

    def complaints(self, last_seq: int) -> Iterator[str]:
        """Yield what keeps the webhooks from being at rest.

        A position whose note added to history would never be at its end.
        """
        for name, it in self.subscribers.items():
            if it.position < last_seq:
                yield f"{name} is at {it.position}, history at {last_seq}"
            dead = {each.seq for each in it.dead}
            if lacking := [seq for seq in it.owed if seq not in dead and it.lacks(seq)]:
                yield f"{name} lacks the events {lacking}"
            if it.backlog.retries or it.backlog.trouble is not None:
                yield f"{name} has {it.backlog}"

    def compare(self, name: str, shown: Sequence[dict[str, Any]]) -> None:
        """Judge all that a receiver has got by what ``GET /events`` shows its tenant."""
        it, events = self.subscribers[name], {each["seq"]: each for each in shown}
        for message in it.receiver.sent:
            if message.data != events.get(message.seq):
                what = f"{name} was sent {message.data}, not {events.get(message.seq)}"
                self._stop(Violation(NEVER_MORE, what))
        if lacking := events.keys() - it.receiver.has - {each.seq for each in it.dead}:
            self._stop(Violation(ALL_ARRIVE, f"{name} lacks the events {sorted(lacking)}"))
        if len(set(it.ids.values())) < len(it.ids):
            self._stop(Violation(SAME_ID, f"{name} was sent different events with one id"))

    def _subscribe(self, webhook: Webhook) -> None:
        it = Subscriber(webhook, self.receivers[webhook.name])
        self.subscribers[webhook.name] = self._by_id[webhook.id] = it
        for event in self._events:
            it.offer(event)

    def _judge_letters(self, it: Subscriber, letters: tuple[FailedDelivery, ...]) -> None:
        it.dead = letters
        for each in letters:
            if it.receiver.failed[each.seq] < TRIES or not it.receiver.refusals[each.seq]:
                tries = it.receiver.failed[each.seq]
                what = f"{it.receiver.name} has {each} after {tries} failed tries"
                self._stop(Violation(REALLY_REFUSED, what))

    def _judge_positions(self, positions: Positions, commit: Committed) -> None:
        writer, before_s = self._noted
        self._noted = commit.writer, commit.time_s
        if writer == commit.writer and commit.time_s - before_s < NOTES_APART_S:
            self._stop(Violation(SELDOM, f"again after {commit.time_s - before_s:.3f} s"))
        for webhook_id, position in positions.of.items():
            it = self._by_id[webhook_id]
            for seq in (each for each in it.owed if it.position < each <= position.seq):
                if it.lacks(seq) and not it.is_noted(seq):
                    what = f"{it.receiver.name} is at {position.seq} and lacks {it.owed[seq]}"
                    self._stop(Violation(NOTHING_PASSED, what))
            it.position = position.seq
