"""Keeps a replica's memory of the cluster up to date: lists etcd once, then follows a watch.

While another replica leads, the watch advances the state. While this one leads, its own commits do,
and the watch only audits: every key must come back exactly as it was committed. After a compaction
everything is listed again and compared, so that readers never see a gap. When a comparison finds
differences although the watch looked healthy, a follower lists again. A leader's memory is
authoritative: a difference there is a write without the term, or a defect; it is counted and
logged, and a person has to find out which it is.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection

from msgspec import Struct

from controlplane.state import Changes, ClusterState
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
TAKEN_AT_ONCE = 500
# At most this many differences are logged one by one; the rest only as a number.
DIFFERENCES_LOGGED_MAX = 20


class Difference(Struct, frozen=True, order=True):
    """A key with its revisions in etcd and in memory; 0 where it does not exist."""

    key: str
    listed: int
    known: int


class Informer:
    """``mismatches`` counts the differences found between memory and etcd.

    ``on_mismatch`` is called with the number of each finding.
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
        # The last write of the commit marker up to which memory has every commit; None if some may
        # be missing.
        self._marks_seen: int | None = None
        self._reading = Reading(store, state, self.unreadable)
        self.replicas: dict[str, Replica] = {}
        # Counts the changes of registrations in the watch.
        self._registrations = 0

    def audit_only(self) -> None:
        """Stop advancing the state by the watch: the leader's commits do that from now on."""
        self._auditing = True
        self._must_list = False

    def follow_again(self) -> None:
        """Advance the state by the watch again, from a new listing: memory may be ahead of etcd."""
        self._auditing = False
        self._must_list = True
        self._marks_seen = None

    def record_complete_at(self, revision: int) -> None:
        """Record that memory was complete at a revision."""
        self._reading.complete_at = revision

    def note_differences(self, found: frozenset[Difference]) -> None:
        """Count and log the differences that a comparison found; a follower then lists again."""
        if not found:
            return
        whose = "the leader's" if self._auditing else "this follower's"
        for each in sorted(found)[:DIFFERENCES_LOGGED_MAX]:
            log.error(
                "%s has revision %d in etcd, but %d in %s memory (0: missing)",
                *(each.key, each.listed, each.known, whose),
            )
        log.error("%d keys differ between etcd and %s memory", len(found), whose)
        self._count(len(found))
        self._must_list = not self._auditing

    async def load(self, revision_min: int) -> None:
        """Bring the state to etcd's content at a revision not below ``revision_min``.

        After the first listing, only a replica that takes over calls this. A first listing of many
        records is applied in steps that let other tasks run: no task reads before it is complete
        (``ClusterState.revision``). Later listings are applied at once, since others may be
        reading.
        """
        is_first = self._state.revision == 0
        changes = await self._reading.at_takeover(revision_min, self._marks_seen)
        for start in range(0, len(changes.items), TAKEN_AT_ONCE):
            if start and is_first:
                await asyncio.sleep(0)
            for item in changes.items[start : start + TAKEN_AT_ONCE]:
                self._take_item(item)
        self._take_rest(changes)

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
                # A leader does not list: without this, the watch would report the same compaction
                # for ever.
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
        """Bring the state to a new listing; return whether it was applied.

        This replica may have started to lead during the listing: its memory is then authoritative,
        and newer than the listing.
        """
        changes = await self._reading.everything(0)
        if self._auditing or changes.revision < self._state.revision:
            return False
        self._must_list = False
        for item in changes.items:
            self._take_item(item)
        self._take_rest(changes)
        return True

    async def _follow(self, next_revision: int) -> int:
        """Apply batches until a listing is due; return the revision to continue from."""
        batches = self._store.watch(keys.ROOT, next_revision)
        try:
            async for batch in batches:
                if self._must_list or self._lacks_commits(batch):
                    break
                self._take_batch(batch)
                next_revision = batch.revision + 1
        finally:
            await batches.aclose()
        return next_revision

    async def read_replicas(self) -> None:
        """Read all registrations of replicas: the watch may have skipped some of their changes.

        A leader does not find out by other means, since it lists nothing.
        """
        known = self._registrations
        listing = await self._store.list(keys.REPLICAS)
        if known == self._registrations:
            self._drop_replicas(frozenset(item.key for item in listing.items))
            for item in listing.items:
                self._take_item(item)

    def _drop_replicas(self, registered: Collection[str]) -> None:
        for name in list(self.replicas):
            if keys.replica_key(name) not in registered:
                del self.replicas[name]

    def _take_rest(self, missing: Missing) -> None:
        """Remove records that etcd no longer has, and record the new revision."""
        if missing.listed is not None:
            self._drop_unlisted(missing.listed)
        self._drop_replicas({item.key for item in missing.items})
        self._reading.complete_at, self._marks_seen = missing.revision, missing.marks
        self._state.advanced(missing.committed or missing.revision, is_listed=True)

    def _drop_unlisted(self, listed: frozenset[str]) -> None:
        # All readable listed keys are in memory by now: equal numbers mean that nothing is left to
        # remove.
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
        """Return whether the watch has left out commits: each one writes the marker once.

        Then everything is listed again, before readers see a state without them.
        """
        mark = next((item for item in batch.puts if item.key == keys.MARK), None)
        if mark is None or self._auditing or self._marks_seen is None:
            return False
        if mark.version == self._marks_seen + 1:
            self._marks_seen = mark.version
            return False
        log.error(
            "the watch of etcd skipped commits before revision %d: reading everything again",
            batch.revision,
        )
        self._count(1)
        self._must_list, self._marks_seen = True, None
        return True

    def _take_batch(self, batch: WatchBatch) -> None:
        if keys.LEADER in batch.deletes or any(item.key == keys.LEADER for item in batch.puts):
            self.leader_key.notify()
        for item in batch.puts:
            if item.key.startswith(keys.REPLICAS):
                self._registrations += 1
                self._take_item(item)
            elif self._auditing:
                self._audit(item)
            else:
                self._take_item(item)
        for key in batch.deletes:
            if key.startswith(keys.REPLICAS):
                self._registrations += 1
                self.replicas.pop(key.removeprefix(keys.REPLICAS), None)
            elif not self._auditing:
                self._take_deletion(key)
        # The leader key and registrations are not written by the leader's commits, so its memory
        # does not reach such revisions, and a client that has seen one here would wait for it
        # there.
        written = (*(item.key for item in batch.puts), *batch.deletes)
        if not self._auditing and any(map(keys.is_committed, written)):
            self._state.advanced(batch.revision)

    def _take_item(self, item: KeyValue) -> bool:
        """Apply one key; a record that does not decode is set aside and stops nothing."""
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

    def _take_deletion(self, key: str) -> None:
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
            "%s was changed by another program at revision %d: the leader does not know the change",
            item.key,
            item.mod_revision,
        )
        self._count(1)

    def _count(self, mismatches: int) -> None:
        self.mismatches += mismatches
        self._on_mismatch(mismatches)
