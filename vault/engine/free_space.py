"""Keeps backups deletable in a full target: a reserve is given up first, and borg asks for less.

To delete anything, borg writes: what is gone, a new index, and the rest of files that it shortens.
It asks for some 550 MB before it begins, whatever it needs. In a directory, less will do.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from borg.helpers import format_file_size
from borg.repository import Repository

from vault.bucket.manifest import STAGING

MIB = 1024 * 1024
RESERVE = ".novacron-reserve"
_DRAFT = f"{RESERVE}.draft"
# Enough to delete backups of VMs with terabytes; of a small file system only a small part.
RESERVE_BYTES_MAX = 1024 * MIB
RESERVE_PART = 16
# With this much free space, borg's default behaviour is used.
PLENTY_BYTES = 2048 * MIB
# Parts of a file that have to be unused before its rest is copied: the emptiest files go first.
THRESHOLDS = (0.95, 0.5, 0.1)
# Compaction closes a new segment, and deletes the old ones, after this fraction of the free space.
_COPIED_PART = 8


class DirectoryRepository(Repository):  # type: ignore[misc]
    """A repository in a directory. With ``threshold`` set, commits check for the space they need.

    ``threshold`` is the part of a file that has to be unused for its rest to be copied; with 1, no
    file is.
    """

    threshold: float | None = None
    _latest: int | None = None

    def open(self, *arguments: Any, **options: Any) -> None:
        super().open(*arguments, **options)
        self._latest = self.io.get_latest_segment()

    def was_written_to(self) -> bool:
        """Return whether somebody has written since it was opened, and may have moved its data."""
        return bool(self.io.get_latest_segment() != self._latest)

    def check_free_space(self) -> None:
        """Raise InsufficientFreeSpaceError before a commit that would run out of space."""
        if self.threshold is None:
            super().check_free_space()
            return
        free = shutil.disk_usage(self.path).free
        self.io.limit = max(MIB, min(self.max_segment_size, free // _COPIED_PART))
        needed = 3 * self.index.size() + 20 * (len(self.segments) + len(self.compact)) + 65536
        if copied := list(self._copied(self.threshold)):
            needed += max(copied) + min(sum(copied), self.io.limit)
        if free < needed:
            self._rollback(cleanup=True)
            raise self.InsufficientFreeSpaceError(format_file_size(needed), format_file_size(free))

    def _copied(self, threshold: float) -> Iterator[int]:
        """Yield the used bytes of each file that will be copied."""
        for segment, unused in self.compact.items():
            with contextlib.suppress(FileNotFoundError):
                size = self.io.segment_size(segment)
                if unused > threshold * size:
                    yield size - unused


def compact(repository: Any, begin: Callable[[], object]) -> None:
    """Free the space of what was deleted; ``begin`` opens the transaction that a commit needs.

    Raises InsufficientFreeSpaceError after it has freed as much as the available space allows.
    """
    in_directory = isinstance(repository, DirectoryRepository)
    if in_directory and (Path(repository.path).parent / STAGING).exists():
        begin()
        if shutil.disk_usage(repository.path).free < PLENTY_BYTES + sum(
            repository._copied(THRESHOLDS[-1])
        ):
            _drop_links(Path(repository.path).parent)
    if not in_directory or shutil.disk_usage(repository.path).free > PLENTY_BYTES:
        begin()
        repository.commit(compact=True, threshold=THRESHOLDS[-1])
        return
    for threshold in THRESHOLDS:
        begin()
        repository.threshold = threshold
        repository.commit(compact=True, threshold=threshold)


def check_headroom(repository: Any) -> None:
    """Raise OSError before a backup takes the last free space of a directory's file system.

    On a single machine, guests and etcd may write there too, and a full disk would stop them.
    """
    if isinstance(repository, DirectoryRepository):
        path = repository.path
        if shutil.disk_usage(path).free < _reserve_bytes(path):
            _drop_links(Path(path).parent)
        if shutil.disk_usage(path).free < _reserve_bytes(path):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def release_reserve(url: str) -> None:
    """Delete a target's reserve, and an upload's links, if their space is needed."""
    if shutil.disk_usage(url).free < PLENTY_BYTES:
        for path in (Path(url) / RESERVE, Path(url) / _DRAFT):
            path.unlink(missing_ok=True)
        _drop_links(Path(url))


def _drop_links(target: Path) -> None:
    """Delete an upload's links, which keep compacted segments. Its round fails, and is repeated."""
    shutil.rmtree(target / STAGING, ignore_errors=True)


def keep_reserve(url: str) -> None:
    """Make a target's reserve, if it has none and there is plenty of space for it."""
    path, size = Path(url) / RESERVE, _reserve_bytes(url)
    if path.exists() or shutil.disk_usage(url).free < 4 * size:
        return
    draft = Path(url) / _DRAFT
    try:
        with draft.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, size)
        draft.replace(path)
    except OSError:  # the free space was used up meanwhile
        draft.unlink(missing_ok=True)


def lacking(url: str) -> str:
    """Return how much more space a directory needs for a deletion."""
    missing = _reserve_bytes(url) - shutil.disk_usage(url).free
    return str(format_file_size(max(missing, MIB)))


def _reserve_bytes(url: str) -> int:
    return min(RESERVE_BYTES_MAX, shutil.disk_usage(url).total // RESERVE_PART)
