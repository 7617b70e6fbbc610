"""Transfers the content of volumes through libvirt's streams, so that the agent opens no file.

Blocks; runs in the driver's threads.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import os
from collections.abc import Callable, Generator, Iterator, Sequence
from pathlib import Path
from typing import Protocol

import libvirt
from msgspec import Struct

from shared.errors import HypervisorError

# The data of one message of a stream: 256 KiB less a header. Other sizes take more CPU time.
_MESSAGE_BYTES = 256 * 1024 - 24
# libvirt's client takes a stream as fast as it arrives, and queues in memory whatever its reader
# has not taken yet. So no stream is longer than this.
_RANGE_BYTES = 32 * 1024 * 1024
_ZEROS = bytes(1024 * 1024)
# libvirt's return value at a hole in a sparse stream.
_AT_HOLE = -3


# Data, or the length of a hole.
Piece = bytes | int


class VolumeData(Protocol):
    """The bytes of a volume as they are stored."""

    def sizes(self) -> tuple[int, int]:
        """Return their length, and the space that they take."""
        ...

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Return a small part."""
        ...

    def reader(self, offset: int) -> contextlib.AbstractContextManager[Iterator[Piece]]: ...

    def writer(self) -> contextlib.AbstractContextManager[Callable[[Piece], None]]:
        """Return a function that fills an empty volume from its beginning."""
        ...


class OpenVolume(Struct, frozen=True):
    """A volume, and the connection through which it was found."""

    connection: libvirt.virConnect
    volume: libvirt.virStorageVol

    def sizes(self) -> tuple[int, int]:
        return self.volume.infoFlags(libvirt.VIR_STORAGE_VOL_GET_PHYSICAL)[2], self.volume.info()[2]

    def read(self, offset: int, size_bytes: int) -> bytes:
        pieces: list[bytes] = []
        download(self.connection, self.volume, offset, size_bytes, pieces.append)
        return b"".join(pieces)

    @contextlib.contextmanager
    def reader(self, offset: int) -> Iterator[Iterator[Piece]]:
        with contextlib.closing(self._pieces_from(offset)) as pieces:
            yield pieces

    @contextlib.contextmanager
    def writer(self) -> Iterator[Callable[[Piece], None]]:
        with _stream(self.connection) as stream:
            self.volume.upload(stream, 0, 0, libvirt.VIR_STORAGE_VOL_UPLOAD_SPARSE_STREAM)
            yield (
                lambda piece: (
                    stream.sendHole(piece) if isinstance(piece, int) else _send(stream, piece)
                )
            )

    def _pieces_from(self, offset: int) -> Generator[Piece]:
        """Yield the rest of the file, from one stream for each range."""
        sparse = libvirt.VIR_STORAGE_VOL_DOWNLOAD_SPARSE_STREAM
        while True:
            end = offset + _RANGE_BYTES
            with _stream(self.connection) as stream:
                self.volume.download(stream, offset, _RANGE_BYTES, sparse)
                for piece in _pieces(stream):
                    offset += piece if isinstance(piece, int) else len(piece)
                    yield piece
            if offset < end:
                return


def upload(
    connection: libvirt.virConnect,
    volume: libvirt.virStorageVol,
    offset: int,
    pieces: Sequence[bytes | memoryview],
) -> None:
    """Write bytes into a volume's file, one piece after the other, starting at ``offset``.

    They stay in the page cache: see ``flushing``.
    """
    with _stream(connection) as stream:
        volume.upload(stream, offset, sum(map(len, pieces)), 0)
        for piece in pieces:
            _send(stream, piece)


class NotFlushed(HypervisorError):
    """The storage has not taken a volume's data."""


@contextlib.contextmanager
def flushing(files_socket: Path | None) -> Iterator[Callable[[str], None]]:
    """Yield what flushes a file. libvirt has no call for it, and the agent may not open it."""
    from agent.copying.opener import CallFailed, connected
    from agent.copying.wire import CopyFault, Interrupted

    with contextlib.ExitStack() as stack:
        opener = None
        if files_socket is not None:
            with contextlib.suppress(Interrupted):
                opener = stack.enter_context(connected(str(files_socket)))

        def flush(path: str) -> None:
            with contextlib.suppress(CopyFault, Interrupted):  # as for a pool behind a link
                try:
                    if opener is not None:
                        opener.flush(path)
                        return
                except CallFailed as error:
                    # sync would report no error.
                    if os.strerror(errno.EACCES) not in str(error):  # as with root_squash
                        raise NotFlushed(f"a volume cannot be flushed: {error}") from error
            os.sync()

        yield flush


def download(
    connection: libvirt.virConnect,
    volume: libvirt.virStorageVol,
    offset: int,
    size_bytes: int,
    take: Callable[[bytes], object],
) -> None:
    """Pass part of a volume's file to ``take``, piece by piece."""
    with _stream(connection) as stream:
        volume.download(stream, offset, size_bytes, 0)
        while piece := stream.recv(_MESSAGE_BYTES):
            take(piece)


def copy(
    original: VolumeData,
    to: VolumeData,
    head: bytes,
    on_progress: Callable[[int], object],
    on_sent: Callable[[int], object],
) -> bytes:
    """Copy a volume's file into another's, with ``head`` as its first bytes; return its SHA-256.

    ``on_progress`` gets the number of bytes written since the last call, and may raise. Holes are
    preserved; ``on_sent`` gets the same without them, and may wait.
    """
    hashed = hashlib.sha256(head)
    with original.reader(len(head)) as pieces, to.writer() as write:
        write(head)
        for piece in pieces:
            write(piece)
            if isinstance(piece, bytes):
                on_sent(len(piece))
            on_progress(_hash_piece(hashed, piece))
    return hashed.digest()


def digest(volume: VolumeData, on_progress: Callable[[int], object]) -> bytes:
    """Read a volume's file back, and return its SHA-256; ``on_progress`` is as in ``copy``."""
    hashed = hashlib.sha256()
    with volume.reader(0) as pieces:
        for piece in pieces:
            on_progress(_hash_piece(hashed, piece))
    return hashed.digest()


def _pieces(stream: libvirt.virStream) -> Iterator[Piece]:
    """Yield the content of a sparse stream: bytes, and the lengths of holes."""
    while piece := stream.recvFlags(_MESSAGE_BYTES, libvirt.VIR_STREAM_RECV_STOP_AT_HOLE):
        yield stream.recvHole() if piece == _AT_HOLE else piece


def _hash_piece(hashed: hashlib._Hash, piece: Piece) -> int:
    """Hash a piece, with zeros for a hole, and return its length."""
    if isinstance(piece, bytes):
        hashed.update(piece)
        return len(piece)
    for begin in range(0, piece, len(_ZEROS)):
        hashed.update(_ZEROS[: piece - begin])
    return piece


def _send(stream: libvirt.virStream, piece: bytes | memoryview) -> None:
    sent = 0
    while sent < len(piece):
        sent += stream.send(bytes(piece[sent : sent + _MESSAGE_BYTES]))  # whole bytes: no copy


@contextlib.contextmanager
def _stream(connection: libvirt.virConnect) -> Iterator[libvirt.virStream]:
    stream = connection.newStream(0)
    try:
        yield stream
        stream.finish()
    except BaseException:
        with contextlib.suppress(libvirt.libvirtError):
            stream.abort()
        raise
