"""Turns the checked parts of a helper's answer into a file's bytes, or into a tar archive. Pure."""

from __future__ import annotations

import stat
import tarfile
from collections import deque
from collections.abc import Iterator

from controlplane.features.backup_files.answers import Entry

BLOCK = tarfile.BLOCKSIZE
_ZEROS = bytes(256 * 1024)
# Sockets and devices have no content, and extracting a device would give access to it.
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


class FileContent:
    """A file with zeros in its holes."""

    def __init__(self, entry: Entry) -> None:
        self._size, self._extents, self._position = entry.size, deque(entry.extents), 0

    def data(self, data: memoryview) -> Iterator[bytes | memoryview]:
        while data:
            start, length = self._extents[0]
            yield from self._zeros_up_to(start)
            count = min(len(data), start + length - self._position)
            yield data[:count]
            data, self._position = data[count:], self._position + count
            if self._position == start + length:
                self._extents.popleft()

    def end(self) -> Iterator[bytes]:
        return self._zeros_up_to(self._size)

    def _zeros_up_to(self, offset: int) -> Iterator[bytes]:
        while (missing := offset - self._position) > 0:
            self._position += min(missing, len(_ZEROS))
            yield _ZEROS[:missing]


class Archive:
    """A tar archive whose members are all below the directory ``top``."""

    def __init__(self, top: bytes) -> None:
        self._top, self._padding = top, 0

    def member(self, path: bytes, entry: Entry) -> bytes:
        """Return what comes between the last member's data and that of this one."""
        if (kind := _TYPES.get(stat.S_IFMT(entry.mode))) is None:
            return b""
        info = tarfile.TarInfo(_text(self._top + path))
        info.type, info.mode, info.mtime = kind, stat.S_IMODE(entry.mode), entry_time(entry)
        info.uid, info.gid, info.size = entry.uid, entry.gid, entry.data_bytes
        if kind == tarfile.SYMTYPE:
            info.linkname = _text(entry.target.encode("latin-1"))
        holes = _as_sparse(info, entry) if info.size < entry.size else b""
        padding, self._padding = self._padding, -info.size % BLOCK
        # In a pax header, a name that is not UTF-8 needs a keyword that GNU tar warns about.
        header = info.tobuf(tarfile.PAX_FORMAT if holes else tarfile.GNU_FORMAT, "utf-8")
        return bytes(padding) + header + holes

    def data(self, data: memoryview) -> Iterator[memoryview]:
        yield data

    def end(self) -> Iterator[bytes]:
        yield bytes(self._padding + 2 * BLOCK)


def entry_time(entry: Entry) -> int:
    """Return a file's time within the years 1970 to 9999."""
    return min(max(entry.mtime, 0), 253402300799)


def _as_sparse(info: tarfile.TarInfo, entry: Entry) -> bytes:
    """Make a member sparse in GNU's format 1.0, and return the map that begins its data."""
    extents = (*entry.extents, (entry.size, 0))
    lines = (len(extents), *(number for extent in extents for number in extent))
    holes = "".join(f"{number}\n" for number in lines).encode()
    holes += bytes(-len(holes) % BLOCK)
    info.pax_headers = {
        "GNU.sparse.major": "1",
        "GNU.sparse.minor": "0",
        "GNU.sparse.name": info.name,
        "GNU.sparse.realsize": str(entry.size),
    }
    # A reader without this format extracts the map and the data under this name.
    info.name, info.size = "GNUSparseFile.0/data", info.size + len(holes)
    return holes


def _text(name: bytes) -> str:
    return name.decode(errors="surrogateescape")
