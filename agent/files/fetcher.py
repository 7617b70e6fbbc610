"""Copies files to this node: over one connection after the other, until the copies are flushed.

A direct copy resumes at its checkpoint. A copy through libvirt starts again from the beginning.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Collection

from msgspec.structs import replace

from agent.hypervisor.direct_copies import CopyOutdated, DirectCopies
from agent.hypervisor.disks import GuestDisks, OnProgress
from agent.pools.markers import PoolMarkers
from agent.relay.port import Relays, RelayTarget, require_path
from shared.errors import (
    HypervisorError,
    HypervisorUnavailable,
    NovacronError,
    StateConflict,
    Unavailable,
)
from shared.journals.migration import CopyFigures
from shared.messages.file_orders import FetchFiles
from shared.messages.queries import MigrationNetworkDown, MigrationPath, PathTest
from shared.parts.attachments import PoolFile
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# A libvirtd that died is back after this pause; the other node's tokens are few.
PAUSE_S = 5.0
# As many as another node allows connections.
LOCAL_ATTEMPTS = 4
# A direct copy that has a checkpoint waits this long for progress: the other node may be booting.
RESUME_LIMIT_S = 900.0 * TIMEOUT_FACTOR
# One that has none fails sooner: a firewall may block the port.
BEGIN_LIMIT_S = 30.0 * TIMEOUT_FACTOR
# A guest's start changes the times of its backing files once, and those of its top files forever.
RESTARTS_MAX = 3


class FileFetch:
    """One piece of work. ``order`` may be replaced by a repeated one, which has newer tokens.

    ``clear`` deletes what an earlier attempt, or an earlier agent, has left of the copies.
    ``figures`` are those of a direct copy.
    """

    def __init__(
        self,
        order: FetchFiles,
        clear: Callable[[], Awaitable[None]],
        on_progress: OnProgress = lambda done, total: None,
    ) -> None:
        self.order = order
        self.clear = clear
        self.attempts = 0
        self.figures: CopyFigures | None = None
        self.bytes_done = 0
        self.bytes_total = 0
        self._on_progress = on_progress

    def note_progress(self, done: int, total: int) -> None:
        self.bytes_done, self.bytes_total = done, total
        self._on_progress(done, total)


class _Retries:
    """Decides whether a fetch gets another attempt."""

    def __init__(self, fetch: FileFetch) -> None:
        self._fetch = fetch
        self._tried: set[str] = set()
        self._restarts = 0
        self._furthest_bytes = 0
        self._progressed_s = asyncio.get_running_loop().time()

    def next_name(self) -> str | None:
        """Return the name of the next attempt, which is that of its relay if it needs one."""
        offer = self._fetch.order.offer
        if offer is not None and offer.direct:
            return next(iter(offer.tokens))
        names = map(str, range(LOCAL_ATTEMPTS)) if offer is None else offer.tokens
        name = next((name for name in names if name not in self._tried), None)
        self._tried.add(name or "")
        return name

    def may_continue(self, *, can_resume: bool) -> bool:
        """Return whether to go on after an interruption: as long as that leads to progress."""
        now_s, offer = asyncio.get_running_loop().time(), self._fetch.order.offer
        if self._fetch.bytes_done > self._furthest_bytes:
            self._furthest_bytes, self._progressed_s = self._fetch.bytes_done, now_s
        limit_s = RESUME_LIMIT_S if can_resume else BEGIN_LIMIT_S
        return offer is None or not offer.direct or now_s - self._progressed_s < limit_s

    def may_restart(self) -> bool:
        self._restarts += 1
        self._fetch.bytes_done = 0
        self._furthest_bytes, self._progressed_s = 0, asyncio.get_running_loop().time()
        return self._restarts <= RESTARTS_MAX


class FileFetcher:
    """Runs the fetches of one node. The images below their files must be here already."""

    def __init__(
        self,
        disks: GuestDisks,
        relays: Relays,
        markers: PoolMarkers,
        direct: DirectCopies | None = None,
    ) -> None:
        self._markers = markers
        self._disks = disks
        self._relays = relays
        self._direct = direct

    async def run(self, fetch: FileFetch) -> None:
        """Return once all copies are compared and flushed. Raises HypervisorError.

        Nothing is written any more once this has ended, also by cancellation. The caller then
        calls ``forget``, and deletes what is left of the copies. If the agent stops instead, the
        next one resumes the fetch.
        """
        peer, work, retries = fetch.order.peer, fetch.order.work, _Retries(fetch)
        fault: NovacronError = StateConflict(f"{peer} no longer exports the files")
        is_outdated = False
        while (name := retries.next_name()) is not None:
            if fetch.attempts:
                await asyncio.sleep(PAUSE_S)
            fetch.attempts += 1
            try:
                if is_outdated:
                    await self.forget(work)
                    is_outdated = False
                await self._attempt_on_path(fetch, name)
                return
            except CopyOutdated as error:
                fault, is_outdated, goes_on = error, True, retries.may_restart()
            except MigrationNetworkDown as error:
                fault = error
                goes_on = self.can_resume(work) and retries.may_continue(can_resume=True)
            except (HypervisorUnavailable, Unavailable) as error:
                fault, goes_on = error, retries.may_continue(can_resume=self.can_resume(work))
            except NovacronError as error:
                fault, goes_on = error, False
            if not goes_on:
                break
            log.warning("%s: retrying the file transfer: %s", fetch.order.vm, fault)
        # After a failed write or flush, the page cache may hide what the storage has lost.
        with contextlib.suppress(HypervisorUnavailable):
            await self.forget(work)
        if isinstance(fault, MigrationNetworkDown):
            raise fault
        # Not a passing fault: all attempts are used up.
        origin = "" if fetch.order.offer is None else f" from {peer}"
        raise HypervisorError(f"cannot copy its files{origin}: {fault}") from fault

    async def copy_here(
        self, order: FetchFiles, clear: Callable[[], Awaitable[None]], on_progress: OnProgress
    ) -> None:
        """Do the same as ``run``, for an order without an offer."""
        await self.run(FileFetch(order, clear, on_progress))

    def can_resume(self, work: str) -> bool:
        """Return whether a fetch has a checkpoint. If so, ``run`` has never returned for it."""
        return self._direct is not None and self._direct.can_resume(work)

    async def forget(self, work: str) -> None:
        """Make sure that a fetch is not resumed, and that no earlier agent's process writes."""
        if self._direct is not None:
            await self._direct.forget(work)

    async def flush(self, files: Collection[PoolFile]) -> None:
        """Make files survive a loss of power; a node that cannot open them flushes everything."""
        if self._direct is None or not await self._direct.flush(files):
            await self._disks.flush()

    async def _attempt_on_path(self, fetch: FileFetch, name: str) -> None:
        """Make an attempt. Raises MigrationNetworkDown if it has failed for that reason."""
        path, before = self._path_of(fetch.order), fetch.bytes_done
        await require_path(self._relays, path, PathTest.ROUTE)
        try:
            await self._attempt(fetch, name)
        except (HypervisorUnavailable, Unavailable):
            # TCP also works between nodes with different MTUs.
            test = PathTest.MTU if fetch.bytes_done == before else PathTest.CONNECTION
            await require_path(self._relays, path, test)
            raise

    def _path_of(self, order: FetchFiles) -> MigrationPath | None:
        """Return the path of an order's files; none if this node reads them all from Ceph."""
        offer, direct = order.offer, self._direct
        if offer is None or offer.path is None:
            return None
        if offer.direct and direct and all(direct.is_in_ceph(f.original) for f in order.files):
            return None
        return offer.path

    async def _attempt(self, fetch: FileFetch, name: str) -> None:
        await self._markers.check_new_disks(file.copy.pool for file in fetch.order.files)
        order = fetch.order
        is_direct = order.offer is not None and order.offer.direct
        if order.is_foreign and not is_direct:
            raise HypervisorError("a node of another cluster must offer a direct copy")
        if not (is_direct and self.can_resume(order.work)):
            await self.forget(order.work)
            await fetch.clear()
        if is_direct:
            await self._copy_directly(fetch, order)
        else:
            await self._copy(fetch, name)
            await self.flush([file.copy for file in order.files])

    async def _copy_directly(self, fetch: FileFetch, order: FetchFiles) -> None:
        if self._direct is None:
            raise HypervisorError("this node cannot copy files directly")

        def note(done: int, total: int, figures: CopyFigures) -> None:
            fetch.figures = figures
            fetch.note_progress(done, total)

        # The pools that another cluster names are never this one's.
        own = () if order.is_foreign else order.files
        in_ceph = tuple(file for file in own if self._direct.is_in_ceph(file.original))
        if at_peer := tuple(file for file in order.files if file not in in_ceph):
            await self._direct.fetch(replace(order, files=at_peer), note)
            await self.forget(order.work)
        if in_ceph:  # this node reads them itself
            before = fetch.bytes_total if at_peer else 0

            def note_rest(done: int, total: int) -> None:
                fetch.note_progress(before + done, before + total)

            await self._disks.fetch(None, in_ceph, note_rest, order.mib_per_s)
            await self.flush([file.copy for file in in_ceph])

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
