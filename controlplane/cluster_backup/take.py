"""Creates a backup: etcd's keys at one revision, and this replica's history up to then.

The ledger's last files come with the keys, in parts, so that earlier releases can check a backup.
The keys of running processes are left out: the leader key and the replicas' registrations.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from datetime import date, datetime

from controlplane.cluster_backup.format import BackupWriter, Header
from controlplane.store import keys
from controlplane.store.history import History
from controlplane.store.port import Listing, Store
from shared.errors import Unavailable
from shared.records.cluster import Cluster
from shared.records.coordination import Applied
from shared.runtime.codec import unpack


async def take(
    store: Store,
    history: History,
    cluster: Cluster,
    release: str,
    now: datetime,
    ledger_files: Callable[[], AsyncIterator[tuple[date, bytes]]] | None = None,
) -> AsyncGenerator[bytes]:
    """Yield the pieces of a backup; ``cluster`` is the record in this replica's memory.

    Raises Unavailable, Compacted and the store's errors, at any point: the pieces yielded by then
    lack the end, and are not a valid backup.
    """
    writing = BackupWriter()
    reading = _Content(cluster)
    started = False
    async with aclosing(store.scan(keys.ROOT)) as pages:
        async for page in pages:
            head = b"" if started else writing.header(_header(cluster, page.revision, release, now))
            started = True
            # A page may have no key to back up; an empty chunk would signal the end of the stream.
            if piece := head + reading.page(writing, page):
                yield piece
    reading.check()
    if ledger_files is not None:
        async for day, data in ledger_files():
            yield writing.ledger_file(day, data)
    after = 0
    while bodies := await history.bodies(after, reading.last_seq):
        after = bodies[-1][0]
        yield b"".join(writing.entry(body) for _, body in bodies)
    yield writing.end()


class _Content:
    """Selects the keys to keep, and checks that they belong to the header's cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._is_as_known = False
        self.last_seq = 0

    def page(self, writing: BackupWriter, page: Listing) -> bytes:
        buffered: list[bytes] = []
        for item in page.items:
            if item.key == keys.LEADER or item.key.startswith(keys.REPLICAS):
                continue
            if item.key == keys.CLUSTER:
                self._is_as_known = _named(unpack(item.value, Cluster)) == _named(self._cluster)
            elif item.key == keys.COMMIT_MARKER:
                self.last_seq = unpack(item.value, Applied).seq
            buffered.append(writing.key(item.key, item.value))
        return b"".join(buffered)

    def check(self) -> None:
        """Raise Unavailable unless the header matches the keys."""
        if not self._is_as_known:
            raise Unavailable("the cluster's record changed while the backup was taken: try again")


def _named(cluster: Cluster) -> tuple[object, ...]:
    """Return the parts of a cluster's record that the header repeats."""
    return cluster.id, cluster.cell, cluster.epoch, cluster.schema_level


def _header(cluster: Cluster, revision: int, release: str, now: datetime) -> Header:
    return Header(
        cluster=cluster.id,
        cell=cluster.cell,
        epoch=cluster.epoch,
        revision=revision,
        schema_level=cluster.schema_level,
        release=release,
        made_at=now,
    )
