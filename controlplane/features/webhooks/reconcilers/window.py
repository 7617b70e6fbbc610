"""Decides which of a webhook's events are sent next, and which of them its receiver refuses. Pure.

A failure alone does not say whether the receiver is down or dislikes the message. So the message
keeps its place, and others are tried. Only one that fails while others are taken is *refused*: it
leaves the window and is tried again by itself. After an outage, all follow in order.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from http import HTTPStatus

from msgspec import Struct

from controlplane.features.alerts.notifications import PAUSES_S
from controlplane.features.alerts.port import NotDelivered
from shared.records.history_entries import Event

# If so many different messages fail in a row, the receiver takes none.
RECENT_FAILURES_MAX = 8
# Then only every fourth message that asks it is another than the first.
OTHER_EVERY = 4


class Waiting(Struct, eq=False):
    """An event that the receiver lacks. ``failure`` is that of its last try, at ``failed_s``.

    ``sent_at`` is how many messages were taken when that try began; ``is_retried``: another one was
    taken after it had failed. ``is_refused``: it waits only for that to be recorded.
    """

    event: Event
    is_sending: bool = False
    tries: int = 0
    failure: NotDelivered | None = None
    failed_s: float = 0.0
    sent_at: int = 0
    is_retried: bool = False
    is_refused: bool = False


def may_be_message_fault(failure: NotDelivered) -> bool:
    """Return whether a failure can be the fault of its message."""
    is_busy = failure.status == HTTPStatus.TOO_MANY_REQUESTS
    return failure.is_reached and not failure.is_gone and not is_busy


class Window:
    """The events that were read and are not done with, oldest first."""

    def __init__(self) -> None:
        self._waiting: dict[int, Waiting] = {}
        # Those that have failed since a message was taken.
        self._recent_failures: dict[int, Waiting] = {}
        self._taken = 0
        self._failures_in_a_row = 0
        self._probes = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def first(self) -> Event | None:
        return next((each.event for each in self._waiting.values()), None)

    def add(self, events: Iterable[Event]) -> None:
        self._waiting.update((event.seq, Waiting(event)) for event in events)

    def drop_refused(self, seq: int) -> None:
        if seq in self._waiting and self._waiting[seq].is_refused:
            del self._waiting[seq]

    def ready(self) -> Iterator[Waiting]:
        """Yield what can be sent to a receiver that works: the first event of each object."""
        objects: set[str] = set()
        for each in self._waiting.values():
            if not each.is_refused and each.event.object not in objects:
                objects.add(each.event.object)
                if not each.is_sending:
                    yield each

    def counter_check(self, last: NotDelivered) -> Waiting | None:
        """Return an event that can show at once that the receiver refuses only some."""
        if not may_be_message_fault(last) or len(self._recent_failures) >= RECENT_FAILURES_MAX:
            return None
        other = self._least_tried()
        return other if other is not None and other.event.seq not in self._recent_failures else None

    def probe(self, last: NotDelivered) -> Waiting | None:
        """Return the event by which to ask a receiver that takes nothing."""
        self._probes += 1
        wants_other = (
            len(self._recent_failures) < RECENT_FAILURES_MAX or self._probes % OTHER_EVERY == 0
        )
        if may_be_message_fault(last) and wants_other:
            return self._least_tried()
        return next(self.ready(), None)

    def sending(self, waiting: Waiting) -> None:
        waiting.is_sending, waiting.sent_at = True, self._taken

    def mark_delivered(self, waiting: Waiting | None, now_s: float) -> list[Waiting]:
        """Note that a message was taken; return those that this shows to be refused."""
        self._taken += 1
        self._failures_in_a_row = 0
        if waiting is not None:
            del self._waiting[waiting.event.seq]
            self._recent_failures.pop(waiting.event.seq, None)
        doubts, self._recent_failures = self._recent_failures.values(), {}
        for each in doubts:
            failure = each.failure
            if failure is not None and may_be_message_fault(failure):
                is_fresh = each.tries == 1 and now_s - each.failed_s < PAUSES_S[0]
                is_plain = (
                    failure.status > 0 and not failure.pause_s and len(doubts) < RECENT_FAILURES_MAX
                )
                each.is_refused = is_fresh and is_plain and not each.is_sending
                each.is_retried = not each.is_refused
        return [each for each in doubts if each.is_refused]

    def failed(self, waiting: Waiting, failure: NotDelivered, now_s: float) -> bool:
        """Note a failed try; return whether the message is refused."""
        waiting.is_sending, waiting.failure, waiting.failed_s = False, failure, now_s
        waiting.tries += 1
        is_alone = failure.status > 0 and not failure.pause_s and self._taken > waiting.sent_at
        self._failures_in_a_row += 1
        # One message that was taken amid an outage says nothing of all that have failed in it.
        is_again = waiting.is_retried and self._failures_in_a_row < RECENT_FAILURES_MAX
        waiting.is_refused = may_be_message_fault(failure) and (is_again or is_alone)
        if not waiting.is_refused:
            self._recent_failures[waiting.event.seq] = waiting
        return waiting.is_refused

    def _least_tried(self) -> Waiting | None:
        """Return an event that overtakes none of its object but those that have just failed."""
        seen, closed = set[str](), set[str]()
        found: list[tuple[bool, bool, float, int]] = []
        for seq, each in self._waiting.items():
            name = each.event.object
            if each.is_refused or name in closed:
                continue
            is_doubted = seq in self._recent_failures
            found.append((is_doubted, not is_doubted and name in seen, each.failed_s, seq))
            seen.add(name)
            if not is_doubted:
                closed.add(name)
        return self._waiting[min(found)[-1]] if found else None
