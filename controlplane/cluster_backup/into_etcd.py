"""Writes a restored cluster into etcd: completely, or in a state that no replica would lead.

Meanwhile it holds the leader key without a lease: no replica of any release can lead, also after an
interrupted restore. This key guards every write, and a commit marker distinguishes two restores. An
interrupted restore is run again, and starts from the beginning.

Deleted data stays in etcd's files until a compaction, and the new data would need further space. So
space is freed in between, and whenever etcd is full: a restore needs no more of the quota than the
backup takes.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import datetime
from functools import partial
from typing import TypeVar

from msgspec import Struct

from controlplane.cluster_backup.format import Header
from controlplane.cluster_backup.restoration import Restoration
from controlplane.store import keys
from controlplane.store.port import (
    CommitGuard,
    Committed,
    Delete,
    KeyValue,
    Listing,
    NotCommitted,
    Put,
    Store,
    Write,
)
from controlplane.store.repair import free_space
from shared.errors import (
    FieldError,
    LeadershipLost,
    OutcomeUnknown,
    RecordUnreadable,
    StoreError,
    StoreFull,
    StoreUnavailable,
)
from shared.model import SCHEMA_LEVEL
from shared.records.cluster import Cluster
from shared.records.coordination import Applied, LeaderKey
from shared.runtime.codec import pack, unpack

log = logging.getLogger(__name__)

Written = TypeVar("Written")

# No replica can have this name: replicas' names have no spaces.
RESTORING = "an unfinished restore"
UNFINISHED = (
    "a restore is running, or was interrupted, and no replica can lead until it is complete: "
    "stop the replicas, and run `novacron cluster restore` again"
)
NO_LEASE = 0
# One etcd transaction holds 128 operations and 1.5 MiB.
WRITES_MAX = 120
WRITE_BYTES_MAX = 1024 * 1024
# An election of etcd takes 1 to 2 s; the store's client tries for 3 s each time.
ATTEMPTS = 10
RETRY_S = 1.0
# Once for an etcd that is full from the start, and for members that were away and return full. If
# that does not help, the data exceeds the quota.
SPACE_FREED_MAX = 3
NO_SPACE = (
    "etcd's quota is too small for its data, and no replica can lead until the restore is "
    "complete: give its members a larger quota (etcd_quota_bytes in Ansible's inventory, "
    "quota_bytes in [etcd]), and run the restore again"
)


class Present(Struct, frozen=True, kw_only=True):
    """State of etcd before a restore. ``cut_off``: it holds an interrupted restore."""

    leader: str | None = None
    cut_off: bool = False
    replicas: tuple[str, ...] = ()
    cluster: Cluster | None = None
    keys: int = 0

    @property
    def is_empty(self) -> bool:
        return self.keys == 0


async def inspect_store(store: Store) -> Present:
    """Return the current state of etcd."""
    listing = await store.list(keys.ROOT)
    found = {item.key: item for item in listing.items}
    holder = _holder(found.get(keys.LEADER))
    own = [key for key in found if key != keys.LEADER and not key.startswith(keys.REPLICAS)]
    return Present(
        leader=None if holder is None else holder.replica,
        cut_off=holder is not None and holder.replica == RESTORING,
        replicas=tuple(
            key.removeprefix(keys.REPLICAS) for key in found if key.startswith(keys.REPLICAS)
        ),
        cluster=_cluster(found.get(keys.CLUSTER)),
        keys=len(own),
    )


def refusals(
    header: Header | None, present: Present, own: Cluster, now: datetime, *, replace: bool
) -> Iterator[FieldError]:
    """Yield every reason against restoring a backup; ``own`` is this machine's cluster.

    Without a header the backup is damaged, and the other reasons are still reported.
    """
    if header is not None:
        yield from _misfits(header, own, now)
    if present.leader is not None and not present.cut_off:
        message = f"replica {present.leader} is the leader: stop every replica first"
        yield FieldError("/etcd/leader", "leads", message)
    for name in present.replicas:
        message = "is running, or stopped less than 15 s ago: stop every replica first"
        yield FieldError(f"/etcd/replicas/{name}", "runs", message)
    if not present.is_empty and not present.cut_off and not replace:
        what = "of no cluster" if present.cluster is None else f"of cluster {present.cluster.cell}"
        message = f"already has {present.keys} keys {what}: --replace deletes them"
        yield FieldError("/etcd", "not_empty", message)


def _misfits(header: Header, own: Cluster, now: datetime) -> Iterator[FieldError]:
    """Yield why a backup does not match this cluster, release or time."""
    if (header.cell, header.cluster) != (own.cell, own.id):
        message = (
            f"is a backup of cluster {header.cell}, but this replica belongs to cluster {own.cell}"
        )
        yield FieldError("/file", "other_cell", message)
    if header.schema_level > SCHEMA_LEVEL:
        message = (
            f"was created by {header.release} at schema level {header.schema_level}; this release "
            f"supports levels up to {SCHEMA_LEVEL}"
        )
        yield FieldError("/file", "too_new", message)
    if now < header.made_at:
        message = (
            f"this machine's clock shows {now:%Y-%m-%d %H:%M:%S}, which is before the backup: set "
            "the clock or, if the backup's date is wrong, restore another backup"
        )
        yield FieldError("/clock", "behind", message)


def too_large(restoration: Restoration, quota_bytes: int) -> Iterator[FieldError]:
    """Yield why the data does not fit into etcd, even if it is empty."""
    size = sum(len(put.key) + len(put.value) for put in restoration.puts)
    if size > quota_bytes:
        message = (
            f"the backup needs {size >> 20} MiB, but etcd's quota is {quota_bytes >> 20} MiB: "
            "give its members a larger one, and set quota_bytes in [etcd] to the same value"
        )
        yield FieldError("/etcd/quota_bytes", "too_small", message)


async def write(store: Store, restoration: Restoration, incarnation: str) -> None:
    """Replace etcd's contents with the restored data, and let replicas lead again.

    Raises LeadershipLost when another process has taken over, StoreError when etcd returns other
    data than was written, and the store's errors: then run it again.
    """
    await _Writing(store, restoration, incarnation).run()


class _Writing:
    def __init__(self, store: Store, restoration: Restoration, incarnation: str) -> None:
        self._store = store
        self._restoration = restoration
        self._incarnation = incarnation
        self._leader_revision = 0
        self._marker_revision = 0
        self._commits = 0
        self._times_freed = 0

    async def run(self) -> None:
        await self._hold()
        there = await self._store.list(keys.ROOT)
        # The cluster's record is deleted first and written last: without it no replica leads.
        await self._commit([Delete(keys.CLUSTER)])
        await self._commit_all([Delete(item.key) for item in _records(there)])
        await self._forget()
        await self._commit_all(self._restoration.puts)
        await self._compare()
        await self._finish()

    async def _forget(self) -> None:
        """Free the space of the deleted data, before as much is written again."""
        try:
            await free_space(self._store)
        except (OutcomeUnknown, StoreUnavailable) as error:
            log.warning("some etcd members have not freed their space yet: %s", error)

    async def _hold(self) -> None:
        """Take the leader key, or take it over from an interrupted restore.

        It is never released in between: a waiting replica would lead the incomplete data.
        """
        marker = LeaderKey(replica=RESTORING, incarnation=self._incarnation)
        campaign = await self._with_space(lambda: self._store.campaign(pack(marker), NO_LEASE))
        leader = campaign.leader
        holder = _holder(leader)
        if holder is None or holder.replica != RESTORING:
            raise LeadershipLost("a replica is the leader: stop every replica first")
        self._leader_revision = leader.create_revision
        mark = await self._store.get(keys.COMMIT_MARKER)
        self._marker_revision = 0 if mark is None else mark.mod_revision

    async def _commit_all(self, writes: Sequence[Write]) -> None:
        for group in _groups(writes):
            await self._commit(group)

    async def _commit(self, writes: Sequence[Write], marker: Applied | None = None) -> None:
        """Write a group and the commit marker, and retry until etcd confirms them.

        As for the applier, the marker shows the outcome of an attempt whose answer was lost; and of
        two restores that hold the same key only the later one continues.
        """
        self._commits += 1
        marker = marker or Applied(group=f"{self._incarnation}.{self._commits}", seq=0)
        group = [*writes, Put(keys.COMMIT_MARKER, pack(marker))]
        for _ in range(ATTEMPTS):
            fence = CommitGuard(self._leader_revision, self._marker_revision)
            try:
                outcome = await self._with_space(partial(self._store.commit, fence, group))
            except (OutcomeUnknown, StoreUnavailable):
                await asyncio.sleep(RETRY_S)
                continue
            if isinstance(outcome, Committed):
                self._marker_revision = outcome.revision
            else:
                self._marker_revision = self._check_ours(outcome, marker)
            return
        raise StoreUnavailable("etcd does not respond: run the restore again")

    async def _with_space(self, write: Callable[[], Awaitable[Written]]) -> Written:
        """Write, and free space when etcd is full. Raises StoreFull when that does not help."""
        while True:
            try:
                return await write()
            except StoreFull as error:
                if self._times_freed == SPACE_FREED_MAX:
                    raise StoreFull(NO_SPACE) from error
                self._times_freed += 1
                log.warning("etcd is full: freeing space in it")
                await free_space(self._store)

    def _check_ours(self, outcome: NotCommitted, marker: Applied) -> int:
        """Return the marker's revision if an earlier attempt wrote it. Raises LeadershipLost."""
        if outcome.mark is None or outcome.mark.value != pack(marker):
            raise LeadershipLost("another restore has replaced this one: wait until it is complete")
        return outcome.mark.mod_revision

    async def _compare(self) -> None:
        """Raise StoreError unless etcd holds exactly the written data."""
        found = {item.key: item.value for item in _records(await self._store.list(keys.ROOT))}
        if found != {put.key: put.value for put in self._restoration.puts}:
            raise StoreError(
                "etcd does not return the data that was written: check whether its members agree "
                "(etcdctl endpoint hashkv --cluster)"
            )

    async def _finish(self) -> None:
        """Write the cluster's record and delete the leader key at once: then replicas may lead.

        One may do so before the answer arrives here, and write its own marker.
        """
        cluster = self._restoration.cluster
        last: list[Write] = [Put(keys.CLUSTER, pack(cluster)), Delete(keys.LEADER)]
        try:
            await self._commit(last, self._restoration.mark)
        except LeadershipLost:
            there = _cluster(await self._store.get(keys.CLUSTER))
            if there is None or there.epoch != cluster.epoch:
                raise


def _records(listing: Listing) -> list[KeyValue]:
    """Return all keys except those that running processes write about themselves."""
    own = (keys.LEADER, keys.COMMIT_MARKER)
    return [
        item
        for item in listing.items
        if item.key not in own and not item.key.startswith(keys.REPLICAS)
    ]


def _groups(writes: Sequence[Write]) -> Iterator[list[Write]]:
    group: list[Write] = []
    size_bytes = 0
    for each in writes:
        each_bytes = len(each.key) + (len(each.value) if isinstance(each, Put) else 0)
        if group and (len(group) == WRITES_MAX or size_bytes + each_bytes > WRITE_BYTES_MAX):
            yield group
            group, size_bytes = [], 0
        group.append(each)
        size_bytes += each_bytes
    if group:
        yield group


def _holder(leader: KeyValue | None) -> LeaderKey | None:
    try:
        return None if leader is None else unpack(leader.value, LeaderKey)
    except RecordUnreadable:
        return LeaderKey(replica="?", incarnation="")


def _cluster(found: KeyValue | None) -> Cluster | None:
    try:
        return None if found is None else unpack(found.value, Cluster)
    except RecordUnreadable:
        return None
