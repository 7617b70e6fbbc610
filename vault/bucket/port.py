"""Defines what a copy needs of a bucket, and of the target that it copies."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple, Protocol

# Gets the bytes that are done, and their total.
Progress = Callable[[int, int], None]


class Stored(NamedTuple):
    """An object, or one version of it. ``at_s`` is the server's time, which no client can set."""

    key: str
    size: int
    etag: str
    at_s: float
    version: str = ""
    is_current: bool = True
    is_archived: bool = False


class Bucket(Protocol):
    """The objects below one prefix, by keys that are relative to it. Each call raises Fault."""

    @property
    def url(self) -> str:
        """``s3://BUCKET/PREFIX``."""
        ...

    @property
    def address(self) -> str:
        """The prefix's URL at its server: two servers may have buckets of one name."""
        ...

    def objects(self, prefix: str = "") -> Iterator[Stored]:
        """Yield the current objects whose keys begin with ``prefix``."""
        ...

    def versions(self, prefix: str = "") -> Iterator[Stored]:
        """Yield all versions except delete markers, each key's newest first."""
        ...

    def read(self, key: str, version: str = "", limit: int | None = None) -> bytes | None:
        """Return the first ``limit`` bytes of an object; None only if the server has no such."""
        ...

    def save(self, stored: Stored, path: Path) -> None:
        """Write one version of an object into a file."""
        ...

    def write(self, key: str, data: bytes) -> None: ...

    def delete(self, keys: Collection[str]) -> None:
        """Delete objects, but none of their versions."""
        ...

    def upload(self, root: Path, keys: Sequence[str], progress: Progress, *, force: bool) -> None:
        """Upload files, also through symbolic links. Without ``force``, equal ones are skipped."""
        ...

    def download(self, root: Path, keys: Sequence[str], at_s: float, progress: Progress) -> None:
        """Download objects as they were at a time, each to a file that may be replaced.

        One that did not exist then, or whose folder cannot be listed, is left out.
        """
        ...


class Committed(NamedTuple):
    """A repository's last commit. ``files`` are relative to ``path``, and stay while it is open.

    ``backups`` has borg's id of each archive, which changes when `borg check --repair` drops data.
    """

    path: Path
    transaction: int
    files: tuple[str, ...]
    nonce: str
    backups: dict[str, str]


class Present(NamedTuple):
    """A repository. ``id`` is empty if unreadable; ``transaction`` is None without an index."""

    name: str
    id: str
    transaction: int | None


class Source(Protocol):
    """A target in a directory."""

    @property
    def path(self) -> Path: ...

    def require(self) -> None:
        """Raise Fault unless the target is mounted."""
        ...

    def repositories(self) -> list[Present]: ...

    def committed(self, name: str) -> AbstractContextManager[Committed]:
        """Keep writers from committing, so that the files can be linked.

        Raises Fault: ``unavailable`` only for a repository that is busy.
        """
        ...

    def without_compaction(self, name: str) -> AbstractContextManager[None]:
        """Keep a repository's committed segments in place. Raises Fault."""
        ...

    def was_deleted(self, repository_id: str) -> bool:
        """Return whether this vault has deleted a repository, or its backup or file ``ID.NAME``."""
        ...

    def deletions(self) -> set[str]:
        """Return all names for which ``was_deleted`` is true."""
        ...

    def forget_deletion(self, repository_id: str) -> None: ...
