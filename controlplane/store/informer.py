"""Keeps a replica's in-memory state in sync with etcd by list and watch, as Kubernetes does.

On a follower, the watch updates the state. The follower lists all keys again if the watch falls
behind a compaction or skips a commit, or if a comparison with etcd finds differences. Readers
therefore never see a state with a gap.

On the leader, the applier updates the state, and the watch only *audits* it: etcd must have no
newer revision of a record than the leader has. The leader's state is authoritative and is never
listed again. A difference means a write by another program, or a bug; it is counted and logged for
an operator to investigate.

Replicas write their registrations themselves, so both roles take those from the watch.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection

from msgspec import Struct

from controlplane.state.cluster_state import Changes, ClusterState
from controlplane.store import keys
from controlplane.store.port import KeyValue, Store, WatchBatch
from controlplane.store.reading import Missing, Reading
from shared.errors import Compacted, NovacronError, RecordUnreadable
from shared.model import Record
from shared.records.coordination import Replica
from shared.records.history_entries import HistoryEntry
from shared.runtime.codec import unpack

log = logging.getLogger(__name__)

# The store's client has tried every member before it fails.
RETRY_S = 1.0
# Records decoded and indexed before other tasks run: about 15 ms.
APPLIED_AT_ONCE = 150
# At most this many differences are logged one by one; the rest only as a number.
DIFFERENCES_LOGGED_MAX = 20


class Difference(Struct, frozen=True, order=True):
    """A key with its revisions in etcd and in memory; 0 where it does not exist."""

    key: str
    listed: int
    known: int


class Informer:
    """Updates a ``ClusterState`` from etcd.

    ``mismatches`` counts the differences found between the two; ``on_mismatch`` gets each
    increment.
    """

    def __init__(
        self,
        store: Store,
        state: ClusterState,
        on_mismatch: Callable[[int], None] = lambda count: None,
    ) -> None:
        self._store = store
        self._state = state
        self._on_mismatch = on_mismatch
        self._auditing = False
        self._must_list = False
        self.leader_key = Changes()
        self.mismatches = 0
        self.unreadable: set[str] = set()
        state.has_unreadable = lambda kind: any(
            key.startswith(keys.key_of(kind, "")) for key in self.unreadable
        )
        # The commit marker's version up to which the state has every commit; None if unknown.
        self._marker_version: int | None = None
        self._reading = Reading(store, state, self.unreadable)
        self.replicas: dict[str, Replica] = {}
        # Counts watch events for registrations, so that ``read_replicas`` detects a stale listing.
        self._registrations = 0

    def audit_only(self) -> None:
        """Switch to the leader's role: the applier updates the state, and the watch audits it."""
        self._auditing = True
        self._must_list = False

    def follow_again(self) -> None:
        """Switch to the follower's role, with a new listing: the state may be ahead of etcd."""
        self._auditing = False
        self._must_list = True
        self._marker_version = None

    def record_complete_at(self, revision: int) -> None:
        """Record that memory was complete at a revision."""
        self._reading.complete_at = revision

    def note_differences(self, found: frozenset[Difference]) -> None:
        """Count and log the differences that a comparison found; a follower then lists again."""
        if not found:
            return
        whose = "the leader's" if self._auditing else "this follower's"
        for difference in sorted(found)[:DIFFERENCES_LOGGED_MAX]:
            log.error(
                "%s has revision %d in etcd, but %d in %s memory (0: missing)",
                *(difference.key, difference.listed, difference.known, whose),
            )
        log.error("%d keys differ between etcd and %s memory", len(found), whose)
        self._count(len(found))
        self._must_list = not self._auditing

    async def load(self, revision_min: int) -> None:
        """Load etcd's content at ``revision_min`` or later: at startup, and on becoming leader.

        The first load yields to other tasks between batches. That is safe because no task reads the
        state until ``ClusterState.revision`` is set. Later loads are applied atomically, since the
        state has readers by then.
        """
        is_first = self._state.revision == 0
        changes = await self._reading.at_takeover(revision_min, self._marker_version)
        for start in range(0, len(changes.items), APPLIED_AT_ONCE):
            if start and is_first:
                await asyncio.sleep(0)
            for item in changes.items[start : start + APPLIED_AT_ONCE]:
                self._apply_item(item)
        self._finish_listing(changes)

    async def run(self, on_ready: Callable[[], None]) -> None:
        """Follow the watch until cancelled."""
        await self._load_first()
        on_ready()
        next_revision = self._reading.complete_at + 1
        while True:
            try:
                if self._must_list and await self._list_again():
                    next_revision = self._reading.complete_at + 1
                next_revision = await self._follow(next_revision)
            except Compacted as compacted:
                log.warning(
                    "the watch fell behind a compaction of etcd, and missed changes: %s", compacted
                )
                self._must_list = not self._auditing
                # A leader does not list again, so its watch must skip past the compaction.
                next_revision = compacted.compact_revision + 1
            except NovacronError as error:
                log.warning("cannot follow changes in etcd, and will retry: %s", error)
                await asyncio.sleep(RETRY_S)

    async def _load_first(self) -> None:
        """List for the first time, and retry while the store is unavailable."""
        while True:
            try:
                await self.load(0)
                return
            except NovacronError as error:
                log.warning("cannot read the records in etcd, and will retry: %s", error)
                await asyncio.sleep(RETRY_S)

    async def _list_again(self) -> bool:
        """List all keys again, and return whether the listing was applied.

        The listing is discarded if the state is newer, or if this replica has become leader
        meanwhile.
        """
        changes = await self._reading.everything(0)
        if self._auditing or changes.revision < self._state.revision:
            return False
        self._must_list = False
        for item in changes.items:
            self._apply_item(item)
        self._finish_listing(changes)
        return True

    async def _follow(self, next_revision: int) -> int:
        """Apply batches until a listing is due; return the revision to continue from."""
        batches = self._store.watch(keys.ROOT, next_revision)
        try:
            async for batch in batches:
                if self._must_list or self._lacks_commits(batch):
                    break
                self._apply_batch(batch)
                next_revision = batch.revision + 1
        finally:
            await batches.aclose()
        return next_revision

    async def read_replicas(self) -> None:
        """List the replicas' registrations, in case the watch has skipped changes of them.

        A leader has no other way to notice that, since it never lists all keys again.
        """
        known = self._registrations
        listing = await self._store.list(keys.REPLICAS)
        if known == self._registrations:
            self._drop_replicas(frozenset(item.key for item in listing.items))
            for item in listing.items:
                self._apply_item(item)

    def _drop_replicas(self, registered: Collection[str]) -> None:
        for name in list(self.replicas):
            if keys.replica_key(name) not in registered:
                del self.replicas[name]

    def _finish_listing(self, missing: Missing) -> None:
        """Remove records that etcd no longer has, and record the new revision."""
        if missing.listed is not None:
            self._drop_unlisted(missing.listed)
        self._drop_replicas({item.key for item in missing.items})
        self._reading.complete_at, self._marker_version = missing.revision, missing.marker_version
        self._state.advanced(missing.committed or missing.revision, is_listed=True)

    def _drop_unlisted(self, listed: frozenset[str]) -> None:
        # The state has all readable listed records by now, so equal counts mean that it has no
        # others.
        readable = listed - self.unreadable
        if sum(map(keys.holds_record, readable)) != self._state.record_count():
            for kind, record_id in list(self._state.record_ids()):
                if keys.key_of(kind, record_id) not in listed:
                    self._state.remove(kind, record_id)
        for seq in list(self._state.history):
            if keys.history_key(seq) not in listed:
                self._state.remove_history(seq)
        self.unreadable &= listed

    def _lacks_commits(self, batch: WatchBatch) -> bool:
        """Return whether the watch has skipped commits, and if so request a new listing.

        Each commit writes the marker once, so the marker's version must increase by exactly one.
        """
        marker = next((item for item in batch.puts if item.key == keys.COMMIT_MARKER), None)
        if marker is None or self._auditing or self._marker_version is None:
            return False
        if marker.version == self._marker_version + 1:
            self._marker_version = marker.version
            return False
        log.error(
            "the watch of etcd skipped commits before revision %d: reading everything again",
            batch.revision,
        )
        self._count(1)
        self._must_list, self._marker_version = True, None
        return True

    def _apply_batch(self, batch: WatchBatch) -> None:
        if keys.LEADER in batch.deletes or any(item.key == keys.LEADER for item in batch.puts):
            self.leader_key.notify()
        for item in batch.puts:
            if item.key.startswith(keys.REPLICAS):
                self._registrations += 1
                self._apply_item(item)
            elif self._auditing:
                self._audit(item)
            else:
                self._apply_item(item)
        for key in batch.deletes:
            if key.startswith(keys.REPLICAS):
                self._registrations += 1
                self.replicas.pop(key.removeprefix(keys.REPLICAS), None)
            elif not self._auditing:
                self._apply_deletion(key)
        # Only the applier's commits advance the revision. The leader's state does not reach the
        # revision of an election or a registration, so a client that saw such a revision on a
        # follower would block when it next reads from the leader.
        written = (*(item.key for item in batch.puts), *batch.deletes)
        if not self._auditing and any(map(keys.is_committed, written)):
            self._state.advanced(batch.revision)

    def _apply_item(self, item: KeyValue) -> bool:
        """Apply one key. If it cannot be decoded, add it to ``unreadable`` and return False."""
        try:
            if item.key.startswith(keys.HISTORY):
                keys.history_seq(item.key)
                self._state.put_history(unpack(item.value, HistoryEntry))  # type: ignore[arg-type]
            elif keys.holds_record(item.key):
                record: Record = unpack(item.value, keys.record_kind(item.key))
                self._state.put(record, item.mod_revision)
            elif item.key.startswith(keys.REPLICAS):
                self.replicas[item.key.removeprefix(keys.REPLICAS)] = unpack(item.value, Replica)
        except RecordUnreadable as error:
            self.unreadable.add(item.key)
            log.error("%s is set aside, because it cannot be read: %s", item.key, error)
            return False
        self.unreadable.discard(item.key)
        return True

    def _apply_deletion(self, key: str) -> None:
        self.unreadable.discard(key)
        try:
            if key.startswith(keys.HISTORY):
                self._state.remove_history(keys.history_seq(key))
            elif keys.holds_record(key):
                kind, record_id = keys.record_of(key)
                self._state.remove(kind, record_id)
        except RecordUnreadable:
            return  # A newer release wrote this key and now deletes it: it was never in memory.

    def _audit(self, item: KeyValue) -> None:
        """Compare a key from the watch with the leader's memory, unless that is newer."""
        if not keys.holds_record(item.key):
            return
        try:
            kind, record_id = keys.record_of(item.key)
        except RecordUnreadable:
            return  # It is not a key of this release, so it is in no memory.
        known = self._state.get(kind, record_id)
        if item.mod_revision > self._state.revision:
            return  # This leader's own commit, whose answer is still on its way.
        if known is None or known.revision >= item.mod_revision:
            return
        log.error(
            "%s was changed by another program at revision %d: the leader is unaware of the change",
            item.key,
            item.mod_revision,
        )
        self._count(1)

    def _count(self, mismatches: int) -> None:
        self.mismatches += mismatches
        self._on_mismatch(mismatches)
