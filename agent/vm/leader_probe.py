"""Asks the leader whether it can commit changes at this moment."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator

from shared.errors import Disconnected
from shared.messages.protocol import Heartbeat

# A commit takes milliseconds, and a guest is off while its agent waits.
ANSWER_LIMIT_S = 3.0
# Each answer costs a commit, so callers within this time share one.
SHARED_FOR_S = 2.0

Send = Callable[[Heartbeat], Awaitable[None]]


class LeaderProbe:
    """Its heartbeats count down from -1, so that the answer to a periodic one proves nothing."""

    def __init__(self) -> None:
        self._send: Send | None = None
        self._number = 0
        self._waiting: dict[int, asyncio.Event] = {}
        self._is_in_sync = False
        self._confirming = asyncio.Lock()
        self._confirmed, self._confirmed_until_s = False, 0.0

    @contextlib.contextmanager
    def connected(self, send: Send) -> Iterator[None]:
        """Ask through a session for the length of the block."""
        self._send = send
        try:
            yield
        finally:
            self._send, self._is_in_sync, self._confirmed_until_s = None, False, 0.0

    def note_in_sync(self) -> None:
        """Record that this session has delivered the desired states of all VMs."""
        self._is_in_sync = True

    async def confirms_desired(self) -> bool:
        """Return whether the desired states are current, so that this node has not been fenced.

        A leader closes the session of a node that it records as off.
        """
        now_s = asyncio.get_running_loop().time
        async with self._confirming:
            if self._is_in_sync and now_s() >= self._confirmed_until_s:
                self._confirmed = await self.can_commit()
                self._confirmed_until_s = now_s() + SHARED_FOR_S
            return self._is_in_sync and self._confirmed

    async def can_commit(self) -> bool:
        """Return whether a leader has answered a question that was asked after this call began."""
        if self._send is None:
            return False
        number = self._number = self._number - 1
        answered = self._waiting[number] = asyncio.Event()
        try:
            async with asyncio.timeout(ANSWER_LIMIT_S):
                await self._send(Heartbeat(number=number, commit=True))
                await answered.wait()
        except (TimeoutError, Disconnected):
            return False
        finally:
            del self._waiting[number]
        return True

    def note_answer(self, number: int) -> None:
        if number in self._waiting:
            self._waiting[number].set()
