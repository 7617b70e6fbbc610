"""Reads a disk of any format through a qemu-nbd of its own, which cannot write.

https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md
"""

import contextlib
import json
import os
import socket
import struct
import sys
import tempfile
from collections import deque
from pathlib import Path
from typing import Any, Deque, Dict, Iterable, Iterator, List, Tuple

from vault.importer import programs
from vault.importer.frames import SourceRequestFailed

_OPTION_MAGIC, _REQUEST_MAGIC, _SIMPLE_MAGIC = 0x49484156454F5054, 0x25609513, 0x67446698
_FIXED_NEWSTYLE = 1
_GO, _STRUCTURED_REPLY, _SET_META_CONTEXT = 7, 8, 10
_ACK, _INFO, _OPTION_ERROR = 1, 3, 1 << 31
_READ, _BLOCK_STATUS = 0, 7
# Without this flag of a read, QEMU ends the connection at the first error instead of reporting it.
_IN_ONE_PIECE = 4
_LAST, _DATA, _STATUS, _ERROR = 1, 1, 5, 1 << 15
_IS_ZERO = 2
_REQUEST = struct.Struct(">IHHQQI")
_ALLOCATION = b"base:allocation"

REQUESTS_MAX = 8
# Hands qemu-nbd its socket as systemd would. So the socket's name is gone before the disk is
# opened: nobody else can connect, and nothing stays if the importer is killed.
_ACTIVATE = """
import os, sys
os.dup2(0, 3)
os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
os.environ.update(LISTEN_FDS="1", LISTEN_PID=str(os.getpid()))
os.execvp("qemu-nbd", ["qemu-nbd"] + sys.argv[1:])
"""


class Reply:
    """``data`` has zeros for holes; ``error`` is the server's, or empty."""

    def __init__(self, offset: int, length: int) -> None:
        self.offset = offset
        self.data = bytearray(length)
        self.extents: List[Tuple[int, int]] = []
        self.error = ""
        self.is_complete = False


class NbdExport:
    """One open disk. Raises SourceRequestFailed with the words of qemu-nbd if that ends."""

    def __init__(self, options: Dict[str, Any], *flags: str) -> None:
        self.size = 0
        self._handle = 0
        self._replies: Dict[int, Reply] = {}
        self._stderr = tempfile.TemporaryFile()  # noqa: SIM115
        self._connection = socket.socket(socket.AF_UNIX)
        with socket.socket(socket.AF_UNIX) as listener:
            with tempfile.TemporaryDirectory(prefix="novacron-") as directory:
                listener.bind(str(Path(directory, "nbd")))
                listener.listen()
                self._connection.connect(listener.getsockname())
            image = f"json:{json.dumps(options, ensure_ascii=False)}".encode()
            argv = (sys.executable, "-I", "-S", "-c", _ACTIVATE, "--read-only", *flags)
            self._process = programs.start(
                [*argv, image], stdin=listener, stdout=self._stderr, stderr=self._stderr
            )
        self._handshake()

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._connection.close()
        self._stderr.close()

    def data_extents(self, offset: int, end: int) -> List[Tuple[int, int]]:
        """Return beginning and end of each range that may have other than zeros."""
        found: List[Tuple[int, int]] = []
        while offset < end:
            reply = self._await(self._ask(_BLOCK_STATUS, offset, end - offset))
            if reply.error or not reply.extents:  # reading tells what is wrong
                return [*found, (offset, end)]
            for length, flags in reply.extents:
                if not flags & _IS_ZERO and offset < end:
                    found.append((offset, min(offset + length, end)))
                offset += length
        return found

    def read(self, ranges: Iterable[Tuple[int, int]]) -> Iterator[Reply]:
        """Yield the reply for each offset and length, in order."""
        waiting: Deque[Reply] = deque()
        for offset, length in ranges:
            waiting.append(self._ask(_READ, offset, length))
            if len(waiting) == REQUESTS_MAX:
                yield self._await(waiting.popleft())
        while waiting:
            yield self._await(waiting.popleft())

    def _handshake(self) -> None:
        self._take(18)
        self._send(struct.pack(">I", _FIXED_NEWSTYLE))
        self._option(_STRUCTURED_REPLY, b"")
        self._option(_SET_META_CONTEXT, struct.pack(">III", 0, 1, len(_ALLOCATION)) + _ALLOCATION)
        for kind, body in self._option(_GO, struct.pack(">IH", 0, 0)):
            if kind == _INFO and body[:2] == b"\0\0":
                (self.size,) = struct.unpack(">Q", body[2:10])

    def _option(self, option: int, data: bytes) -> List[Tuple[int, bytearray]]:
        self._send(struct.pack(">QII", _OPTION_MAGIC, option, len(data)) + data)
        replies: List[Tuple[int, bytearray]] = []
        while True:
            _, _, kind, length = struct.unpack(">QIII", self._take(20))
            body = self._take(length)
            if kind & _OPTION_ERROR:
                self.close()
                reason = programs.stderr_tail(bytes(body))
                raise SourceRequestFailed(
                    f"qemu-nbd rejected the request ({reason}): version 2.12 or newer is required"
                )
            if kind == _ACK:
                return replies
            replies.append((kind, body))

    def _ask(self, command: int, offset: int, length: int) -> Reply:
        self._handle += 1
        reply = self._replies[self._handle] = Reply(offset, length if command == _READ else 0)
        flags = _IN_ONE_PIECE if command == _READ else 0
        self._send(_REQUEST.pack(_REQUEST_MAGIC, flags, command, self._handle, offset, length))
        return reply

    def _await(self, reply: Reply) -> Reply:
        """Take chunks until a reply is complete; those of others may come first."""
        while not reply.is_complete:
            head = self._take(16)
            magic, flags, kind, handle = struct.unpack(">IHHQ", head)
            other = self._replies[handle]
            if magic == _SIMPLE_MAGIC:
                other.error, flags = os.strerror(kind), _LAST
            else:
                self._take_chunk(other, kind, *struct.unpack(">I", self._take(4)))
            if flags & _LAST:
                other.is_complete = True
                del self._replies[handle]
        return reply

    def _take_chunk(self, reply: Reply, kind: int, length: int) -> None:
        if kind == _DATA:
            start = struct.unpack(">Q", self._take(8))[0] - reply.offset
            self._take_into(memoryview(reply.data)[start : start + length - 8])
            return
        body = self._take(length)
        if kind & _ERROR:
            reply.error = os.strerror(struct.unpack(">I", body[:4])[0])
        elif kind == _STATUS:
            reply.extents += struct.iter_unpack(">II", body[4:])

    def _send(self, data: bytes) -> None:
        with contextlib.suppress(ConnectionError):  # the answer that is missing reports it
            self._connection.sendall(data)

    def _take(self, count: int) -> bytearray:
        data = bytearray(count)
        self._take_into(memoryview(data))
        return data

    def _take_into(self, view: memoryview) -> None:
        while len(view):
            try:
                count = self._connection.recv_into(view, len(view), socket.MSG_WAITALL)
            except ConnectionError:
                count = 0
            if not count:
                raise self._failure()
            view = view[count:]

    def _failure(self) -> SourceRequestFailed:
        with contextlib.suppress(Exception):
            self._process.wait(1.0)
        self._stderr.seek(0)
        # Its messages repeat the whole description of the image.
        stderr = self._stderr.read().rpartition(b"}': ")[2]
        self.close()
        return SourceRequestFailed(
            f"qemu-nbd exited: {programs.stderr_tail(stderr) or 'it was killed'}"
        )
