"""Creates encrypted volumes, and reads from their headers which key they have.

libvirt's storage API takes ten seconds for an encrypted volume. So the agent writes the bytes of an
empty one itself, into a raw volume.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path

import libvirt

from agent.libvirt.storage import qcow2_header, volumes
from agent.libvirt.storage.qcow2_header import HEAD_BYTES, PAGE_BYTES
from agent.libvirt.storage.streams import NotFlushed, OpenVolume, flushing, upload
from shared.errors import HypervisorError, PoolAtWork
from shared.runtime.ids import looks_like_id
from shared.text.units import MIB

# That of a file which another tool has encrypted.
FOREIGN_KEY = "an unknown key"
# An empty encrypted file has 2.25 MiB, and 16 KiB more for each TiB of its disk.
_EMPTY_BYTES = range(2 * MIB, 4 * MIB)
# The UUID field of a LUKS1 header.
_UUID_AT, _UUID_BYTES = 168, 40

# Returns a small part of a volume, given its name, the offset and the length.
Read = Callable[[str, int, int], Awaitable[bytes]]


def empty_volume(size_bytes: int, over: volumes.Backing | None, key: str, passphrase: str) -> bytes:
    """Return the bytes of an empty volume, encrypted if there is a ``key``. That takes 25 ms."""
    luks = b""
    if key:
        from agent.libvirt.storage.luks_header import luks_header  # it needs cryptography

        luks = luks_header(key, passphrase)
    data = qcow2_header.empty_file(size_bytes, luks)
    return data if over is None else qcow2_header.with_first_backing(data, over.path, over.format)


async def key_in(read: Read, name: str, head: bytes) -> str:
    """Return the id of the key of a volume that begins with ``head``; empty if it has none."""
    if not qcow2_header.is_encrypted(head):
        return ""
    if (offset := qcow2_header.luks_offset(head)) is None:
        return FOREIGN_KEY
    key = (await read(name, offset + _UUID_AT, _UUID_BYTES)).rstrip(b"\0").decode(errors="replace")
    return key if looks_like_id(key) else FOREIGN_KEY


def write_volume(
    connection: libvirt.virConnect,
    pool: str,
    name: str,
    content: Callable[[], bytes],
    files_socket: Path | None,
) -> None:
    """Create a volume of a directory pool from ``empty_volume``; fails if it exists. Blocks.

    Its first page is written last, and once the rest is on disk. So after any crash it is either
    complete or ``is_unfinished``, and in that case it is replaced here.
    """
    # The process that flushes starts while the content is computed.
    with flushing(files_socket) as flush:
        data, found = content(), volumes.find_pool(connection, pool)
        xml = volumes.file_xml(name, len(data), read_only=False)
        if not volumes.create(found, xml):
            existing = volumes.find_volume(found, name)
            if existing is not None and not is_unfinished(existing):
                raise HypervisorError(f"pool {pool!r} already has a volume {name!r}")
            if existing is not None:
                volumes.delete(found, existing)
            found.createXML(xml, 0)
        volume = found.storageVolLookupByName(name)
        upload(connection, volume, PAGE_BYTES, [data[PAGE_BYTES : _end_of(data)]])
        try:
            flush(volume.path())
            upload(connection, volume, 0, [data[:PAGE_BYTES]])
            flush(volume.path())
        except NotFlushed:
            volumes.delete(found, volume)  # The page cache would show it as complete.
            raise
    with contextlib.suppress(PoolAtWork):
        volumes.refresh(found)  # libvirt takes the file for a raw one until it has read it again


def _end_of(data: bytes) -> int:
    """Return the end of the last cluster that is not all zeros."""
    end, zeros = len(data), bytes(HEAD_BYTES)
    while data.endswith(zeros, 0, end):
        end -= HEAD_BYTES
    return end


def is_unfinished(volume: libvirt.virStorageVol) -> bool:
    """Return whether a volume's creation by ``write_volume`` was interrupted. Blocks."""
    size_bytes = int(volume.info()[1])
    if size_bytes not in _EMPTY_BYTES:
        return size_bytes == 0
    return not any(OpenVolume(volume.connect(), volume).read(0, PAGE_BYTES))
