"""Transfers the content of volumes through libvirt's streams, so that the agent opens no file.

Blocks; runs in the driver's threads.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable, Iterator, Sequence

import libvirt
from msgspec import Struct

# A stream delivers pieces of at most 256 KiB, less a header. For sending, 128 KiB cost libvirtd the
# least time.
_RECEIVED_BYTES = 256 * 1024
_SENT_BYTES = 128 * 1024
_ZEROS = bytes(1024 * 1024)
# libvirt's return value at a hole in a sparse stream.
_AT_HOLE = -3


class OpenVolume(Struct, frozen=True):
    """A volume, and the connection through which it was found."""

    connection: libvirt.virConnect
    volume: libvirt.virStorageVol


def upload(
    connection: libvirt.virConnect,
    volume: libvirt.virStorageVol,
    offset: int,
    pieces: Sequence[bytes | memoryview],
) -> None:
    """Write bytes into a volume's file, one piece after the other, starting at ``offset``."""
    with _stream(connection) as stream:
        volume.upload(stream, offset, sum(map(len, pieces)), 0)
        for piece in pieces:
            _send(stream, piece)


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
        while piece := stream.recv(_RECEIVED_BYTES):
            take(piece)


def read(volume: OpenVolume, offset: int, size_bytes: int) -> bytes:
    """Return a small part of a volume's file."""
    pieces: list[bytes] = []
    download(volume.connection, volume.volume, offset, size_bytes, pieces.append)
    return b"".join(pieces)


def copy(
    original: OpenVolume,
    to: OpenVolume,
    head: bytes,
    on_progress: Callable[[int], object],
    on_sent: Callable[[int], object],
) -> bytes:
    """Copy a volume's file into another's, with ``head`` as its first bytes; return its SHA-256.

    ``on_progress`` gets the number of bytes written since the last call, and may raise. Holes are
    preserved; ``on_sent`` gets the same without them, and may wait.
    """
    hashed = hashlib.sha256(head)
    with _stream(original.connection) as source, _stream(to.connection) as target:
        original.volume.download(
            source, len(head), 0, libvirt.VIR_STORAGE_VOL_DOWNLOAD_SPARSE_STREAM
        )
        to.volume.upload(target, 0, 0, libvirt.VIR_STORAGE_VOL_UPLOAD_SPARSE_STREAM)
        _send(target, head)
        for piece in _pieces(source):
            if isinstance(piece, int):
                target.sendHole(piece)
            else:
                _send(target, piece)
                on_sent(len(piece))
            on_progress(_hash_piece(hashed, piece))
    return hashed.digest()


def digest(volume: OpenVolume, on_progress: Callable[[int], object]) -> bytes:
    """Read a volume's file back, and return its SHA-256; ``on_progress`` is as in ``copy``."""
    hashed = hashlib.sha256()
    with _stream(volume.connection) as stream:
        volume.volume.download(stream, 0, 0, libvirt.VIR_STORAGE_VOL_DOWNLOAD_SPARSE_STREAM)
        for piece in _pieces(stream):
            on_progress(_hash_piece(hashed, piece))
    return hashed.digest()


def _pieces(stream: libvirt.virStream) -> Iterator[bytes | int]:
    """Yield the content of a sparse stream: bytes, and the lengths of holes."""
    while piece := stream.recvFlags(_RECEIVED_BYTES, libvirt.VIR_STREAM_RECV_STOP_AT_HOLE):
        yield stream.recvHole() if piece == _AT_HOLE else piece


def _hash_piece(hashed: hashlib._Hash, piece: bytes | int) -> int:
    """Hash a piece, with zeros for a hole, and return its length."""
    if isinstance(piece, bytes):
        hashed.update(piece)
        return len(piece)
    for begin in range(0, piece, len(_ZEROS)):
        hashed.update(_ZEROS[: piece - begin])
    return piece


def _send(stream: libvirt.virStream, piece: bytes | memoryview) -> None:
    left = memoryview(piece)
    while left:
        left = left[stream.send(bytes(left[:_SENT_BYTES])) :]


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
