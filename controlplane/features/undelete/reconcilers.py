"""Has nodes record and purge deleted disks, times their retention, and frees space."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import itertools
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from typing import Any, TypeVar

from controlplane.commands.deleted.keeping import keep_s_of
from controlplane.commands.resources.kept_images import ForgetImage
from controlplane.commands.restored import is_recovering, must_tell
from controlplane.commands.shared_objects import usable
from controlplane.commands.transaction import Command
from controlplane.features.undelete import restores, rules
from controlplane.features.undelete.commands.purging import (
    LEADER,
    ConfirmDeletion,
    CountRetention,
    EndPurge,
    LeaveFiles,
    NoteMarked,
    Purge,
    Renumber,
)
from controlplane.features.undelete.orders import mark_order, query_of
from controlplane.reconcilers.term_parts import TermParts
from shared.derived.deleted import base_images, pools_of_deleted, without_pools
from shared.derived.pools import configured_pools, is_managed
from shared.derived.unpinned_vms import tie_by_data
from shared.errors import Conflict, LeadershipLost, NotFound, NovacronError
from shared.messages.deleted import (
    DeletedOrder,
    ListMarks,
    MarkResult,
    Marks,
    MeasuredSpace,
    MeasurePool,
    ReclaimableSpace,
)
from shared.model import Node, Record
from shared.parts.deletion import DeletionMark, MarkState
from shared.parts.expiry import Retention
from shared.parts.inventory import PoolFacts
from shared.parts.pools import DEFAULT_LIMITS
from shared.records.deleted import Deleted, KeptImage, PurgeCause
from shared.records.pools import Pool
from shared.runtime.codec import unpack
from shared.text.units import GIB

log = logging.getLogger(__name__)

R = TypeVar("R", bound=Record)

# A retention is recorded in this many steps. A change of leader delays a purge by at most one.
CHECKPOINTS = 28
CHECKPOINT_MIN_S = 60
RETRY_S = 5.0
# After a purge, until a file system or Ceph has counted the freed space.
LOCAL_LAG_S, SHARED_LAG_S = 3.0, 15.0
# For a pool that reports no free space because of a fault, but has enough.
FAULT_RETRY_S = 15.0
# Nodes that are told at once; each answers with a report, which is a write to etcd.
TELLING_MAX = 200
# Each change of a pool's reclaimable space is a write to etcd for each of its nodes.
DEADBAND = 0.005
# Records checked before other tasks run.
SCAN_STEP = 200

# A node and its file system or pool; a shared pool has no node.
Place = tuple[str, str]


def _now_s() -> float:
    return asyncio.get_running_loop().time()


class _Loop:
    def __init__(self, term: TermParts) -> None:
        self._term = term
        self._state = term.state
        self._numbers = itertools.count(1)

    def _epoch(self) -> int | None:
        """Return the cluster's epoch; None until its nodes have reported after a restore."""
        cluster = self._state.cluster()
        return None if cluster is None or is_recovering(cluster) else cluster.epoch

    async def _each(self, kind: type[R]) -> AsyncIterator[R]:
        """Yield the records of a kind, and let other tasks run in between."""
        for position, stored in enumerate(list(self._state.all_of(kind)), 1):
            if position % SCAN_STEP == 0:
                await asyncio.sleep(0)
            yield stored.record

    def _nodes(self) -> list[Node]:
        return [stored.record for stored in self._state.nodes.values()]

    def _is_usable(self, node: Node | None) -> bool:
        return bool(node and node.unreachable_since is None and self._term.sessions.trusts(node.id))

    async def _ask(self, node_id: str, order: DeletedOrder) -> bytes:
        query = query_of(f"{type(self).__name__}-{next(self._numbers)}", order)
        return await self._term.sessions.ask(node_id, query)

    async def _submit(self, command: Command[Any]) -> None:
        try:
            await self._term.applier.submit(command)
        except (Conflict, NotFound) as error:
            # Such as during a hold; the next pass decides again.
            log.debug("%s waits: %s", type(command).__name__, error)

    async def _purge(self, records: Iterable[Deleted], cause: PurgeCause) -> None:
        for deleted in records:
            await self._submit(Purge(item_id=deleted.id, by=LEADER, cause=cause))


