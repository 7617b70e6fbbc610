"""Stores the leader's encrypted copies of this node's VM records, and returns them on request.

Only the leader decides when a copy is replaced or deleted. Writes happen in the background, so a
slow or full disk delays no start; until a write succeeds, the copy is served from memory.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Protocol

from shared.errors import RecordUnreadable
from shared.messages.queries import Query
from shared.messages.record_copies import SealedCopy
from shared.runtime import durable_files
from shared.runtime.codec import pack, unpack
from shared.runtime.executor import Offload
from shared.runtime.ids import looks_like_id

log = logging.getLogger(__name__)

RETRY_S = 10.0


class CopyStore(Protocol):
    """Packed copies by VM id. Blocks, and raises OSError."""

    def ids(self) -> list[str]: ...

    def read(self, vm_id: str) -> bytes: ...

    def write(self, vm_id: str, data: bytes) -> None:
        """Replace a copy durably; empty ``data`` deletes it."""
        ...


class CopyFiles:
    """One file for each VM, in a separate directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def ids(self) -> list[str]:
        return sorted(path.name for path in self._directory.glob("[!.]*"))

    def read(self, vm_id: str) -> bytes:
        return (self._directory / vm_id).read_bytes()

    def write(self, vm_id: str, data: bytes) -> None:
        if not self._directory.exists():
            self._directory.mkdir(mode=0o700)
            durable_files.sync_directory(self._directory.parent)
        if data:
            durable_files.replace(self._directory / vm_id, data, 0o600)
        else:
            (self._directory / vm_id).unlink(missing_ok=True)
            durable_files.sync_directory(self._directory)


class MemoryCopies:
    """The same in memory; it outlives the agent that writes it, as a disk does."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}

    def ids(self) -> list[str]:
        return sorted(self.files)

    def read(self, vm_id: str) -> bytes:
        return self.files[vm_id]

    def write(self, vm_id: str, data: bytes) -> None:
        self.files[vm_id] = data
        if not data:
            del self.files[vm_id]


class NodeCopies:
    """``stamps`` has the stamp of each copy by VM id, including those still to be written."""

    def __init__(self, store: CopyStore, offload: Offload) -> None:
        self._store = store
        self._offload = offload
        self._unwritten: dict[str, SealedCopy] = {}
        self._due = asyncio.Event()
        self.stamps = dict(_stored_stamps(store))

    def take(self, copies: tuple[SealedCopy, ...]) -> None:
        # An id becomes a file name.
        for copy in (copy for copy in copies if looks_like_id(copy.vm_id)):
            self._unwritten[copy.vm_id] = copy
            self.stamps[copy.vm_id] = copy.stamp
            if not copy.data:
                del self.stamps[copy.vm_id]
        self._due.set()

    def is_stored(self, vm_id: str) -> bool:
        """Return whether the newest copy of a VM would survive this process."""
        return vm_id not in self._unwritten

    async def answer(self, query: Query) -> bytes:
        """Return a VM's packed copy; empty without one, so that the others are still read.

        A query with a payload gets only a copy that is stored.
        """
        if query.vm_id not in self.stamps or (query.payload and not self.is_stored(query.vm_id)):
            return b""
        if query.vm_id in self._unwritten:
            return pack(self._unwritten[query.vm_id])
        try:
            return await self._offload(partial(self._store.read, query.vm_id))
        except OSError as error:
            log.warning("cannot read the record copy of %s: %s", query.vm_id, error)
            return b""

    async def run(self) -> None:
        """Write the changes until cancelled."""
        while True:
            await self._due.wait()
            self._due.clear()
            failures = [await self._write(vm_id) for vm_id in list(self._unwritten)]
            if failure := next(filter(None, failures), ""):
                log.warning("cannot write record copies to state_dir, will retry: %s", failure)
                await asyncio.sleep(RETRY_S)
                self._due.set()

    async def _write(self, vm_id: str) -> str:
        """Write a VM's newest copy; return the reason if that fails."""
        copy = self._unwritten[vm_id]
        try:
            await self._offload(partial(self._store.write, vm_id, copy.data and pack(copy)))
        except OSError as error:
            return str(error)
        if self._unwritten[vm_id] is copy:
            del self._unwritten[vm_id]
        return ""


def _stored_stamps(store: CopyStore) -> Iterator[tuple[str, bytes]]:
    """Skip damaged copies: the leader then sends them again."""
    for vm_id in store.ids():
        try:
            yield vm_id, unpack(store.read(vm_id), SealedCopy).stamp
        except (OSError, RecordUnreadable) as error:
            log.warning("ignored the record copy of %s: %s", vm_id, error)
