"""Checks etcd's free space periodically, on every replica.

FULL is etcd's alarm: it accepts no changes until the store is repaired. SCARCE comes before that:
new VMs are refused, so that essential changes (stops, deletions, agents' reports) have space for as
long as possible. CORRUPT is etcd's other alarm: it accepts no changes either, and only a person may
clear it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence, Set

from msgspec import Struct

from controlplane.store.etcd_rpc import CORRUPT, NO_SPACE
from controlplane.store.port import (
    STORE_IS_CORRUPT,
    STORE_IS_FULL,
    MemberStatus,
    Room,
    Store,
)
from controlplane.store.repair import Repaired, free_space
from shared.errors import StateConflict

log = logging.getLogger(__name__)

# Share of the quota; the rest is enough for some 100,000 changes at etcd's default of 2 GiB.
SCARCE_SHARE = 0.9

# Receives: whether the store refuses all changes, the quota, and each member's size and use.
Observe = Callable[[bool, int, Mapping[str, tuple[int, int]]], None]


class StoreHealth(Struct, frozen=True):
    """The state of etcd at a check; ``is_full``: it refuses all changes.

    ``spare_members``: how many more may fail before it does; None with a single member.
    """

    is_full: bool
    used_percent: float
    spare_members: int | None


class StoreSpace:
    """``quota_bytes`` is the quota that etcd's members were started with.

    ``health`` is None before the first check.
    """

    name = "store space"
    period_s = 10.0

    def __init__(self, store: Store, quota_bytes: int, observe: Observe) -> None:
        self._store = store
        self._quota_bytes = quota_bytes
        self._observe = observe
        self._repairing = False
        self.room = Room.ENOUGH
        self.detail = ""
        self.health: StoreHealth | None = None

    async def reconcile(self) -> None:
        """Check the free space."""
        self._take(await self._store.members())

    async def repair(self) -> Repaired:
        """Compact, defragment one member after the other, and clear the alarm.

        etcd's leader comes last, so that it changes once at most. Raises StateConflict while a
        repair is in progress here, and what the store raises; it may be repeated at any time.
        """
        if self._repairing:
            raise StateConflict(
                "the store is already being repaired: see `novacron cluster members`"
            )
        self._repairing = True
        try:
            repaired = await free_space(self._store)
            self._take(await self._store.members())
            return repaired
        finally:
            self._repairing = False

    def _take(self, members: Sequence[MemberStatus]) -> None:
        reachable = [member for member in members if member.reachable]
        if not reachable:
            return  # The last known state is the best available.
        alarms = {alarm for member in members for alarm in member.alarms}
        in_use = max(member.db_in_use_bytes for member in reachable)
        before, self.room = self.room, self._space_level(alarms, in_use)
        self.detail = self._detail(in_use)
        if self.room is not before:
            log.warning("the free space in etcd is now %s: %s", self.room, self.detail)
        sizes = {m.endpoint: (m.db_size_bytes, m.db_in_use_bytes) for m in reachable}
        is_full = self.room in (Room.FULL, Room.CORRUPT)
        self._observe(is_full, self._quota_bytes, sizes)
        used_percent = 100 * in_use / self._quota_bytes
        self.health = StoreHealth(is_full, used_percent, _spare_members(members))

    def _space_level(self, alarms: Set[str], in_use_bytes: int) -> Room:
        if CORRUPT in alarms:
            return Room.CORRUPT
        if NO_SPACE in alarms:
            return Room.FULL
        scarce = in_use_bytes >= SCARCE_SHARE * self._quota_bytes
        return Room.SCARCE if scarce else Room.ENOUGH

    def _detail(self, in_use_bytes: int) -> str:
        if self.room is Room.FULL:
            return STORE_IS_FULL
        if self.room is Room.CORRUPT:
            return STORE_IS_CORRUPT
        share = f"{in_use_bytes / self._quota_bytes:.0%} of the store's quota is in use"
        if self.room is Room.SCARCE:
            return (
                f"{share}: new VMs are refused, everything else works. Delete unneeded VMs and "
                "images, or start etcd with a larger quota"
            )
        return share


def _spare_members(members: Sequence[MemberStatus]) -> int | None:
    """Return how many members may still fail before there is no majority."""
    known = [member for member in members if member.endpoint]
    if len(known) < 2:
        return None
    return sum(member.reachable for member in known) - (len(known) // 2 + 1)
