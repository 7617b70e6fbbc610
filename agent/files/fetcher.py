"""Copies files to this node: over one connection after the other, until the copies are flushed.

A copy that broke off starts again from the beginning.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from agent.hypervisor.disks import GuestDisks, OnProgress
from agent.pools.markers import PoolMarkers
from agent.relay.port import Relays, RelayTarget
from shared.errors import (
    HypervisorError,
    HypervisorUnavailable,
    NovacronError,
    StateConflict,
    Unavailable,
)
from shared.messages.file_orders import FetchFiles

log = logging.getLogger(__name__)

# A libvirtd that died is back after this pause; the other node's tokens are few.
PAUSE_S = 5.0
# As many as another node allows connections.
LOCAL_ATTEMPTS = 4


class FileFetch:
    """One piece of work. ``order`` may be replaced by a repeated one, which has newer tokens.

    ``clear`` deletes what an earlier attempt, or an earlier agent, has left of the copies. The
    flush may wait for ``flush_within_s``, so that it serves other fetches too.
    """

    def __init__(
        self,
        order: FetchFiles,
        clear: Callable[[], Awaitable[None]],
        on_progress: OnProgress = lambda done, total: None,
        flush_within_s: float = 0.0,
    ) -> None:
        self.order = order
        self.clear = clear
        self.flush_within_s = flush_within_s
        self.bytes_done = 0
        self.bytes_total = 0
        self._on_progress = on_progress

    def note_progress(self, done: int, total: int) -> None:
        self.bytes_done, self.bytes_total = done, total
        self._on_progress(done, total)


class FileFetcher:
    """Runs the fetches of one node. The images below their files must be here already."""

    def __init__(self, disks: GuestDisks, relays: Relays, markers: PoolMarkers) -> None:
        self._markers = markers
        self._disks = disks
        self._relays = relays
        self._flushing = asyncio.Lock()
        self._flushes_started = 0
        self._last_flush = 0
        self._flushed = asyncio.Event()

    async def run(self, fetch: FileFetch) -> None:
        """Return once all copies are compared and flushed. Raises HypervisorError.

        Nothing is written any more once this has ended, also by cancellation. The caller deletes
        what is left of the copies then.
        """
        peer = fetch.order.peer
        tried: dict[str, None] = {}
        fault: NovacronError = StateConflict(f"{peer} no longer exports the files")
        while (
            name := next((n for n in _attempts(fetch.order) if n not in tried), None)
        ) is not None:
            if tried:
                await asyncio.sleep(PAUSE_S)
            tried[name] = None
            try:
                await self._markers.check_new_disks(file.copy.pool for file in fetch.order.files)
                await fetch.clear()
                await self._copy(fetch, name)
                await self.flush(fetch.flush_within_s)
                return
            except (HypervisorUnavailable, Unavailable) as error:
                log.warning("%s: retrying the file transfer: %s", fetch.order.vm, error)
                fault = error
            except NovacronError as error:
                fault = error
                break
        # Not a passing fault: all attempts are used up.
        origin = "" if fetch.order.offer is None else f" from {peer}"
        raise HypervisorError(f"cannot copy its files{origin}: {fault}") from fault

    async def copy_here(
        self, order: FetchFiles, clear: Callable[[], Awaitable[None]], on_progress: OnProgress
    ) -> None:
        """Do the same as ``run``, for an order without an offer."""
        await self.run(FileFetch(order, clear, on_progress))

    async def flush(self, within_s: float = 0.0) -> None:
        """Return once all that was written before this call is on disk.

        A flush is one of the whole node, and dear: any that begins after this call will do, and
        this call begins its own only after ``within_s``.
        """
        needed = self._flushes_started + 1
        try:
            async with asyncio.timeout(within_s):
                while self._last_flush < needed:
                    await self._flushed.wait()
        except TimeoutError:
            async with self._flushing:
                if self._last_flush < needed:
                    self._flushes_started += 1
                    await self._disks.flush()
                    self._last_flush = self._flushes_started
                    self._flushed.set()
                    self._flushed.clear()

    async def _copy(self, fetch: FileFetch, name: str) -> None:
        order = fetch.order
        if order.offer is None:
            await self._disks.fetch(None, order.files, fetch.note_progress, order.mib_per_s)
            return
        target, token = RelayTarget(order.offer.relay, order.peer), order.offer.tokens.get(name)
        if token is None:
            raise Unavailable(f"{order.peer} has revoked a token")
        copying = None
        try:
            uri = await self._relays.open(name, target, token, for_agent=True)
            copying = asyncio.ensure_future(
                self._disks.fetch(uri, order.files, fetch.note_progress, order.mib_per_s)
            )
            await asyncio.shield(copying)
        finally:
            try:
                # First of all: this ends a wait for the other node.
                await self._relays.close(name)
            finally:
                if copying is not None:
                    copying.cancel()
                    await asyncio.gather(copying, return_exceptions=True)


def _attempts(order: FetchFiles) -> list[str]:
    """Return a name for each attempt: that of its relay, if it needs one."""
    if order.offer is None:
        return [str(number) for number in range(LOCAL_ATTEMPTS)]
    return list(order.offer.tokens)
