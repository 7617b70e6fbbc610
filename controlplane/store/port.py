"""Defines the store's interface for the rest of the control plane.

``commit`` writes all cluster state, under a guard. The few writes without the guard have methods of
their own. Keys are text, values bytes; ``controlplane/store/keys.py`` defines the keys.
"""

from __future__ import annotations

import enum
from collections.abc import AsyncGenerator, Sequence
from typing import Protocol

from msgspec import Struct

from shared.text.units import GIB

# etcd's default for --quota-backend-bytes.
ETCD_QUOTA_BYTES = 2 * GIB
# Advice for every refusal by etcd for lack of space (its alarm NOSPACE).
STORE_IS_FULL = (
    "the store is full: it accepts no changes, not even stops or deletions; guests keep running, "
    "and reads work. Free space with `novacron cluster repair-store`"
)
# Advice when etcd has found that its members hold different data (its alarm CORRUPT).
STORE_IS_CORRUPT = (
    "etcd's members hold different data (alarm CORRUPT): it accepts no changes; guests keep "
    "running. Find the member that differs (etcdctl endpoint hashkv --cluster), stop etcd there, "
    "replace it (playbook replace_etcd_member), then clear the alarm yourself (etcdctl alarm "
    "disarm)"
)


class KeyValue(Struct, frozen=True):
    """``version`` counts the key's writes since it was created."""

    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    lease: int = 0
    version: int = 0


class Listing(Struct, frozen=True):
    """Keys of a prefix at one revision, sorted by key; ``count`` is the number of all keys."""

    revision: int
    items: tuple[KeyValue, ...]
    count: int


class Put(Struct, frozen=True):
    key: str
    value: bytes


class Delete(Struct, frozen=True):
    key: str


Write = Put | Delete


class CommitGuard(Struct, frozen=True):
    """The revisions that a commit compares: the leader key's creation, the marker's last write."""

    leader_revision: int
    marker_revision: int


class Committed(Struct, frozen=True):
    revision: int


class NotCommitted(Struct, frozen=True):
    """The guard did not hold; the two keys are as the same transaction read them."""

    leader: KeyValue | None
    mark: KeyValue | None
    revision: int


class Campaign(Struct, frozen=True):
    """The leader key after a campaign: this replica's or another's."""

    leader: KeyValue
    revision: int


class WatchBatch(Struct, frozen=True):
    """Changes of one revision or more, complete up to ``revision``; a deletion has no value.

    A batch without changes only says that nothing was missed so far (progress).
    """

    revision: int
    puts: tuple[KeyValue, ...]
    deletes: tuple[str, ...]


class Room(enum.StrEnum):
    """Changes that the store accepts: all, all but new VMs, or none.

    It accepts none for lack of space (FULL), or because its members' data differ (CORRUPT).
    """

    ENOUGH = "enough"
    SCARCE = "scarce"
    FULL = "full"
    CORRUPT = "corrupt"


class MemberStatus(Struct, frozen=True):
    """Status of one member; without an endpoint only its alarm is known.

    Such a member is away, or not in this replica's configuration. ``resolved`` are the IP addresses
    of an endpoint's DNS name; None if no lookup has succeeded yet.
    """

    endpoint: str
    reachable: bool
    member_id: str = ""
    cluster_id: str = ""
    version: str = ""
    is_leader: bool = False
    db_size_bytes: int = 0
    db_in_use_bytes: int = 0
    revision: int = 0
    raft_term: int = 0
    alarms: tuple[str, ...] = ()
    problem: str = ""
    resolved: tuple[str, ...] | None = ()


class Store(Protocol):
    """Raises StoreUnavailable (nothing happened), OutcomeUnknown (read back), StoreFull and
    StoreCorrupt (etcd takes nothing).
    """

    async def list(
        self, prefix: str, *, revision_min: int = 0, keys_only: bool = False, changed_from: int = 0
    ) -> Listing:
        """Return a linearizable listing at one revision, read in pages.

        It is not older than ``revision_min``. With ``keys_only`` every value is empty: the
        revisions show which keys have changed. Keys last written before ``changed_from`` are only
        counted.
        """
        ...

    def scan(self, prefix: str) -> AsyncGenerator[Listing]:
        """Yield the same listing page by page, at one revision, without holding all in memory.

        Raises Compacted when the revision is gone before the last page.
        """
        ...

    async def get(self, key: str, *, revision: int = 0) -> KeyValue | None:
        """Return one key, linearizably, or as it was at a revision. Raises Compacted."""
        ...

    async def commit(self, fence: CommitGuard, writes: Sequence[Write]) -> Committed | NotCommitted:
        """Apply all writes in one transaction if the guard holds. At most 128, keys distinct."""
        ...

    def watch(self, prefix: str, from_revision: int) -> AsyncGenerator[WatchBatch]:
        """Yield all changes from a revision on, across member failures, without gap or repeat.

        Raises Compacted when the revision was compacted: its deletions may be lost.
        """
        ...

    # These write without the guard, each for a reason of its own.

    async def campaign(self, value: bytes, lease: int) -> Campaign:
        """Put the leader key under the lease unless it exists; return the resulting key.

        Without a lease (0) it stays until it is resigned: only a restore does that.
        """
        ...

    async def resign(self, leader_revision: int) -> bool:
        """Delete the leader key if that is its create revision; True when it was deleted."""
        ...

    async def grant_lease(self, ttl_s: int) -> int:
        """Return the id of a new lease."""
        ...

    async def renew_lease(self, lease: int) -> float:
        """Renew once and return the remaining time in seconds; 0 or less when it is gone."""
        ...

    async def revoke_lease(self, lease: int) -> None: ...

    async def register_replica(self, name: str, value: bytes, lease: int) -> None:
        """Put a replica's own registration under its lease."""
        ...

    async def compact(self, revision: int, *, physical: bool = False) -> None:
        """Forget versions before a revision; ``physical`` waits until their space is free."""
        ...

    async def defragment(self, endpoint: str) -> None:
        """Free unused space in a member's database; for seconds the member answers no calls."""
        ...

    async def disarm(self) -> None:
        """Clear the alarms of full members.

        Raises StoreCorrupt when a member has a corruption alarm as well: clearing would let etcd
        accept writes although its members' data differ.
        """
        ...

    async def members(self) -> tuple[MemberStatus, ...]:
        """Return each configured member's status, including unreachable ones.

        Members that are known by their alarms alone follow.
        """
        ...

    async def close(self) -> None: ...
