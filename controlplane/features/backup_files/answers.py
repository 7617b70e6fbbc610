"""Checks a helper's answers, which a crafted file system may control. Pure."""

from __future__ import annotations

import stat
from collections.abc import Iterator
from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from controlplane.features.backup_files.errors import HelperFailed
from shared.backup_files import frames
from shared.backup_files.names import escaped
from shared.model import DISKS_MAX

# A GPT has up to 128 partitions, and a disk seldom more logical volumes.
FILE_SYSTEMS_MAX = 1024
# Linux takes no longer path.
PATH_BYTES_MAX = 4096
TEXT_BYTES_MAX = 300

_Size = Annotated[int, Meta(ge=0, le=2**63 - 1)]
_Id = Annotated[int, Meta(ge=0, le=2**32 - 1)]
_Bytes = Annotated[str, Meta(max_length=PATH_BYTES_MAX, pattern=r"\A[\x01-\xff]*\Z")]


class FileSystem(Struct, frozen=True):
    disk: Annotated[int, Meta(ge=0, lt=DISKS_MAX)]
    name: Annotated[str, Meta(pattern=r"\A[A-Za-z0-9+_][A-Za-z0-9+_.-]{0,255}\Z")]
    size: _Size
    kind: str
    label: str
    reason: str


class Entry(Struct, frozen=True):
    """``depth`` is 0 for the requested path. The data of a file's ``extents`` follows it."""

    name: _Bytes
    depth: _Size
    mode: Annotated[int, Meta(ge=0, le=0o177777)]
    size: _Size
    mtime: int
    uid: _Id
    gid: _Id
    target: _Bytes
    extents: Annotated[tuple[tuple[_Size, _Size], ...], Meta(max_length=frames.EXTENTS_MAX)]

    @property
    def data_bytes(self) -> int:
        return sum(length for _, length in self.extents)


class End(Struct, frozen=True):
    code: str = ""
    detail: str = ""
    found: _Size = 0


Part = FileSystem | Entry | memoryview | End


def as_text(said: str) -> str:
    """Return what a helper has said as short, printable text."""
    return escaped(said[:TEXT_BYTES_MAX].encode("latin-1", "replace"))


class Answer:
    """Decodes one answer. Its entries form a tree: each is in a directory that came before it, and
    no name repeats, so that an archive of them cannot write through a link or outside its top.
    """

    def __init__(self, disks: int, entries_max: int | None = None) -> None:
        """A listing has ``entries_max``, and no data."""
        self._disks, self._entries_left = disks, entries_max
        self._decoder = frames.Decoder()
        self._file_systems = self._data_left = 0
        # The names from the top down to the last entry.
        self._names: list[str] = []
        self._is_in_directory = False

    @property
    def path(self) -> bytes:
        """The last entry's path below the top, with a leading slash; empty for the top."""
        return "/".join(self._names).encode("latin-1")

    def feed(self, piece: bytes) -> Iterator[Part]:
        """Raises HelperFailed."""
        try:
            for kind, payload in self._decoder.feed(piece):
                yield self._part(kind, payload)
        except (ValueError, RecursionError) as error:
            raise HelperFailed(
                "the helper's answer is invalid: a file system in the backup may be damaged"
            ) from error

    def _part(self, kind: bytes, payload: memoryview) -> Part:
        if kind == frames.DATA:
            self._data_left -= len(payload)
            _require(self._data_left >= 0)
            return payload
        if kind == frames.END:
            end = msgspec.json.decode(payload, type=End)
            _require(bool(end.code) or not self._data_left)
            return end
        _require(not self._data_left)
        if kind == frames.ENTRY:
            return self._entry(msgspec.json.decode(payload, type=Entry))
        found = msgspec.json.decode(payload, type=FileSystem)
        self._file_systems += 1
        _require(found.disk < self._disks and self._file_systems <= FILE_SYSTEMS_MAX)
        _require(not self._names)
        texts = {
            name: getattr(found, name)[:TEXT_BYTES_MAX] for name in ("kind", "label", "reason")
        }
        return msgspec.structs.replace(found, **texts)

    def _entry(self, entry: Entry) -> Entry:
        depth, name, names = entry.depth, entry.name, self._names
        if not names:
            _require(depth == 0 and not name)
        else:
            _require(name not in ("", ".", "..") and "/" not in name)
            is_first = depth == len(names) and self._is_in_directory
            _require(is_first or (0 < depth < len(names) and name > names[depth]))
        names[depth:] = [name]
        _require(sum(map(len, names)) + depth <= PATH_BYTES_MAX)
        self._is_in_directory, end = stat.S_ISDIR(entry.mode), 0
        for start, length in entry.extents:
            _require(start >= end and length > 0)
            end = start + length
        _require(end <= entry.size and (stat.S_ISREG(entry.mode) or not entry.size))
        self._data_left = entry.data_bytes
        if self._entries_left is not None:
            self._entries_left -= 1
            _require(self._entries_left >= 0 and depth <= 1 and not entry.extents)
        return entry


def _require(holds: bool) -> None:
    if not holds:
        raise ValueError("the answer breaks the protocol")