class TimeRetention(_Loop):
    """Purges by age, on the monotonic clock, beyond a tenant's limit, and what is orphaned."""

    name = "retention of deleted VMs"
    period_s = 5.0

    def __init__(self, term: TermParts) -> None:
        super().__init__(term)
        # By id: the retention that is being timed, and when this leader first saw it.
        self._watched: dict[str, tuple[Retention, float]] = {}

    async def reconcile(self) -> None:
        epoch, keep_s = self._epoch(), keep_s_of(self._state)
        kept = [d async for d in self._each(Deleted) if d.epoch == epoch and d.purge is None]
        self._watched = {d.id: self._watched[d.id] for d in kept if d.id in self._watched}
        await self._purge(list(rules.over_limit(kept)), PurgeCause.LIMIT)
        for position, deleted in enumerate(kept, 1):
            if position % SCAN_STEP == 0:
                await asyncio.sleep(0)
            seen = deleted.retention
            if deleted.id not in self._watched or self._watched[deleted.id][0] != seen:
                self._watched[deleted.id] = seen, _now_s()
            watched_s = int(_now_s() - self._watched[deleted.id][1])
            step_s = max(CHECKPOINT_MIN_S, keep_s / CHECKPOINTS)
            if rules.why_orphaned(self._state, deleted):
                await self._purge([deleted], PurgeCause.ORPHANED)
            elif watched_s >= min(step_s, keep_s - seen.kept_s):
                await self._submit(
                    CountRetention(
                        item_id=deleted.id, number=deleted.number, seen=seen, watched_s=watched_s
                    )
                )
        if epoch is not None and self._state.count(KeptImage):
            needed = {image async for d in self._each(Deleted) for image in base_images(d)}
            async for image in self._each(KeptImage):
                if image.id not in needed:
                    await self._submit(ForgetImage(image_id=image.id))


