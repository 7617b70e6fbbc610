"""Copies bytes both ways between a local socket and the encrypted link, until both directions end.

On the link each direction is a series of frames, two bytes of length and that many of data; an
empty frame ends it. So the peer can tell an end from a cut connection, and neither side depends on
how a TLS library closes one direction only. Memory is bounded: the pump reads no more than it can
write. Once one direction has ended, the other has a limited time. Standard library only, since
relay processes use it.
"""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import struct
import time
from collections import deque
from collections.abc import Iterator
from itertools import islice

_HEADER = struct.Struct("!H")
# A frame fills one TLS record.
_FRAME_BYTES = 16384
DATA_BYTES_MAX = _FRAME_BYTES - _HEADER.size
END = _HEADER.pack(0)
# Each direction moves this much at a time, about one message of a libvirt stream, through a buffer
# that is reused. Single frames cost far more in system calls and wake-ups.
_BUFFER_BYTES = 16 * _FRAME_BYTES
# The kernel takes at most 1,024 buffers in one call.
_PIECES_AT_ONCE = 64
_UNCORKED = contextlib.nullcontext()


class Pump:
    """Runs once; the caller closes the sockets.

    ``was_cut``: the link ended although the local side had not finished.
    """

    def __init__(self, local: socket.socket, link: ssl.SSLSocket, linger_limit_s: float) -> None:
        self._local = local
        self._link = link
        self._linger_limit_s = linger_limit_s
        self._frames: deque[bytes | memoryview] = deque()  # for the link
        self._pieces: deque[bytes | memoryview] = deque()  # for the local socket
        self._outgoing = memoryview(bytearray(_BUFFER_BYTES))
        self._data_slots = [
            self._outgoing[begin + _HEADER.size : begin + _FRAME_BYTES]
            for begin in range(0, _BUFFER_BYTES, _FRAME_BYTES)
        ]
        self._incoming = memoryview(bytearray(_BUFFER_BYTES))
        self._is_tcp = link.family in (socket.AF_INET, socket.AF_INET6)
        self._partial = self._incoming[:0]  # of a frame
        self._local_ended = False
        self._link_ended = False
        self._local_shut = False
        self.was_cut = False
        # Events that TLS needs besides: reading may need a write first, and the reverse.
        self._tls_events = 0

    def run(self) -> str:
        """Relay, and return the reason of the end."""
        self._local.setblocking(False)
        self._link.setblocking(False)
        # By default, the socket takes less than the buffer holds.
        self._local.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
        deadline_s: float | None = None
        while not self._is_over():
            if deadline_s is None and (self._local_ended or self._link_ended):
                deadline_s = time.monotonic() + self._linger_limit_s
            if deadline_s is not None and time.monotonic() > deadline_s:
                return "one direction ended, and the other did not end in time"
            if not self._move():
                self._wait(deadline_s)
        return "both directions ended"

    def _is_over(self) -> bool:
        waiting = self._frames or self._pieces
        return self._local_ended and self._link_ended and not waiting

    def _move(self) -> bool:
        """Read and write without waiting; return whether any data moved."""
        self._tls_events = 0
        moved = [self._read_link(), self._write_local(), self._read_local(), self._write_link()]
        return any(moved)

    def _wait(self, deadline_s: float | None) -> None:
        local, link = 0, self._tls_events
        if self._reads_local():
            local |= select.POLLIN
        if self._pieces:
            local |= select.POLLOUT
        poll = select.poll()
        # A socket without events is not registered: poll reports a hang-up even unasked.
        if local:
            poll.register(self._local, local)
        if link:
            poll.register(self._link, link)
        left_s = None if deadline_s is None else max(0.0, deadline_s - time.monotonic())
        poll.poll(None if left_s is None else left_s * 1000 + 1)

    def _reads_local(self) -> bool:
        return not self._local_ended and not self._frames

    def _read_local(self) -> bool:
        if not self._reads_local():
            return False
        try:
            count = self._local.recvmsg_into(self._data_slots)[0]
        except BlockingIOError:
            return False
        except OSError:
            count = 0
        if not count:
            self._end_local()
        begin = 0
        while count:
            length = min(count, DATA_BYTES_MAX)
            _HEADER.pack_into(self._outgoing, begin, length)
            self._frames.append(self._outgoing[begin : begin + _HEADER.size + length])
            begin, count = begin + _FRAME_BYTES, count - length
        return True

    def _write_link(self) -> bool:
        frames, moved = self._frames, False
        try:
            with self._corked() if len(frames) > 1 and self._is_tcp else _UNCORKED:
                while frames:
                    # TLS needs unsent data offered again unchanged, hence frame by frame.
                    _drop(frames, self._link.send(frames[0]))
                    moved = True
        except ssl.SSLWantReadError:
            self._tls_events |= select.POLLIN
        except ssl.SSLWantWriteError:
            self._tls_events |= select.POLLOUT
        except OSError:
            self._lose_link()
            return True
        return moved

    @contextlib.contextmanager
    def _corked(self) -> Iterator[None]:
        """Have TCP send the records of the block in full segments, and the rest at its end."""
        self._link.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        try:
            yield
        finally:
            self._link.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 0)

    def _read_link(self) -> bool:
        """Read until TLS has no data left or the buffer is full: poll does not see TLS's buffer."""
        if self._link_ended or self._pieces:
            return False
        filled = known = len(self._partial)
        self._incoming[:known] = self._partial
        is_lost = False
        try:
            while filled < _BUFFER_BYTES and not is_lost:
                count = self._link.recv_into(self._incoming[filled:])
                filled, is_lost = filled + count, not count
        except ssl.SSLWantReadError:
            self._tls_events |= select.POLLIN
        except ssl.SSLWantWriteError:
            self._tls_events |= select.POLLOUT
        except OSError:
            is_lost = True
        self._take_frames(filled)
        if is_lost and not self._link_ended:
            self._lose_link()
        return is_lost or filled > known

    def _take_frames(self, filled: int) -> None:
        begin = 0
        while filled - begin >= _HEADER.size and not self._link_ended:
            (length,) = _HEADER.unpack_from(self._incoming, begin)
            end = begin + _HEADER.size + length
            if filled < end:
                break
            if length:
                self._pieces.append(self._incoming[end - length : end])
            else:
                self._link_ended = True
            begin = end
        self._partial = self._incoming[begin:filled]

    def _write_local(self) -> bool:
        if self._pieces:
            try:
                sent = self._local.sendmsg(islice(self._pieces, _PIECES_AT_ONCE))
            except BlockingIOError:
                return False
            except OSError:
                self._lose_local()
                return True
            _drop(self._pieces, sent)
            return True
        if self._link_ended and not self._local_shut:
            self._local_shut = True
            try:
                self._local.shutdown(socket.SHUT_WR)
            except OSError:
                self._lose_local()
            return True
        return False

    def _end_local(self) -> None:
        if not self._local_ended:
            self._local_ended = True
            self._frames.append(END)

    def _lose_local(self) -> None:
        """The local reader has gone: end both directions, and tell the other end."""
        self._pieces.clear()
        self._link_ended = True
        self._end_local()

    def _lose_link(self) -> None:
        """The peer has gone: stop, but still deliver the complete frames."""
        self._frames.clear()
        self.was_cut = not self._local_ended
        self._link_ended = True
        self._local_ended = True


def _drop(chunks: deque[bytes | memoryview], count: int) -> None:
    """Remove the first ``count`` bytes."""
    while chunks and count >= len(chunks[0]):
        count -= len(chunks.popleft())
    if count:
        chunks[0] = chunks[0][count:]
