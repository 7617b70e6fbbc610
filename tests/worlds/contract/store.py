"""Shares the fixtures of ``tests/contract/store/test_store.py``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable

from controlplane.store import keys
from controlplane.store.etcd_members import Limits
from controlplane.store.etcd_pool import EtcdStore
from controlplane.store.port import (
    CommitGuard,
    Committed,
    Put,
    WatchBatch,
)
from shared.errors import OutcomeUnknown, StoreUnavailable
from tests.contract.store.store_worlds import (
    CALL_S,
    POLL_S,
)

VMS = f"{keys.STATE}vms/"
BRIEF = Limits(attempt_s=0.3, total_s=0.8)


def puts(count: int) -> list[Put]:
    return [Put(f"{VMS}{number:04d}", f"value {number}".encode()) for number in range(count)]


async def commit_surely(store: EtcdStore, fence: CommitGuard) -> CommitGuard:
    """Commit one change, repeating it after unknown outcomes as the port says."""
    writes = [Put(keys.COMMIT_MARKER, b"mark"), *puts(1)]
    async with asyncio.timeout(CALL_S):
        while True:
            try:
                done = await store.commit(fence, writes)
            except (OutcomeUnknown, StoreUnavailable):
                continue
            if isinstance(done, Committed):
                return CommitGuard(fence.leader_revision, done.revision)
            assert done.mark is not None, "a commit that was refused had taken effect before"
            assert done.mark.mod_revision > fence.marker_revision
            return CommitGuard(fence.leader_revision, done.mark.mod_revision)


async def until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(CALL_S):
        while True:
            if holds():
                return
            await asyncio.sleep(POLL_S)


async def next_change(watching: AsyncIterator[WatchBatch]) -> WatchBatch:
    async with asyncio.timeout(CALL_S):
        while True:
            batch = await anext(watching)
            if batch.puts or batch.deletes:
                return batch
