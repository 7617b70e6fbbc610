"""Sends each route its news, and repeats what a receiver has not taken.

News wait a few seconds, so that a storm is one message. A message is repeated unchanged, at growing
intervals; further news take its place. Every route has its own turn, so that no receiver waits for
another one. All state is in memory: what was delivered is recorded by ``Notifications``, which
knows after a restart what is left.
"""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable
from functools import partial

from msgspec.structs import replace

from controlplane.features.alerts.mail_retries import Repeats
from controlplane.features.alerts.messages import Message, MessageType
from controlplane.features.alerts.notifications import (
    JITTER,
    PAUSES_S,
    TRIES_UNTIL_SHOWN,
    Composer,
    Notice,
    Notifications,
)
from controlplane.features.alerts.port import DeliveredInPart, DeliveryFailed, Receivers
from shared.errors import LeadershipLost, NovacronError
from shared.records.alerts import AlertRoute

log = logging.getLogger("controlplane.alerts.sender")

POLL_S = 2.0
GROUP_S = 10.0


class _Batch:
    """The news for a route, of one type, from their first sight until they are delivered.

    ``failures`` counts the failed tries since the last news, ``failures_in_all`` all of them.
    """

    def __init__(self, notice: Notice, due_s: float) -> None:
        self.notice = notice
        self.due_s = due_s
        self.message: Message | None = None
        self.failures = 0
        self.failures_in_all = 0
        self.quiet_until_s = 0.0
        self.is_sending = False
        self.is_shown = False
        # Records what became of the message, once that is known.
        self.record: Callable[[], Awaitable[None]] | None = None

    @property
    def is_bound(self) -> bool:
        """Whether its news must stay as they are."""
        return self.is_sending or self.record is not None

    def take(self, notice: Notice, now_s: float) -> None:
        """Take the latest news; further ones do not wait for the next try of the others."""
        added = notice.alerts.keys() - self.notice.alerts.keys()
        if notice.alerts.keys() != self.notice.alerts.keys():
            self.message = None
        if self.message is not None:
            # What is recorded as told is what the message says, not what has become of it.
            notice = replace(notice, alerts=self.notice.alerts)
        self.notice = notice
        if added and self.failures:
            self.failures = 0
            self.due_s = min(self.due_s, max(now_s + GROUP_S, self.quiet_until_s))


class Sender:
    def __init__(
        self,
        news: Notifications,
        receivers: Receivers,
        compose: Composer,
        rng: random.Random,
    ) -> None:
        self._news = news
        self._receivers = receivers
        self._compose = compose
        self._rng = rng
        self._batches: dict[tuple[str, MessageType], _Batch] = {}
        self._repeats = Repeats(news, self._deliver, compose, rng)

    async def run(self) -> None:
        """Send until cancelled. Raises LeadershipLost."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                now_s = asyncio.get_running_loop().time()
                for turn in self._due(now_s):
                    turn.is_sending = True
                    tasks.create_task(self._send(turn))
                for key in self._repeats.due(now_s):
                    tasks.create_task(self._repeats.send(key))
                await asyncio.sleep(POLL_S)

    def _due(self, now_s: float) -> list[_Batch]:
        """Take the latest news, and return the turns that have come."""
        turns: dict[tuple[str, MessageType], _Batch] = {}
        for notice in self._news.notices():
            key = notice.route.id, notice.type
            turn = self._batches.get(key)
            if turn is None:
                turn = _Batch(notice, now_s + GROUP_S)
            elif not turn.is_bound:
                turn.take(notice, now_s)
            turns[key] = turn
        # What is under way ends by itself; its news may no longer count.
        self._batches = {k: t for k, t in self._batches.items() if t.is_bound} | turns
        return [t for t in self._batches.values() if not t.is_sending and t.due_s <= now_s]

    async def _send(self, turn: _Batch) -> None:
        notice = turn.notice
        if turn.message is None:
            turn.message = self._compose(notice)
        try:
            if turn.record is None:
                await self._try(turn, turn.message)
            if turn.record is not None:
                await turn.record()
                del self._batches[notice.route.id, notice.type]
        except LeadershipLost:
            raise
        except NovacronError as error:
            log.warning(
                "cannot record the message to alert route %s yet: %s",
                notice.route.name,
                error,
            )
            if turn.record is not None:
                self._wait(turn, PAUSES_S[0])
        finally:
            turn.is_sending = False

    async def _try(self, turn: _Batch, message: Message) -> None:
        notice = turn.notice
        try:
            problem = await self._deliver(notice.route, message)
        except DeliveredInPart as refused:
            turn.record = partial(self._news.delivered, notice, refused.problem)
            self._repeats.add(notice, refused)
        except DeliveryFailed as failed:
            await self._failed(turn, failed)
        else:
            turn.record = partial(self._news.delivered, notice, problem)

    async def _deliver(self, route: AlertRoute, message: Message) -> str:
        try:
            return await self._receivers.deliver(route, message)
        except DeliveryFailed:
            raise
        except Exception as error:  # no answer of a receiver may end the leader's term
            log.exception("cannot send to alert route %s", route.name)
            raise DeliveryFailed(f"this replica cannot send it: {error!r}") from error

    async def _failed(self, turn: _Batch, failed: DeliveryFailed) -> None:
        """Plan the next try, or give up."""
        turn.failures += 1
        turn.failures_in_all += 1
        notice, why = turn.notice, str(failed)
        log.warning(
            "alert route %s has not taken message %s (try %d): %s",
            *(notice.route.name, turn.message and turn.message.id, turn.failures, why),
        )
        if failed.is_gone or turn.failures > len(PAUSES_S):
            turn.record = partial(self._news.given_up, notice, why, is_gone=failed.is_gone)
            return
        pause_s = PAUSES_S[turn.failures - 1] * self._rng.uniform(1, 1 + JITTER)
        self._wait(turn, max(pause_s, failed.pause_s))
        turn.quiet_until_s = asyncio.get_running_loop().time() + failed.pause_s
        if turn.failures_in_all >= TRIES_UNTIL_SHOWN and not turn.is_shown:
            await self._news.failing(notice, why)
            turn.is_shown = True

    def _wait(self, turn: _Batch, pause_s: float) -> None:
        turn.due_s = asyncio.get_running_loop().time() + pause_s
