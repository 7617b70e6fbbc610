"""Frees space in etcd: compacts it, defragments its members, and clears the quota's alarm.

It needs no leader, since there may be none: a full etcd grants no leases.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

from msgspec import Struct

from controlplane.store.etcd_rpc import CORRUPT
from controlplane.store.port import STORE_IS_CORRUPT, MemberStatus, Store
from shared.errors import StoreCorrupt, StoreUnavailable

log = logging.getLogger(__name__)

# How long a repair waits for members to finish compacting: ten seconds, while defragmenting each
# may take minutes. Space that is freed later is used again; only the file stays larger.
COMPACTION_POLL_S, COMPACTION_POLLS_MAX = 0.2, 50


class Repaired(Struct, frozen=True):
    """The size of the largest member before and after, and the members that did not answer."""

    before_bytes: int
    after_bytes: int
    skipped: tuple[str, ...]


async def free_space(store: Store) -> Repaired:
    """Compact up to the current revision, defragment the members in turn, and clear the alarm.

    An interrupted repair has changed nothing but the free space: it can be repeated. Raises
    StoreCorrupt, before anything else, when members are known to hold different data.
    """
    before = await store.members()
    if any(CORRUPT in member.alarms for member in before):
        raise StoreCorrupt(STORE_IS_CORRUPT)
    reachable = [member for member in before if member.reachable]
    if not reachable:
        raise StoreUnavailable("no etcd member responds: check that etcd is running")
    await store.compact(max(member.revision for member in reachable), physical=True)
    await _until_all_compacted(store)
    for member in sorted(reachable, key=lambda member: member.is_leader):
        log.info("defragmented etcd member %s", member.endpoint)
        await store.defragment(member.endpoint)
    await store.disarm()
    after = await store.members()
    skipped = tuple(
        member.endpoint or member.member_id for member in before if not member.reachable
    )
    return Repaired(_largest_bytes(before), _largest_bytes(after), skipped)


async def _until_all_compacted(store: Store) -> None:
    """Wait, for a limited time, until every member has finished compacting.

    Only the member that was asked reports when it is done. The others compact in their own time,
    and one that is defragmented before that keeps its size. All hold the same data, so similar
    sizes in use mean that all are done.
    """
    for _ in range(COMPACTION_POLLS_MAX):
        in_use = [m.db_in_use_bytes for m in await store.members() if m.reachable]
        if not in_use or max(in_use) <= 2 * min(in_use):
            return
        await asyncio.sleep(COMPACTION_POLL_S)


def _largest_bytes(members: Sequence[MemberStatus]) -> int:
    return max(member.db_size_bytes for member in members)
