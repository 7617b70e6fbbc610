"""Runs calls to libvirtd in a fixed number of threads, with one connection for each call in
progress.

Calls never share a connection. Otherwise a call that is blocked by a hung QEMU could block others:
libvirt's client lets one waiting thread do the input and output for all calls on its connection,
and sometimes that thread sleeps on (seen with 9.0: until the next keepalive).

No object of libvirt, such as a domain or a volume, may outlive the closing of its connection. The
thread that frees the last one completes the closing, and waits for libvirtd. If that is the event
loop, a hung libvirtd stops the agent's heartbeats for the 20 s of the keepalive.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import gc
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

import libvirt

from shared.errors import HypervisorError, HypervisorUnavailable, NovacronError
from shared.runtime.timeouts import TIMEOUT_FACTOR

T = TypeVar("T")
LibvirtCall = Callable[[libvirt.virConnect], T]

# A libvirtd that does not respond for 5 s x (3 + 1) counts as dead, and its calls fail.
KEEPALIVE_INTERVAL_S = 5 * TIMEOUT_FACTOR
KEEPALIVE_COUNT = 3
DETACHED_THREAD = "libvirt-detached"


class ConnectionPool:
    """Runs work in at most ``width`` threads, each with its own connection to ``uri``."""

    def __init__(self, name: str, uri: str, width: int) -> None:
        self._uri = uri
        self._make_threads = functools.partial(ThreadPoolExecutor, width, f"libvirt-{name}")
        self._threads = self._make_threads()
        self._lock = threading.Lock()
        self._idle: list[tuple[libvirt.virConnect, float]] = []
        self._started_s: dict[int, float] = {}
        self._ended = False

    def submit(self, function: LibvirtCall[T]) -> Future[T]:
        """Run ``function`` in a thread. It raises HypervisorUnavailable and libvirt's errors."""
        with self._lock:
            # Its log lines belong to the caller's request.
            return self._threads.submit(contextvars.copy_context().run, self._run, function)

    def busy_s(self) -> float:
        """Return for how long the oldest call in progress has been running; 0 if there is none."""
        with self._lock:
            return time.monotonic() - min(self._started_s.values()) if self._started_s else 0.0

    def close_idle(self, unused_s: float = 0.0) -> None:
        """Close the connections that no call has used for that long; blocks.

        Once none is left, the threads end too: each keeps some memory. New ones start with the next
        call.
        """
        before_s = time.monotonic() - unused_s
        with self._lock:
            idle = [each for each, used_s in self._idle if used_s <= before_s]
            self._idle = [each for each in self._idle if each[1] > before_s]
            if idle and not self._idle and not self._started_s and not self._ended:
                # Work that it has accepted meanwhile still runs.
                self._threads.shutdown(wait=False)
                self._threads = self._make_threads()
        for connection in idle:
            close_quietly(connection)

    def end(self) -> None:
        """Accept no more work; calls in progress finish and close their connections."""
        with self._lock:
            self._ended = True
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _run(self, function: LibvirtCall[T]) -> T:
        connection = self._take()
        with self._lock:
            self._started_s[threading.get_ident()] = time.monotonic()
        try:
            return _call(function, connection)
        except (libvirt.libvirtError, HypervisorError) as error:
            # Work may have taken the lost connection for a fault of what it asked about.
            if is_alive(connection):
                raise
            raise HypervisorUnavailable(f"libvirtd is unreachable: {error}") from error
        finally:
            with self._lock:
                del self._started_s[threading.get_ident()]
            self._release(connection)

    def _take(self) -> libvirt.virConnect:
        while True:
            with self._lock:
                connection = self._idle.pop()[0] if self._idle else None
            if connection is None:
                return open_connection(self._uri)
            if is_alive(connection):
                return connection
            close_quietly(connection)

    def _release(self, connection: libvirt.virConnect) -> None:
        with self._lock:
            keep = not self._ended and is_alive(connection)
            if keep:
                self._idle.append((connection, time.monotonic()))
        if not keep:
            close_quietly(connection)


def run_detached(uri: str, function: LibvirtCall[T]) -> Future[T]:
    """Run ``function`` with its own connection in a thread that does not keep the process alive.

    A process waits for the threads of a pool when it ends, but a migration continues without it. If
    the future is cancelled while the connection is being opened, ``function`` never starts: a
    libvirtd that was blocked would otherwise start an abandoned call later.
    """
    answer: Future[T] = Future()

    def run() -> None:
        try:
            connection = open_connection(uri)
        except HypervisorUnavailable as error:
            if answer.set_running_or_notify_cancel():
                answer.set_exception(error)
            return
        try:
            if answer.set_running_or_notify_cancel():
                _answer(answer, function, connection)
        finally:
            close_quietly(connection)

    in_context = functools.partial(contextvars.copy_context().run, run)
    threading.Thread(target=in_context, name=DETACHED_THREAD, daemon=True).start()
    return answer


def _answer(answer: Future[T], function: LibvirtCall[T], connection: libvirt.virConnect) -> None:
    try:
        result = _call(function, connection)
    except libvirt.libvirtError as error:
        if is_alive(connection):
            answer.set_exception(error)
        else:
            answer.set_exception(HypervisorUnavailable(f"libvirtd is unreachable: {error}"))
    except BaseException as error:
        answer.set_exception(error)
    else:
        answer.set_result(result)


def _call(function: LibvirtCall[T], connection: libvirt.virConnect) -> T:
    """Run ``function``. Expected errors lose their tracebacks, which hold objects of libvirt."""
    try:
        return function(connection)
    except (libvirt.libvirtError, NovacronError) as error:
        _drop_tracebacks(error)
        raise


def _drop_tracebacks(error: BaseException | None) -> None:
    if error is not None and error.__traceback__ is not None:
        error.__traceback__ = None
        _drop_tracebacks(error.__cause__)
        _drop_tracebacks(error.__context__)


def open_connection(uri: str) -> libvirt.virConnect:
    """Return a new connection with keepalive, which notices a dead libvirtd. Raises
    HypervisorUnavailable.
    """
    try:
        connection = libvirt.open(uri)
    except libvirt.libvirtError as error:
        raise HypervisorUnavailable(f"libvirtd is unreachable: {error}") from error
    try:
        connection.setKeepAlive(KEEPALIVE_INTERVAL_S, KEEPALIVE_COUNT)
    except libvirt.libvirtError as error:
        close_quietly(connection)
        raise HypervisorUnavailable(f"libvirtd is unreachable: {error}") from error
    return connection


def is_alive(connection: libvirt.virConnect) -> bool:
    try:
        return bool(connection.isAlive())
    except libvirt.libvirtError:
        return False


def close_quietly(connection: libvirt.virConnect) -> None:
    """Close a connection; blocks."""
    with contextlib.suppress(libvirt.libvirtError):
        if connection.close() > 0:
            gc.collect()  # It still has objects, which must be freed in this thread.
