"""Keeps the connection to libvirtd: opens it, watches it, and opens it again after a loss.

Owns libvirt's event loop (one thread per process), the connection for events, which also shows when
libvirtd dies, and the connection pools for calls: one each for actions, reads, jobs, statistics,
file contents and guest agents, and those that other modules add. None blocks the asyncio loop.
While libvirtd is away, every call raises HypervisorUnavailable at once, also those in progress;
after each reconnection the listener learns that events were lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import random
import re
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, TypeVar

import libvirt
import libvirt_qemu
from msgspec import Struct

from agent.hypervisor.disks import MAY_BE_FULL, DiskUntracked, lacks_space
from agent.libvirt.call_spans import libvirt_span
from agent.libvirt.connection_pool import (
    ConnectionPool,
    LibvirtCall,
    close_quietly,
    open_connection,
    run_detached,
)
from shared.errors import (
    DiskLocked,
    DomainNotFound,
    HypervisorError,
    HypervisorUnavailable,
    PoolAtWork,
    PoolSilent,
)
from shared.runtime.retry import Backoff
from shared.runtime.timeouts import TIMEOUT_FACTOR

T = TypeVar("T")

# More calls at once would only queue inside libvirtd, which has 20 workers; a hung QEMU blocks one
# for each call.
CALLS_AT_ONCE_MAX = 5
STATISTICS_AT_ONCE_MAX = 4
# A node migrates two guests out and two in at a time. A higher limit harms: libvirtd 9.0 starts its
# workers one by one, and while a hung QEMU blocks all of them, any other request waits for the next
# one to arrive.
JOBS_AT_ONCE_MAX = 4
# Transfers of image data; a slow disk blocks nothing else.
CONTENTS_AT_ONCE_MAX = 2
# Guest agents may never answer; with a limit of their own, such calls only block each other.
GUESTS_AT_ONCE_MAX = 4
# libvirt gives up on a busy domain after 30 s; a call that takes longer is blocked by a hung QEMU.
CALL_TIMEOUT_S = 60.0 * TIMEOUT_FACTOR
# Opening and closing take milliseconds, unless libvirtd is stopped.
OPEN_TIMEOUT_S = 10.0 * TIMEOUT_FACTOR
CLOSE_TIMEOUT_S = 2.0
# libvirt checks each open connection every 5 s, which costs CPU time also while nothing happens.
UNUSED_MAX_S = 15.0
RECONNECT = Backoff(first_s=0.2, cap_s=5.0)
# Names and paths arrive as the raw bytes on disk, which other tools wrote: Python cannot decode all
# of them, nor can lxml parse the XML that contains them.
UNREADABLE = (ValueError, SyntaxError)

# QEMU's words when another process has a disk open; libvirt passes them on as an internal error.
# virtlockd's refusal has a code of its own.
_LOCKED = re.compile(r"Failed to get (?:shared )?\"[a-z ,]+\" lock|Failed to lock byte \d+")

# A domain event of our own, beside libvirt's numbers: the guest has rebooted.
REBOOTED = -1
# QEMU's event for a press of the power button, by any tool.
BUTTON_PRESSED = "POWERDOWN"

_BY_PATTERN = libvirt_qemu.VIR_CONNECT_DOMAIN_QEMU_MONITOR_EVENT_REGISTER_REGEX

_log = logging.getLogger(__name__)
_event_loop_lock = threading.Lock()
_event_loop_runs = False


class Watched(Struct, frozen=True):
    """The connection that carries events; ``lost`` is set once it has died.

    Each connection has its own ``lost``, so that a late event of an earlier connection never ends
    the present one.
    """

    connection: libvirt.virConnect
    callback_ids: tuple[int, ...]
    qemu_callback_id: int
    lost: asyncio.Event


class LibvirtLink:
    """Keeps the connection to one libvirtd; ``run`` must run for any call to succeed."""

    def __init__(
        self,
        uri: str,
        rng: random.Random,
        prepare: LibvirtCall[None],
        events_lost: Callable[[], None],
        domain_changed: Callable[[str, int, int], None],
        job_completed: Callable[[str, dict[str, Any]], None],
        facts_changed: Callable[[str], None],
        guest_ended: Callable[[str, str], None] = lambda name, reason: None,
    ) -> None:
        """``prepare`` runs in a thread on each new connection, before any other call.

        All callbacks run on the event loop. ``events_lost()`` is called after each connection,
        since earlier events may be lost. ``domain_changed(name, event, detail)`` gets libvirt's
        numbers, or REBOOTED. ``job_completed(name, figures)`` is called after a long job on a
        domain. ``facts_changed(name)`` is called when the metadata of a domain has changed, or its
        guest agent has connected or disconnected. ``guest_ended(name, reason)`` gets QEMU's reason,
        and BUTTON_PRESSED when the guest is asked to end.
        """
        self._uri = uri
        self._rng = rng
        self._prepare = prepare
        self._events_lost = events_lost
        # By domain and device alias: the reasons of the I/O errors since the guest last ran.
        self.io_failures: dict[str, dict[str, str]] = {}
        self._domain_changed = domain_changed
        self._job_completed = job_completed
        self._facts_changed = facts_changed
        self._guest_ended = guest_ended
        self._watched: Watched | None = None
        # Ends when that connection is lost; all calls share it.
        self._loss: asyncio.Future[Any]
        self._connected = asyncio.Event()
        self._closed = False
        self._opening: Future[Watched] | None = None
        self._opener = ThreadPoolExecutor(1, "libvirt-open")
        self._connection_pools: list[ConnectionPool] = []
        self._acts = self.add_connection_pool("act", CALLS_AT_ONCE_MAX)
        self._reads = self.add_connection_pool("read", CALLS_AT_ONCE_MAX)
        self._statistics = self.add_connection_pool("statistics", STATISTICS_AT_ONCE_MAX)
        self._jobs = self.add_connection_pool("job", JOBS_AT_ONCE_MAX)
        self._contents = self.add_connection_pool("content", CONTENTS_AT_ONCE_MAX)
        self._guests = self.add_connection_pool("guest", GUESTS_AT_ONCE_MAX)

    def add_connection_pool(self, name: str, width: int) -> ConnectionPool:
        """Return a new connection pool for ``call``; it closes with the link."""
        pool = ConnectionPool(name, self._uri, width)
        self._connection_pools.append(pool)
        return pool

    async def run(self) -> None:
        """Keep the connection until cancelled or closed, then close it."""
        _ensure_event_loop()
        loop = asyncio.get_running_loop()
        delays = RECONNECT.delays(self._rng)
        try:
            while not self._closed:
                try:
                    watched = await self._open(loop)
                except HypervisorUnavailable as error:
                    _log.warning("%s", error)
                    await asyncio.sleep(next(delays))
                    continue
                delays = RECONNECT.delays(self._rng)
                self._watched = watched
                self._loss = asyncio.create_task(watched.lost.wait())
                self._connected.set()
                self._events_lost()
                await self._wait_lost(watched)
                if not self._closed:
                    _log.warning("the connection to libvirtd is lost")
                await self._disconnect(loop)
        finally:
            await self.close()

    async def close(self) -> None:
        """Close the connections and end the threads; does nothing the second time."""
        if self._closed:
            return
        self._closed = True
        if self._opening is not None:
            self._opening.add_done_callback(_close_late)
        for pool in self._connection_pools:
            pool.end()
        await self._disconnect(asyncio.get_running_loop())
        self._opener.shutdown(wait=False, cancel_futures=True)

    async def wait_connected(self) -> None:
        """Return once libvirtd accepts calls."""
        await self._connected.wait()

    def is_up(self) -> bool:
        return self._watched is not None and not self._watched.lost.is_set()

    async def act(self, function: LibvirtCall[T]) -> T:
        """Run ``function``, which changes something, in a thread.

        Raises HypervisorUnavailable also when libvirtd died or did not answer within CALL_TIMEOUT_S
        during the call: then the change may have been made.
        """
        return await self.call(self._acts, function, CALL_TIMEOUT_S)

    async def read(self, function: LibvirtCall[T]) -> T:
        """Run ``function`` in a thread; it never waits behind an action."""
        return await self.call(self._reads, function, CALL_TIMEOUT_S)

    async def read_job(self, function: LibvirtCall[T]) -> T:
        """Run ``function``, which queries a QEMU, in a thread: a hung QEMU blocks no other read."""
        return await self.call(self._jobs, function, CALL_TIMEOUT_S)

    async def move_content(self, function: LibvirtCall[T]) -> T:
        """Run ``function``, which writes or reads part of a file, in a thread."""
        return await self.call(self._contents, function, CALL_TIMEOUT_S)

    async def ask_guest(self, function: LibvirtCall[T], timeout_s: float) -> T:
        """Run ``function``, which queries the agent in a guest, in a thread."""
        return await self.call(self._guests, function, timeout_s)

    async def statistics(self, function: LibvirtCall[T], timeout_s: float) -> T:
        """Run ``function`` in a thread; after ``timeout_s`` it is abandoned."""
        return await self.call(self._statistics, function, timeout_s)

    @property
    def uri(self) -> str:
        return self._uri

    async def run_long(self, function: LibvirtCall[T]) -> T:
        """Run ``function`` without a time limit; once started it continues without its caller.

        Raises HypervisorUnavailable when libvirtd dies, or stops answering, during the call.
        """
        with libvirt_span():
            return await self._run_long(function)

    async def _run_long(self, function: LibvirtCall[T]) -> T:
        watched = self._watched
        if watched is None or watched.lost.is_set():
            raise HypervisorUnavailable("libvirtd is unreachable")
        answer = asyncio.wrap_future(run_detached(self._uri, function))
        try:
            await asyncio.wait((answer, self._loss), return_when=asyncio.FIRST_COMPLETED)
            if not answer.done():
                raise HypervisorUnavailable("libvirtd died while a long call was in progress")
            return answer.result()
        except (libvirt.libvirtError, *UNREADABLE) as error:
            raise hypervisor_error(error) from error
        finally:
            answer.add_done_callback(_ignore_result)
            answer.cancel()

    async def call(self, pool: ConnectionPool, function: LibvirtCall[T], timeout_s: float) -> T:
        """Run ``function`` in a pool's thread. Raises HypervisorUnavailable as ``act`` does."""
        with libvirt_span():
            return await self._call(pool, function, timeout_s)

    async def _call(self, pool: ConnectionPool, function: LibvirtCall[T], timeout_s: float) -> T:
        watched = self._watched
        if watched is None or watched.lost.is_set():
            raise HypervisorUnavailable("libvirtd is unreachable")
        answer = asyncio.wrap_future(pool.submit(function))
        try:
            await asyncio.wait(
                (answer, self._loss), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED
            )
            if answer.done():
                return answer.result()
        except (PoolAtWork, PoolSilent, DiskUntracked):
            raise  # libvirtd works
        except HypervisorUnavailable:
            watched.lost.set()
            raise
        except (libvirt.libvirtError, *UNREADABLE) as error:
            raise hypervisor_error(error) from error
        finally:
            answer.cancel()
        if watched.lost.is_set():
            raise HypervisorUnavailable("libvirtd became unreachable during the call")
        raise HypervisorUnavailable(f"no response from libvirt within {timeout_s:g} s")

    async def _wait_lost(self, watched: Watched) -> None:
        """Return once the connection is lost; until then, close those that no call uses."""
        while not watched.lost.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(UNUSED_MAX_S):
                    await watched.lost.wait()
                    return
            # Not waited for: a libvirtd that hangs blocks it until the keepalive ends it.
            self._opener.submit(self._close_unused)

    def _close_unused(self) -> None:
        for pool in self._connection_pools:
            pool.close_idle(UNUSED_MAX_S)

    async def _open(self, loop: asyncio.AbstractEventLoop) -> Watched:
        """Open the connection; after a timeout, wait for the same attempt again instead of a second
        one.
        """
        if self._opening is None:
            self._opening = self._opener.submit(self._open_blocking, loop)
        try:
            async with asyncio.timeout(OPEN_TIMEOUT_S):
                watched = await asyncio.shield(asyncio.wrap_future(self._opening))
        except TimeoutError:
            raise HypervisorUnavailable(f"{self._uri} does not respond") from None
        except (libvirt.libvirtError, HypervisorUnavailable) as error:
            self._opening = None
            raise HypervisorUnavailable(str(error)) from error
        self._opening = None
        return watched

    def _open_blocking(self, loop: asyncio.AbstractEventLoop) -> Watched:
        connection = open_connection(self._uri)
        try:
            self._prepare(connection)
            return self._watch(connection, loop)
        except BaseException:
            close_quietly(connection)
            raise

    def _watch(self, connection: libvirt.virConnect, loop: asyncio.AbstractEventLoop) -> Watched:
        lost = asyncio.Event()

        def closed(_connection: object, _reason: int, _opaque: object) -> None:
            _call_on_loop(loop, lost.set)

        def changed(
            _connection: object, domain: Any, event: int, detail: int, _opaque: object
        ) -> None:
            if event in (libvirt.VIR_DOMAIN_EVENT_RESUMED, libvirt.VIR_DOMAIN_EVENT_STOPPED):
                self.io_failures.pop(domain.name(), None)
            _call_on_loop(loop, self._domain_changed, domain.name(), event, detail)

        def io_failed(_connection: object, domain: Any, *event: Any) -> None:
            _path, alias, action, reason, _opaque = event
            if action == libvirt.VIR_DOMAIN_EVENT_IO_ERROR_PAUSE:
                self.io_failures.setdefault(domain.name(), {})[alias] = reason

        def rebooted(_connection: object, domain: Any, _opaque: object) -> None:
            _call_on_loop(loop, self._domain_changed, domain.name(), REBOOTED, 0)

        def altered(_connection: object, domain: Any, *_: object) -> None:
            updated = (libvirt.VIR_DOMAIN_EVENT_DEFINED, libvirt.VIR_DOMAIN_EVENT_DEFINED_UPDATED)
            _call_on_loop(loop, self._domain_changed, domain.name(), *updated)

        def completed(_connection: object, domain: Any, figures: Any, _opaque: object) -> None:
            _call_on_loop(loop, self._job_completed, domain.name(), dict(figures))

        def noted(_connection: object, domain: Any, *_: object) -> None:
            _call_on_loop(loop, self._facts_changed, domain.name())

        def ended(_connection: object, domain: Any, *event: Any) -> None:
            kind, _seconds, _micros, details, _opaque = event
            reason = json.loads(details or "{}").get("reason", kind)
            _call_on_loop(loop, self._guest_ended, domain.name(), reason)

        connection.registerCloseCallback(closed, None)
        events = (
            (libvirt.VIR_DOMAIN_EVENT_ID_LIFECYCLE, changed),
            (libvirt.VIR_DOMAIN_EVENT_ID_REBOOT, rebooted),
            (libvirt.VIR_DOMAIN_EVENT_ID_IO_ERROR_REASON, io_failed),
            (libvirt.VIR_DOMAIN_EVENT_ID_JOB_COMPLETED, completed),
            # Sent for changes by any tool: a disk or a NIC was added or removed, or files were
            # merged.
            (libvirt.VIR_DOMAIN_EVENT_ID_DEVICE_ADDED, altered),
            (libvirt.VIR_DOMAIN_EVENT_ID_DEVICE_REMOVED, altered),
            (libvirt.VIR_DOMAIN_EVENT_ID_BLOCK_JOB_2, altered),
            (libvirt.VIR_DOMAIN_EVENT_ID_METADATA_CHANGE, noted),
            (libvirt.VIR_DOMAIN_EVENT_ID_AGENT_LIFECYCLE, noted),
        )
        callback_ids = tuple(
            connection.domainEventRegisterAny(None, event, callback, None)
            for event, callback in events
        )
        of_qemu = libvirt_qemu.qemuMonitorEventRegister(
            connection, None, f"^(SHUTDOWN|{BUTTON_PRESSED})$", ended, None, _BY_PATTERN
        )
        return Watched(connection, callback_ids, of_qemu, lost)

    async def _disconnect(self, loop: asyncio.AbstractEventLoop) -> None:
        watched, self._watched = self._watched, None
        self._connected.clear()
        if watched is None:
            return
        watched.lost.set()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_TIMEOUT_S):
                await loop.run_in_executor(self._opener, self._close_blocking, watched)

    def _close_blocking(self, watched: Watched) -> None:
        _close_watched(watched)
        for pool in self._connection_pools:
            pool.close_idle()


