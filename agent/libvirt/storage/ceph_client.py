"""Calls the methods of ``ceph_worker.Pool``, and keeps callers from waiting for a Ceph that hangs.

A call that Ceph does not answer in time raises PoolSilent, and may still take effect. Until it has
ended, all further calls fail at once, so that none overtakes it.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import itertools
import os
import signal
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from shared.errors import DiskMissing, HypervisorError, PoolAtWork, PoolSilent
from shared.parts.pools import CephSource
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import MIB

# A healthy Ceph answers within milliseconds, and one that recovers within seconds.
REPLY_LIMIT_S = 10.0 * TIMEOUT_FACTOR
# After this time librados fails a request, so one inactive placement group cannot block all calls.
REQUEST_LIMIT_S = 120 * TIMEOUT_FACTOR
CONNECT_LIMIT_S = 5 * TIMEOUT_FACTOR
RECONNECT_PERIOD_S = 5.0
# The names of 200,000 images.
_LINE_BYTES_MAX = 16 * MIB
_WORKER = Path(__file__).with_name("ceph_worker.py")
# ESHUTDOWN: Ceph has blocklisted this client.
_NEEDS_NEW_CONNECTION = (errno.ETIMEDOUT, errno.ESHUTDOWN, errno.EPIPE)
_DENIED = (errno.EPERM, errno.EACCES)


class ImageExists(HypervisorError):
    """There is an image or object of that name already."""


class CephUnreachable(PoolSilent):
    """No connection could be made; ``pointer`` names the setting that may be wrong."""

    def __init__(self, message: str, pointer: str) -> None:
        super().__init__(message)
        self.pointer = pointer


class CephUnresponsive(CephUnreachable):
    """No monitor or no OSD answers."""


class CephFull(PoolSilent):
    """The pool or its quota is full, so Ceph blocks the writes of guests."""


class _Reply(msgspec.Struct):
    id: int = 0
    result: Any = None
    length: int | None = None
    errno: int = 0
    error: str = ""


class _Worker:
    """One process; once it has ended, its requests fail with EPIPE."""

    def __init__(self, process: Process) -> None:
        self._process = process
        self._ids = itertools.count(1)
        self._pending: dict[int, asyncio.Future[_Reply]] = {}
        self.reader = asyncio.create_task(self._read())

    def send(self, call: str, args: Sequence[object], data: bytes = b"") -> asyncio.Future[_Reply]:
        assert self._process.stdin is not None, "it is a pipe"
        number, reply = next(self._ids), asyncio.Future[_Reply]()
        if self.reader.done():
            reply.set_result(_Reply(errno=errno.EPIPE))
            return reply
        self._pending[number] = reply
        request = {"id": number, "call": call, "args": args, "length": len(data)}
        self._process.stdin.writelines((msgspec.json.encode(request), b"\n", data))
        return reply

    def kill(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            if self._process.returncode is None:  # Process.kill races with the child watcher
                os.kill(self._process.pid, signal.SIGKILL)

    async def _read(self) -> None:
        output = self._process.stdout
        assert output is not None, "it is a pipe"
        try:
            with contextlib.suppress(EOFError, ValueError, msgspec.DecodeError):
                while line := await output.readline():
                    reply = msgspec.json.decode(line, type=_Reply)
                    if reply.length is not None:
                        reply.result = await output.readexactly(reply.length)
                    self._pending.pop(reply.id).set_result(reply)
        finally:
            self.kill()
            await self._process.wait()
            for pending in self._pending.values():
                pending.set_result(_Reply(errno=errno.EPIPE))


class CephClient:
    """``name`` is the pool's in NovaCron, and ``python`` the command that runs the worker."""

    def __init__(self, name: str, source: CephSource, key: str, python: Sequence[str]) -> None:
        self.name = name
        self.source = source
        self.key = key
        self._python = python
        self._worker: _Worker | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._failure: PoolSilent | None = None
        self._retry_at_s = 0.0
        self._overdue: set[asyncio.Future[_Reply]] = set()
        self._is_closed = False

    async def call(self, call: str, *args: object, data: bytes = b"", patient: bool = False) -> Any:
        """Return the result of a worker's method. Raises HypervisorError and its subclasses.

        A ``patient`` call is part of a long transfer, and waits for as long as librados does.
        """
        worker = await self._connected()
        if self._overdue and not patient:
            raise self._unresponsive()
        pending = worker.send(call, args, data)
        if not patient:
            # A timer, because the caller may be cancelled first.
            timer = asyncio.get_running_loop().call_later(REPLY_LIMIT_S, self._overdue.add, pending)
            pending.add_done_callback(lambda _: timer.cancel())
            pending.add_done_callback(self._overdue.discard)
        await asyncio.wait({pending}, timeout=None if patient else REPLY_LIMIT_S)
        if not pending.done():
            raise self._unresponsive()
        reply = pending.result()
        if reply.errno in _NEEDS_NEW_CONNECTION:
            worker.kill()
            if reply.errno == errno.ETIMEDOUT:
                self._failure = self._unresponsive()
            raise self._unresponsive()
        if reply.errno:
            raise self._error(reply, args)
        return reply.result

    async def close(self) -> None:
        self._is_closed = True
        if self._connecting is not None:
            self._connecting.cancel()
            await asyncio.wait({self._connecting})
        if self._worker is not None:
            self._worker.kill()
            await self._worker.reader

    async def _connected(self) -> _Worker:
        """Return the worker. After a failure to connect, no caller waits for the next attempt."""
        if not self.key or self._is_closed:
            raise PoolSilent(f"storage pool {self.name!r} waits for its key from the control plane")
        is_idle = self._connecting is None or self._connecting.done()
        has_ended = self._worker is None or self._worker.reader.done()
        if is_idle and has_ended and asyncio.get_running_loop().time() >= self._retry_at_s:
            self._connecting = asyncio.create_task(self._connect())
        assert self._connecting is not None, "the first call has created it"
        if self._failure is None and not self._connecting.done():
            await asyncio.wait({self._connecting}, timeout=REPLY_LIMIT_S)
        if self._failure is not None:
            raise self._failure.with_traceback(None)
        if self._worker is None or not self._connecting.done():
            self._failure = self._unresponsive()
            raise self._failure
        return self._worker

    async def _connect(self) -> None:
        source, reply, step = self.source, _Reply(errno=errno.EPIPE), "connect"
        options = {
            "mon_host": ",".join(source.monitors),
            "key": self.key,
            "client_mount_timeout": str(CONNECT_LIMIT_S),
            "rados_mon_op_timeout": str(REQUEST_LIMIT_S),
            "rados_osd_op_timeout": str(REQUEST_LIMIT_S),
            "rbd_cache": "false",
        }
        with contextlib.suppress(OSError):
            command = (*self._python, "-I", str(_WORKER))
            self._worker = worker = _Worker(
                await asyncio.create_subprocess_exec(
                    *command, stdin=PIPE, stdout=PIPE, stderr=DEVNULL, limit=_LINE_BYTES_MAX
                )
            )
            for step, args in (("connect", (source.user, options)), ("open_pool", (source.pool,))):
                if (reply := await asyncio.shield(worker.send(step, args))).errno:
                    worker.kill()
                    break
        self._failure = self._connect_error(step, reply.errno) if reply.errno else None
        if reply.errno:
            self._retry_at_s = asyncio.get_running_loop().time() + RECONNECT_PERIOD_S

    def _connect_error(self, step: str, code: int) -> PoolSilent:
        if step == "open_pool" and code != errno.ENOENT:
            return self._denied() if code in _DENIED else self._unresponsive()
        source = self.source
        if code == errno.EPIPE:
            pointer = "/ceph"
            why = "the node lacks python3-rados or python3-rbd: set agent_ceph in the inventory"
        elif code in _DENIED:
            pointer, why = "/key", f"Ceph rejects the key of client.{source.user} (ceph auth get)"
        elif step == "open_pool":
            pointer, why = "/ceph/pool", f"Ceph has no pool {source.pool!r} (ceph osd pool ls)"
        elif code == errno.EINVAL:
            pointer = "/ceph/monitors"
            why = "the node cannot resolve a monitor's name, and Ceph needs all: check each name"
        else:
            why = f"no Ceph monitor is reachable ({os.strerror(code)}): check their addresses"
            return CephUnresponsive(f"storage pool {self.name!r}: {why}", "/ceph/monitors")
        return CephUnreachable(f"storage pool {self.name!r}: {why}", pointer)

    def _denied(self) -> CephUnreachable:
        why = f"client.{self.source.user} lacks the capabilities for it (ceph auth caps)"
        return CephUnreachable(f"storage pool {self.name!r}: {why}", "/ceph/user")

    def _unresponsive(self) -> PoolSilent:
        message = f"storage pool {self.name!r} does not respond: check Ceph (ceph status)"
        return CephUnresponsive(message, "/ceph")

    def _error(self, reply: _Reply, args: Sequence[object]) -> HypervisorError:
        pool, volume = f"storage pool {self.name!r}", f"volume {args[0] if args else ''!r}"
        match reply.errno:
            case errno.ENOENT:
                return DiskMissing(f"{pool} has no {volume}")
            case errno.EEXIST:
                return ImageExists(f"{pool} already has a {volume}")
            case errno.EBUSY:
                return PoolAtWork(f"{volume} in {pool} is still open (rbd status)")
            case errno.ENOSPC | errno.EDQUOT:
                return CephFull(f"{pool} is full: free some space, or raise its quota in Ceph")
            case errno.EOPNOTSUPP:
                why = "RBD needs a replicated pool, not an erasure-coded one"
                return CephUnreachable(f"{pool}: {why}", "/ceph/pool")
            case errno.EPERM | errno.EACCES:
                return self._denied()
        return HypervisorError(f"{pool}, {volume}: {reply.error}")
