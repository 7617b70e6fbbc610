"""Sends a webhook its events, one a message, and tries refused ones again."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Coroutine, Iterator
from datetime import timedelta
from itertools import islice

from msgspec.structs import replace

from controlplane.features.alerts.notifications import JITTER, PAUSES_S
from controlplane.features.alerts.port import NotDelivered
from controlplane.features.webhooks.commands.deliveries import NoteOutcomes
from controlplane.features.webhooks.endpoint import message_id, standard_body
from controlplane.features.webhooks.reconcilers.feed import before, gap_event
from controlplane.features.webhooks.reconcilers.http_sender import HttpSender
from controlplane.features.webhooks.reconcilers.outage import PAUSE_MAX_S, WHY_CHARS_MAX
from controlplane.features.webhooks.reconcilers.sender import SenderDependencies
from controlplane.features.webhooks.reconcilers.window import Waiting, Window, may_be_message_fault
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.revisions import epoch_of
from controlplane.services.schemas.views import event_view
from shared.errors import Unavailable
from shared.records.history_entries import Event
from shared.records.webhooks import GAP, REFUSED_MAX, FailedDelivery, Position, Webhook

AT_ONCE_MAX = 8
# Refused messages that hang must leave room for new ones.
RETRIES_AT_ONCE_MAX = 4
# More is read when fewer events wait.
READ_AHEAD = 200
# Retries become due, and people ask for some, without anything else happening.
POLL_S = 1.0
TRIES_MAX = len(PAUSES_S) + 1


class WebhookSender(HttpSender):
    """A refused event holds the position back until it is recorded for another try."""

    def __init__(self, term: TermParts, outside: SenderDependencies, webhook: Webhook) -> None:
        super().__init__(term, outside, webhook)
        self._window = Window()
        self._wake, self._has_space = asyncio.Event(), asyncio.Event()
        self._under_way = 0
        self._retrying: set[int] = set()
        self._due: deque[FailedDelivery] = deque()
        self._poll_s = 0.0
        self._refused_count = 0
        # Outcomes that are not recorded yet, by ``seq``.
        self._refused: dict[int, FailedDelivery] = {}
        self._dead: dict[int, FailedDelivery] = {}
        self._taken: set[int] = set()

    async def send(self, tasks: asyncio.TaskGroup) -> None:
        loop = asyncio.get_running_loop()
        tasks.create_task(self._read())
        while True:
            self._wake.clear()
            for sending in self._next(loop.time()):
                self._under_way += 1
                tasks.create_task(sending).add_done_callback(self._ended)
            await self._until_woken()

    def position(self) -> Position:
        first = self._window.first()
        return self.feed.position if first is None else before(first)

    def outcomes(self) -> NoteOutcomes:
        return replace(
            super().outcomes(),
            refused=tuple(self._refused.values()),
            dead=tuple(self._dead.values()),
            taken=tuple(sorted(self._taken)),
        )

    def recorded(self, outcomes: NoteOutcomes) -> None:
        for each in outcomes.refused:
            if self._refused.get(each.seq) is each:
                del self._refused[each.seq]
                self._window.drop_refused(each.seq)
        for each in outcomes.dead:
            del self._dead[each.seq]
        self._taken.difference_update(outcomes.taken)
        self._poll_s = 0.0
        self._has_space.set()

    async def _until_woken(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(POLL_S):
                await self._wake.wait()

    async def _read(self) -> None:
        while True:
            while len(self._window) >= READ_AHEAD:
                self._has_space.clear()
                await self._has_space.wait()
            self._window.add(each for each in await self.feed.next() if isinstance(each, Event))
            self._wake.set()

    def _ended(self, _: object) -> None:
        self._under_way -= 1
        self._wake.set()
        self._has_space.set()

    def _next(self, now_s: float) -> Iterator[Coroutine[None, None, None]]:
        """Yield the sending of the messages whose turn has come."""
        last, room = self.outage.last, AT_ONCE_MAX - self._under_way
        if self.outage.is_gone or now_s < self.outage.quiet_until_s:
            return
        self._check_backlog(now_s)
        is_full = self._refused_count + len(self._refused) >= REFUSED_MAX
        if last is None or is_full or not self._window:
            # If the window has nothing to ask a receiver that is down with, one retry does.
            most = RETRIES_AT_ONCE_MAX if last is None else int(now_s >= self.outage.due_s)
            while self._due and room > 0 and len(self._retrying) < most:
                room -= 1
                self._retrying.add(self._due[0].seq)
                yield self._retry(self._due.popleft())
        if not is_full:
            for waiting in self._chosen(last, room, now_s):
                self._window.sending(waiting)
                yield self._send(waiting)

    def _chosen(self, last: NotDelivered | None, room: int, now_s: float) -> list[Waiting]:
        if last is None:
            return list(islice(self._window.ready(), room))
        if self._under_way:
            return []
        waiting = self._window.counter_check(last)
        if waiting is None and now_s >= self.outage.due_s:
            waiting = self._window.probe(last)
        return [] if waiting is None else [waiting]

    def _check_backlog(self, now_s: float) -> None:
        if now_s < self._poll_s:
            return
        self._poll_s, backlog, now = now_s + POLL_S / 2, self.backlog(), self.term.clock.now()
        self._refused_count = backlog.refused
        is_full = self._refused_count >= REFUSED_MAX
        busy = {*self._retrying, *self._refused, *self._dead, *self._taken}
        due = (each for each in backlog.retries if each.at <= now and each.seq not in busy)
        self._due = deque(each for each in due if each.tries or not is_full)

    async def _send(self, waiting: Waiting) -> None:
        try:
            await self._post(waiting.event)
        except NotDelivered as failure:
            if self._window.failed(waiting, failure, asyncio.get_running_loop().time()):
                self.outage.back_off(failure)
                self._refuse(waiting)
            else:
                self.outage.failed(failure)
        else:
            self._was_delivered(waiting)

    def _was_delivered(self, waiting: Waiting | None) -> None:
        self.delivered()
        for each in self._window.mark_delivered(waiting, asyncio.get_running_loop().time()):
            self._refuse(each)

    def _refuse(self, waiting: Waiting) -> None:
        event, failure = waiting.event, waiting.failure
        assert failure is not None, "what is refused has failed"
        gap = (event.data["from"], event.data["to"]) if event.kind == GAP else None
        # Tries while the receiver took nothing count as one.
        missed = FailedDelivery(seq=event.seq, at=event.at, tries=int(waiting.is_retried), gap=gap)
        self._note_try(missed, failure)

    async def _retry(self, missed: FailedDelivery) -> None:
        try:
            event = gap_event(missed.seq, *missed.gap) if missed.gap else await self._event(missed)
            if event is not None:
                await self._post(event)
                self._taken.add(missed.seq)
                self._was_delivered(None)
        except NotDelivered as failure:
            self._retry_failed(missed, failure)
        except Unavailable:
            self._put_off(missed, 0.0)
        finally:
            self._retrying.discard(missed.seq)

    async def _event(self, missed: FailedDelivery) -> Event | None:
        event = await self.feed.one(missed.seq)
        if isinstance(event, Event):
            return event
        why = "history no longer has its event"
        self._dead[missed.seq] = replace(missed, at=self.term.clock.now(), why=why)
        return None

    def _retry_failed(self, missed: FailedDelivery, failure: NotDelivered) -> None:
        if self.outage.last is None and may_be_message_fault(failure):
            self.outage.back_off(failure)
            self._note_try(missed, failure)
        else:
            self.outage.failed(failure)
            self._put_off(missed, failure.pause_s)

    def _put_off(self, missed: FailedDelivery, pause_s: float) -> None:
        """Try a message later, without counting a try that was not its fault."""
        later = self.term.clock.now() + timedelta(seconds=max(pause_s, PAUSE_MAX_S))
        self._refused[missed.seq] = replace(missed, at=later)

    def _note_try(self, missed: FailedDelivery, failure: NotDelivered) -> None:
        now, why = self.term.clock.now(), str(failure)[:WHY_CHARS_MAX]
        tried = replace(missed, at=now, tries=missed.tries + 1, why=why, status=failure.status)
        if tried.tries >= TRIES_MAX:
            self._dead[tried.seq] = tried
            return
        pause_s = PAUSES_S[tried.tries - 1] * self.term.rng.uniform(1, 1 + JITTER)
        later = now + timedelta(seconds=max(pause_s, failure.pause_s))
        self._refused[tried.seq] = replace(tried, at=later)

    async def _post(self, event: Event) -> None:
        view = event_view(event, epoch_of(self.term.state))
        # A gap has the number of its last event, which a replay may bring after all.
        name = f"{view.id}.gap" if event.kind == GAP else view.id
        body = standard_body(view.kind, view.at, view)
        await self.post(message_id(self.outside.cell, name), body)
