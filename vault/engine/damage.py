"""Finds and remembers the damaged chunks of a repository, which the next backup rewrites.

borg takes a chunk that it knows for stored. Without this list, not even a backup that reads
everything would replace a damaged one; with it, one good backup also repairs the earlier ones.

`borg check --repair` removes damaged chunks, and has files refer to chunks of zeros instead. It
notes the chunks that were there before, and only those count here.
"""

from __future__ import annotations

import fcntl
from collections.abc import Collection, Set
from pathlib import Path
from typing import Any

from borg.helpers import IntegrityError
from borg.item import ChunkListEntry
from borg.repository import Repository

from shared.runtime import durable_files
from vault.engine.faults import Fault
from vault.engine.repositories import TARGET, Opened
from vault.engine.settings import settings


class Moved(Fault):
    """Files are missing in a repository that others have written to since it was opened."""


def saved_chunks(item: Any) -> list[Any]:
    """Return the chunks that a file had when it was saved."""
    if "chunks_healthy" not in item:
        chunks: list[Any] = item.chunks
        return chunks
    return [ChunkListEntry(*each) for each in item.chunks_healthy]


def borrowed_parts(item: Any) -> int:
    """Return how many parts a file has only as long as the other backups that have them.

    `borg check --repair` has replaced them, and a later backup has stored them again. borg gives
    them back to this file when it repairs once more.
    """
    return sum(
        now.id != then.id for now, then in zip(item.chunks, saved_chunks(item), strict=False)
    )


def are_good(opened: Opened, ids: Collection[bytes]) -> bool:
    """Read chunks, and return whether all are there and are what was stored."""
    try:
        for each, data in zip(ids, opened.repository.get_many(ids), strict=True):
            opened.key.decrypt(each, data)  # compares the content with its id
    except Exception as error:
        if is_loss(opened, error):
            return False
        raise
    return True


def is_loss(opened: Opened, error: Exception) -> bool:
    """Return whether an error of reading a chunk means that it is damaged or missing.

    Files are also missing where a file system is not mounted any more, which proves nothing, and
    where another program has moved their content: then it raises Moved.
    """
    if isinstance(error, FileNotFoundError):
        if opened.repository.was_written_to():
            what = f"another program has written to {opened.repository.path} meanwhile"
            raise Moved("unavailable", f"{what}, and may have moved its data: try again")
        return (Path(opened.repository.path).parent / TARGET / "config").exists()
    return isinstance(error, IntegrityError | Repository.ObjectNotFound)


def lost_parts(opened: Opened, item: Any) -> int:
    """Return how many chunks of a file are known to be damaged or lost, without reading it all."""
    chunks = [chunk.id for chunk in saved_chunks(item)]
    replaced = set(chunks) - {chunk.id for chunk in item.chunks}
    suspects = replaced | damaged_chunks(opened.repository).intersection(chunks)
    lost = {suspect for suspect in suspects if not are_good(opened, [suspect])}
    return sum(each in lost for each in chunks)


def damaged_chunks(repository: Any) -> set[bytes]:
    """Return the ids of the chunks that a verification has found damaged."""
    try:
        return {bytes.fromhex(line) for line in _file(repository).read_text().split()}
    except FileNotFoundError:
        return set()


def note(
    repository: Any, *, damaged: Set[bytes] = frozenset(), repaired: Set[bytes] = frozenset()
) -> None:
    """Add and remove chunks; a backup and a verification may end at the same time."""
    path = _file(repository)
    path.parent.mkdir(exist_ok=True)
    with path.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _write(path, (damaged_chunks(repository) | damaged) - repaired)


def _write(path: Path, chunks: Set[bytes]) -> None:
    if chunks:
        lines = "".join(f"{chunk.hex()}\n" for chunk in sorted(chunks))
        durable_files.replace(path, lines.encode(), 0o600)
    else:
        path.unlink(missing_ok=True)


def _file(repository: Any) -> Path:
    name: str = repository.id_str
    return settings.home / "damaged" / name