def _ignore_result(answer: asyncio.Future[Any]) -> None:
    """Read the exception of a call whose caller has gone, so that asyncio does not log it."""
    if not answer.cancelled():
        answer.exception()


def hypervisor_error(error: Exception) -> HypervisorError:
    """Return what an error of libvirt means for the agent."""
    if not isinstance(error, libvirt.libvirtError):
        return HypervisorError(f"libvirt's response cannot be decoded: {error!r:.200}")
    if error.get_error_code() == libvirt.VIR_ERR_NO_DOMAIN:
        return DomainNotFound(str(error))
    if error.get_error_code() == libvirt.VIR_ERR_RESOURCE_BUSY or _LOCKED.search(str(error)):
        return DiskLocked(
            "a disk is still locked, by another node or by the file server on its behalf; the VM "
            f"starts once it is free: {error}"
        )
    return HypervisorError(f"{error}{MAY_BE_FULL if lacks_space(error) else ''}")


def _close_watched(watched: Watched) -> None:
    # libvirt keeps a closed connection open while callbacks are registered on it.
    for callback_id in watched.callback_ids:
        with contextlib.suppress(libvirt.libvirtError):
            watched.connection.domainEventDeregisterAny(callback_id)
    with contextlib.suppress(libvirt.libvirtError):
        libvirt_qemu.qemuMonitorEventDeregister(watched.connection, watched.qemu_callback_id)
    with contextlib.suppress(libvirt.libvirtError):
        watched.connection.unregisterCloseCallback()
    close_quietly(watched.connection)


def _close_late(opening: Future[Watched]) -> None:
    if not opening.cancelled() and opening.exception() is None:
        _close_watched(opening.result())


def _call_on_loop(
    loop: asyncio.AbstractEventLoop, callback: Callable[..., object], *args: object
) -> None:
    # The loop may already be closed when libvirt sends its last events.
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(callback, *args)


def _ensure_event_loop() -> None:
    """Start libvirt's own event loop, which must exist before the first connection."""
    global _event_loop_runs  # noqa: PLW0603 - libvirt allows one loop per process
    with _event_loop_lock:
        if _event_loop_runs:
            return
        # By default libvirt also prints each error that it raises.
        libvirt.registerErrorHandler(lambda *_: None, None)
        libvirt.virEventRegisterDefaultImpl()
        threading.Thread(target=_run_event_loop, name="libvirt-events", daemon=True).start()
        _event_loop_runs = True


def _run_event_loop() -> None:
    while True:
        libvirt.virEventRunDefaultImpl()