class SyncNodes(_Loop):
    """Has each deletion recorded and each purge executed, by one task for each node."""

    name = "deleted disks"
    period_s = 1.0

    def __init__(self, term: TermParts, tasks: asyncio.TaskGroup) -> None:
        super().__init__(term)
        self._tasks = tasks
        self._busy_nodes: set[str] = set()
        self._retry_s: dict[str, float] = {}
        self._confirm_s = 0.0
        # Found at most once in a pass.
        self._shared: set[str] | None = None
        self._found_heirs: dict[tuple[frozenset[str], str], list[str]] = {}

    async def reconcile(self) -> None:
        if (epoch := self._epoch()) is None:
            return
        restored, due = list[Deleted](), defaultdict[str, list[Deleted]](list)
        self._shared, self._found_heirs = None, {}
        self._retry_s = {key: at_s for key, at_s in self._retry_s.items() if at_s > _now_s()}
        has = functools.cache(self._has)
        async for deleted in self._each(Deleted):
            # A node that has returned late may have it as a VM.
            is_sure = deleted.epoch == epoch and not self._state.unrecorded.has(deleted.id)
            if not is_sure and deleted.doubted_in != epoch:
                restored.append(deleted)
            elif deleted.id in self._retry_s:
                continue
            elif not has(deleted.node):
                self._retry_s[deleted.id] = _now_s() + RETRY_S
                await self._hand_over(deleted)
                if is_sure and (stand_in := await self._stand_in(deleted)):
                    due[stand_in].append(deleted)
            elif is_sure and (_is_unmarked(deleted) or deleted.purge is not None):
                due[deleted.node].append(deleted)
        for node_id in sorted(due.keys() - self._busy_nodes):
            self._busy_nodes.add(node_id)
            self._tasks.create_task(self._work_on(node_id, due[node_id]))
        if restored and _now_s() >= self._confirm_s:
            await self._confirm(restored)
            self._confirm_s = _now_s() + RETRY_S

    def _has(self, node_id: str) -> bool:
        return self._is_usable(self._state.find(Node, node_id))

    async def _work_on(self, node_id: str, records: list[Deleted]) -> None:
        try:
            for deleted in records:
                try:
                    is_own = node_id == deleted.node
                    await (self._step(deleted) if is_own else self._step_for(deleted, node_id))
                except LeadershipLost:
                    return
                except NovacronError as error:
                    log.info("the files of %s wait for their node: %s", deleted.id, error)
                    self._retry_s[deleted.id] = _now_s() + RETRY_S
                    with contextlib.suppress(NovacronError):
                        await self._hand_over(deleted)
        finally:
            self._busy_nodes.remove(node_id)

    async def _step(self, deleted: Deleted) -> None:
        if self._state.find(Deleted, deleted.id) != deleted:
            return
        item_id, number = deleted.id, deleted.number
        state = MarkState.DELETED if _is_unmarked(deleted) else MarkState.PURGED
        result = unpack(await self._ask(deleted.node, mark_order(deleted, state)), MarkResult)
        if result.refused:
            # An undelete has reached the node, and is not committed.
            await self._submit(Renumber(item_id=item_id, number=number, node=deleted.node))
        elif state is MarkState.DELETED:
            await self._submit(NoteMarked(item_id=item_id, number=number, result=result))
        else:
            await self._submit(EndPurge(item_id=item_id, number=number, retained=result.retained))

    async def _stand_in(self, deleted: Deleted) -> str:
        """Return a node to measure or purge the shared files of a VM that also has local ones."""
        own, pools = self._state.find(Node, deleted.node), pools_of_deleted(deleted)
        is_due = deleted.used_bytes is None or deleted.purge is not None
        if not is_due or own is None or own.unreachable_since is None or pools <= own.shared_pools:
            return ""
        shared = pools & own.shared_pools
        heirs = await self._heirs(shared, deleted.tenant) if shared else []
        return self._term.rng.choice(heirs) if heirs else ""

    async def _step_for(self, deleted: Deleted, stand_in: str) -> None:
        own, pools = self._state.find(Node, deleted.node), pools_of_deleted(deleted)
        if own is None or self._state.find(Deleted, deleted.id) != deleted:
            return
        item_id, number = deleted.id, deleted.number
        part = without_pools(deleted, tuple(pools - own.shared_pools))
        result = unpack(await self._ask(stand_in, mark_order(part, MarkState.DELETED)), MarkResult)
        if result.refused:
            await self._submit(Renumber(item_id=item_id, number=number, node=deleted.node))
        elif deleted.used_bytes is None:
            await self._submit(NoteMarked(item_id=item_id, number=number, result=result))
        elif deleted.purge is not None:
            result = unpack(
                await self._ask(stand_in, mark_order(part, MarkState.PURGED)), MarkResult
            )
            shared = tuple(sorted(pools & own.shared_pools))
            if not result.refused:
                await self._submit(
                    EndPurge(item_id=item_id, number=number, retained=result.retained, pools=shared)
                )

    async def _hand_over(self, deleted: Deleted) -> None:
        """Give shared files to another node, and give up files that no node can ever reach."""
        own, pools = self._state.find(Node, deleted.node), pools_of_deleted(deleted)
        item_id, number = deleted.id, deleted.number
        is_online = own is not None and own.unreachable_since is None
        if not pools:
            if deleted.purge is not None:
                await self._submit(EndPurge(item_id=item_id, number=number))
            elif deleted.node and not is_online:
                await self._submit(Renumber(item_id=item_id, number=number, node=""))
        elif lost := await self._lost_pools(deleted, own, pools):
            await self._submit(LeaveFiles(item_id=item_id, number=number, pools=lost))
        elif own and (
            not pools <= own.shared_pools or (is_online and pools <= own.usable_shared_pools)
        ):
            return  # Only this node has the files, or it is about to connect to this leader.
        elif own and deleted.purge is None and deleted.vm and tie_by_data(deleted.vm):
            return  # Another node would start it without the files of another tool.
        elif heirs := await self._heirs(pools, deleted.tenant):
            heir = self._term.rng.choice(heirs)
            await self._submit(Renumber(item_id=item_id, number=number, node=heir))
            self._retry_s.pop(item_id, None)

    async def _lost_pools(
        self, deleted: Deleted, own: Node | None, pools: set[str]
    ) -> tuple[str, ...]:
        """Return the local pools of a removed node, or those that a purge finds unconfigured."""
        if own is not None and deleted.purge is None:
            return ()
        records = {name: self._state.named(Pool, name) for name in pools}
        if own is None:
            lost = {name for name, pool in records.items() if pool is None or not pool.shared}
        else:
            lost = {name for name, pool in records.items() if pool is None or not is_managed(pool)}
            lost -= configured_pools(own).keys()
        if lost and self._shared is None:
            self._shared = {pool async for node in self._each(Node) for pool in node.shared_pools}
        return tuple(sorted(lost.difference(self._shared or ())))

    async def _heirs(self, pools: set[str], tenant: str) -> list[str]:
        """Return the nodes that can take over; other tenants' only if no others can."""
        if (heirs := self._found_heirs.get(key := (frozenset(pools), tenant))) is None:
            able, allowed = [], []
            async for node in self._each(Node):
                if pools <= node.usable_shared_pools and self._is_usable(node):
                    able.append(node.id)
                    if usable(self._state, Node, node.id, tenant):
                        allowed.append(node.id)
            heirs = self._found_heirs[key] = allowed or able
        return heirs

    async def _confirm(self, restored: list[Deleted]) -> None:
        """Ask all nodes that can have undeleted something; one that is offline makes it wait."""
        cluster, nodes, marks = self._state.cluster(), self._nodes(), dict[str, Marks | None]()
        assert cluster is not None, "it has an epoch"
        by_id = defaultdict[str, list[DeletionMark]](list)
        for deleted in restored:
            asked = restores.witnesses(cluster, nodes, deleted)
            for node in asked:
                if node.id not in marks:
                    # Its report comes first: it may have a copy of a later deletion.
                    marks[node.id] = None if must_tell(cluster, node) else await self._marks(node)
                    for mark in (marks[node.id] or Marks(marks=())).marks:
                        by_id[mark.id].append(mark)
            answers = [answer for node in asked if (answer := marks[node.id]) is not None]
            latest = restores.latest_mark(deleted, by_id[deleted.id])
            is_doubted = restores.lacks_witness(cluster, asked, deleted)
            is_doubted |= self._state.unrecorded.has(deleted.id)
            if is_doubted or len(answers) == len(asked):
                is_doubted |= restores.may_be_used(deleted, latest, answers)
                await self._submit(
                    ConfirmDeletion(
                        item_id=deleted.id,
                        number=deleted.number,
                        latest=latest,
                        is_certain=not is_doubted,
                    )
                )
            await asyncio.sleep(0)

    async def _marks(self, node: Node) -> Marks | None:
        if not self._term.sessions.trusts(node.id):
            return None
        try:
            return unpack(await self._ask(node.id, ListMarks()), Marks)
        except NovacronError as error:
            log.info("cannot read the deletions of %s: %s", node.name, error)
            return None


