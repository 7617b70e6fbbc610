"""Stores chunks in a repository, and makes files of an archive of them."""

from __future__ import annotations

import stat
import time
from typing import Any

from borg.item import Item

from vault.engine import damage, free_space
from vault.engine.repositories import Opened

# On NFS, each check of the free space is a request to the server.
CHUNKS_PER_CHECK = 16


class ChunkStore:
    """``damaged`` has the ids of the chunks that are rewritten when their data arrives."""

    def __init__(self, opened: Opened) -> None:
        self._opened = opened
        self.damaged = damage.damaged_chunks(opened.repository)
        self._repaired: set[bytes] = set()
        self._stored = 0

    def store(self, data: bytes, stats: Any) -> Any:
        """Return the entry of a chunk with this data, which has one more user now."""
        if self._stored % CHUNKS_PER_CHECK == 0:
            free_space.check_headroom(self._opened.repository)
        self._stored += 1
        chunk = self._opened.key.id_hash(data)
        is_damaged = chunk in self.damaged
        entry = self._opened.cache.add_chunk(chunk, data, stats, overwrite=is_damaged, wait=False)
        self._opened.repository.async_response(wait=False)  # raises what went wrong over there
        if is_damaged:
            self.damaged.discard(chunk)
            self._repaired.add(chunk)
        return entry

    def note_repairs(self) -> None:
        """Remove the rewritten chunks from the list of damaged chunks; call after a commit."""
        damage.note(self._opened.repository, repaired=self._repaired)


def add_file(archive: Any, path: str, chunks: list[Any], size: int) -> None:
    item = Item(
        path=path,
        mode=stat.S_IFREG | 0o600,
        uid=0,
        gid=0,
        user="root",
        group="root",
        mtime=time.time_ns(),
        chunks=chunks,
        size=size,
    )
    archive.add_item(item)
