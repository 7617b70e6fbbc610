"""Stores images on a replica's disk: complete contents, and drafts of arriving ones.

A content is there completely or not at all, also after a power failure: it grows as a draft in the
same directory, is synced, and only then renamed, after the digests of its segments were written.
All methods block and are called through an ``Offload``.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Protocol

from shared.errors import NotFound
from shared.runtime.durable_files import replace, sync_directory

_CONTENT, _DIGESTS, _DRAFT = ".img", ".digests", ".draft"
_FILE_MODE = 0o600


class ImageFiles(Protocol):
    """Contents and drafts by the ids of their images."""

    def ids(self) -> list[str]:
        """Return the images with a complete content."""
        ...

    def digests(self, image_id: str) -> bytes:
        """Return the digests of a content's segments, one after the other. Raises NotFound."""
        ...

    def read(self, image_id: str, offset: int, length: int) -> bytes:
        """Return ``length`` bytes of a content; fewer at its end. Raises NotFound."""
        ...

    def drafts(self) -> list[str]: ...

    def draft_bytes(self, image_id: str) -> int:
        """Return the size of a draft; 0 if there is none."""
        ...

    def read_draft(self, image_id: str, offset: int, length: int) -> bytes: ...

    def write_draft(self, image_id: str, offset: int, data: bytes) -> None:
        """Write into a draft, and create it if necessary."""
        ...

    def place(self, image_id: str, digests: bytes) -> None:
        """Make a draft the content of its image."""
        ...

    def drop_draft(self, image_id: str) -> None: ...

    def take_draft(self, image_id: str) -> BinaryIO:
        """Return a draft as a file without a name; the image then has no draft."""
        ...

    def temporary(self) -> BinaryIO:
        """Return a new file without a name, on the same disk."""
        ...

    def remove(self, image_id: str) -> None:
        """Delete all files of an image, if there are any."""
        ...

    def free_bytes(self) -> int:
        """Return the free space of the disk."""
        ...


class ImageFolder:
    """Implements ``ImageFiles`` in a directory, which is created at the first write."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def ids(self) -> list[str]:
        # A content without its digests cannot be used.
        there = set(self._names(_DIGESTS))
        return [image_id for image_id in self._names(_CONTENT) if image_id in there]

    def digests(self, image_id: str) -> bytes:
        with _there(image_id):
            return self._path(image_id, _DIGESTS).read_bytes()

    def read(self, image_id: str, offset: int, length: int) -> bytes:
        with _there(image_id):
            return _read(self._path(image_id, _CONTENT), offset, length)

    def drafts(self) -> list[str]:
        return self._names(_DRAFT)

    def draft_bytes(self, image_id: str) -> int:
        try:
            return self._path(image_id, _DRAFT).stat().st_size
        except FileNotFoundError:
            return 0

    def read_draft(self, image_id: str, offset: int, length: int) -> bytes:
        with _there(image_id):
            return _read(self._path(image_id, _DRAFT), offset, length)

    def write_draft(self, image_id: str, offset: int, data: bytes) -> None:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        path = self._path(image_id, _DRAFT)
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, _FILE_MODE)
        try:
            rest = memoryview(data)
            while rest:
                written = os.pwrite(descriptor, rest, offset)
                rest, offset = rest[written:], offset + written
        finally:
            os.close(descriptor)

    def place(self, image_id: str, digests: bytes) -> None:
        draft = self._path(image_id, _DRAFT)
        with draft.open("rb") as file:
            os.fsync(file.fileno())
        replace(self._path(image_id, _DIGESTS), digests, _FILE_MODE)
        draft.replace(self._path(image_id, _CONTENT))
        sync_directory(self._directory)

    def drop_draft(self, image_id: str) -> None:
        self._path(image_id, _DRAFT).unlink(missing_ok=True)

    def take_draft(self, image_id: str) -> BinaryIO:
        file = self._path(image_id, _DRAFT).open("rb")
        self.drop_draft(image_id)
        return file

    def temporary(self) -> BinaryIO:
        self._directory.mkdir(mode=0o700, exist_ok=True)
        return tempfile.TemporaryFile(dir=self._directory)

    def remove(self, image_id: str) -> None:
        # The content first: digests alone do not count as a content.
        for kind in (_CONTENT, _DIGESTS, _DRAFT):
            self._path(image_id, kind).unlink(missing_ok=True)

    def free_bytes(self) -> int:
        there = self._directory if self._directory.exists() else self._directory.parent
        return shutil.disk_usage(there).free

    def _names(self, kind: str) -> list[str]:
        return sorted(path.name.removesuffix(kind) for path in self._directory.glob(f"*{kind}"))

    def _path(self, image_id: str, kind: str) -> Path:
        assert "/" not in image_id, "ids of records are plain"
        return self._directory / f"{image_id}{kind}"


def _read(path: Path, offset: int, length: int) -> bytes:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        return os.pread(descriptor, length, offset)
    finally:
        os.close(descriptor)


@contextmanager
def _there(image_id: str) -> Iterator[None]:
    try:
        yield
    except FileNotFoundError:
        raise NotFound(f"this replica does not have the content of {image_id}") from None