class FreeSpace(_Loop):
    """Tells nodes how much space can be reclaimed, and purges where a pool is low on it.

    A report may be old, and a pool with a fault reports no free space. So a report only makes the
    leader have the pool measured, and nothing is purged without that result.
    """

    name = "space of deleted disks"
    period_s = 2.0

    def __init__(self, term: TermParts, tasks: asyncio.TaskGroup) -> None:
        super().__init__(term)
        self._tasks = tasks
        self._held: dict[Place, dict[str, int]] = {}
        # The bytes of ended purges, and until when their storage may not have counted them.
        self._freed: list[tuple[Place, int, float]] = []
        self._retry_s: dict[tuple[str, str], float] = {}  # by node and pool
        self._telling: set[str] = set()
        self._freeing: set[Place] = set()

    async def reconcile(self) -> None:
        if (epoch := self._epoch()) is None:
            return
        await self._count(epoch)
        self._retry_s = {key: at_s for key, at_s in self._retry_s.items() if at_s > _now_s()}
        sizes = {place: sum(held.values()) for place, held in self._held.items()}
        lowest = dict[Place, tuple[tuple[bool, float], str, PoolFacts]]()
        async for node in self._each(Node):
            if node.inventory is None or not self._is_usable(node):
                continue
            pools, by_pool = node.inventory.pools, dict[str, int]()
            for facts in pools:
                if size := sizes.get(place := _place(node, facts)):
                    by_pool[facts.name] = size
                    lack_gib = max(self._below_gib(facts), facts.wanted_gib) - facts.free_gib
                    rank = facts.name not in node.inventory.pool_faults, lack_gib
                    is_due = lack_gib > 0 and (node.id, facts.name) not in self._retry_s
                    if is_due and (place not in lowest or rank > lowest[place][0]):
                        lowest[place] = rank, node.id, facts
            may_tell = node.id not in self._telling and len(self._telling) < TELLING_MAX
            if may_tell and any(_differs(facts, by_pool.get(facts.name, 0)) for facts in pools):
                self._telling.add(node.id)
                self._tasks.create_task(self._tell(node.id, by_pool))
        for place in sorted(lowest.keys() - self._freeing):
            self._freeing.add(place)
            self._tasks.create_task(self._free(place, *lowest[place][1:]))

    async def _count(self, epoch: int) -> None:
        """Find the bytes that each deleted VM and volume holds, if a node can purge them."""
        held = defaultdict[Place, dict[str, int]](dict)
        async for deleted in self._each(Deleted):
            node = self._state.find(Node, deleted.node)
            if node is None or node.inventory is None:
                continue
            is_in_use = self._state.unrecorded.has(deleted.id)
            if deleted.used_bytes and rules.is_confirmed(deleted, epoch) and not is_in_use:
                for facts in node.inventory.pools:
                    is_reached = facts.shared or node.unreachable_since is None
                    if is_reached and (size := deleted.used_bytes.get(facts.name)):
                        sizes = held[_place(node, facts)]
                        sizes[deleted.id] = sizes.get(deleted.id, 0) + size
        self._freed = [freed for freed in self._freed if freed[2] > _now_s()]
        for place, before in self._held.items():
            if before != (now := held.get(place, {})):
                size = sum(before[item_id] for item_id in before.keys() - now.keys())
                lag_s = LOCAL_LAG_S if place[0] else SHARED_LAG_S
                self._freed.append((place, size, _now_s() + lag_s))
        self._held = dict(held)

    def _below_gib(self, facts: PoolFacts) -> float:
        pool = self._state.named(Pool, facts.name)
        limits = DEFAULT_LIMITS if pool is None else pool.limits
        return limits.purge_below_gib(facts.capacity_gib)

    async def _free(self, place: Place, node_id: str, facts: PoolFacts) -> None:
        # Read first: a purge that ends meanwhile must not count as neither begun nor freed.
        held = self._held.get(place, {})
        found = {item_id: self._state.find(Deleted, item_id) for item_id in held}
        freed = sum(size for freed_in, size, _ in self._freed if freed_in == place)
        freed += sum(held[item_id] for item_id, deleted in found.items() if deleted is None)
        try:
            space = unpack(await self._ask(node_id, MeasurePool(pool=facts.name)), MeasuredSpace)
            lack = max(self._below_gib(facts) * GIB, space.wanted_bytes) - space.free_bytes
            sizes = [(deleted, held[deleted.id]) for deleted in found.values() if deleted]
            chosen = await self._term.offload(lambda: list(rules.for_space(sizes, lack - freed)))
            await self._purge(chosen, PurgeCause.SPACE)
            if lack <= 0 and not facts.free_gib:
                self._retry_s[node_id, facts.name] = _now_s() + FAULT_RETRY_S
        except NovacronError as error:
            log.info("cannot free space in pool %s now: %s", facts.name, error)
            self._retry_s[node_id, facts.name] = _now_s() + RETRY_S
        finally:
            self._freeing.remove(place)

    async def _tell(self, node_id: str, by_pool: dict[str, int]) -> None:
        try:
            await self._ask(node_id, ReclaimableSpace(by_pool=by_pool))
        except NovacronError as error:
            log.debug("cannot send the reclaimable space to %s: %s", node_id, error)
        finally:
            self._telling.remove(node_id)


def _is_unmarked(deleted: Deleted) -> bool:
    return deleted.used_bytes is None or deleted.is_partly_measured


def _place(node: Node, facts: PoolFacts) -> Place:
    return ("", facts.name) if facts.shared else (node.id, facts.filesystem or facts.name)


def _differs(facts: PoolFacts, size_bytes: int) -> bool:
    size_gib = size_bytes / GIB
    if bool(size_gib) != bool(facts.reclaimable_gib):
        return True
    return abs(size_gib - facts.reclaimable_gib) > DEADBAND * (facts.free_gib + size_gib)
