"""Implements the port ``Store`` on the members of one etcd cluster.

It translates each call of the port into etcd's: the commit guard into compares, listings into pages
of one revision. Every write is a transaction of its own; only the calls that the port names write
without the guard. ``Members`` chooses the member and repeats calls.
"""

from __future__ import annotations

import asyncio
import builtins
import logging
import random
from collections.abc import AsyncGenerator, Sequence

from msgspec import structs

from controlplane.store import etcd_watch, keys
from controlplane.store.etcd_grpc import EtcdTls, GrpcMember
from controlplane.store.etcd_members import Effect, Limits, Members
from controlplane.store.etcd_names import EndpointNames
from controlplane.store.etcd_rpc import (
    CORRUPT,
    NO_SPACE,
    TXN_OPS_MAX,
    Compare,
    DeleteOp,
    MemberRpc,
    Op,
    PutOp,
    Ranged,
    RangeOp,
    Target,
    Txn,
    TxnDone,
    prefix_end,
)
from controlplane.store.port import (
    STORE_IS_CORRUPT,
    Campaign,
    CommitGuard,
    Committed,
    KeyValue,
    Listing,
    MemberStatus,
    NotCommitted,
    Put,
    WatchBatch,
    Write,
)
from shared.errors import (
    ChangeTooLarge,
    Compacted,
    NotFound,
    NovacronError,
    OutcomeUnknown,
    StoreCorrupt,
    StoreFull,
    StoreUnavailable,
)

log = logging.getLogger(__name__)

# A page of 2,000 records is about 3 MB and 30 ms; one answer with all of them stalls the loop.
PAGE_KEYS = 2_000
# A listing whose revision is compacted meanwhile starts again; compactions are minutes apart.
LISTINGS_MAX = 3
# Compacting 100,000 versions took 5 s.
COMPACT_S = 15.0
# For calls that go through a whole database: 193 MB took up to 3.2 s, so etcd's largest advisable
# one, of 8 GiB, takes 2.3 minutes.
DEFRAGMENT_S = 180.0
AWAY = "has an alarm, and is unreachable or missing in this replica's configuration"


def connect(endpoints: Sequence[str], tls: EtcdTls | None, factor: int = 1) -> EtcdStore:
    """Return the store of the cluster at ``host:port`` endpoints; call it in a running loop.

    ``factor`` multiplies the time limits of calls. A call that times out proves nothing either way.
    """
    members = [GrpcMember(endpoint, tls) for endpoint in endpoints]
    limits = Limits(*(limit_s * factor for limit_s in structs.astuple(Limits())))
    return EtcdStore(members, random.Random(), limits, names=EndpointNames())


class EtcdStore:
    """The port ``Store`` on etcd; tasks of one loop may share it."""

    def __init__(
        self,
        members: Sequence[MemberRpc],
        rng: random.Random,
        limits: Limits | None = None,
        page_keys: int = PAGE_KEYS,
        names: EndpointNames | None = None,
    ) -> None:
        self._names = names
        self._limits = limits or Limits()
        self._members = Members(members, self._limits, rng)
        self._rng = rng
        self._page_keys = page_keys
        # The last known id of each member: one that is away may be the one with the alarm.
        self._member_ids: dict[str, str] = {}

    async def list(
        self, prefix: str, *, revision_min: int = 0, keys_only: bool = False, changed_from: int = 0
    ) -> Listing:
        wanted = RangeOp(
            prefix,
            prefix_end(prefix),
            self._page_keys,
            keys_only=keys_only,
            mod_revision_min=changed_from,
        )
        for _ in range(LISTINGS_MAX):
            try:
                return await self._list(wanted, revision_min)
            except Compacted as error:
                problem = error
        raise StoreUnavailable(f"{prefix} changes faster than it can be listed") from problem

    async def scan(self, prefix: str) -> AsyncGenerator[Listing]:
        wanted = RangeOp(prefix, prefix_end(prefix), self._page_keys)
        async for page in self._pages(wanted, 0):
            yield page

    async def get(self, key: str, *, revision: int = 0) -> KeyValue | None:
        wanted = RangeOp(key, revision=revision)
        answer = await self._members.call(
            lambda member, deadline_s: member.range(wanted, deadline_s), Effect.READ
        )
        return answer.items[0] if answer.items else None

    async def commit(self, fence: CommitGuard, writes: Sequence[Write]) -> Committed | NotCommitted:
        """Raise the port's errors, ChangeTooLarge, or OutcomeUnknown on any ambiguous failure.

        A commit with a new commit marker may be repeated: if the first one took effect, the guard
        refuses the second. The write that exceeds etcd's quota may have been applied although etcd
        refuses it (etcd applies first and checks then): the guard is read back, and if it has
        changed, the result is as if it had refused the write.
        """
        assert len({write.key for write in writes}) == len(writes), "a commit's keys are distinct"
        if len(writes) > TXN_OPS_MAX:
            raise ChangeTooLarge(f"{len(writes)} writes are more than {TXN_OPS_MAX}")
        txn = Txn(
            compares=(
                Compare(keys.LEADER, Target.CREATE_REVISION, fence.leader_revision),
                Compare(keys.COMMIT_MARKER, Target.MOD_REVISION, fence.marker_revision),
            ),
            success=tuple(_op(write) for write in writes),
            failure=(RangeOp(keys.LEADER), RangeOp(keys.COMMIT_MARKER)),
        )
        try:
            done = await self._txn(txn, Effect.ONCE)
        except StoreFull:
            holds = await self._read_back(txn)
            if holds.succeeded:
                raise
            return _not_committed(holds)
        return Committed(done.header.revision) if done.succeeded else _not_committed(done)

    def watch(self, prefix: str, from_revision: int) -> AsyncGenerator[WatchBatch]:
        return etcd_watch.watch(self._members, prefix, from_revision, self._rng)

    async def campaign(self, value: bytes, lease: int) -> Campaign:
        """Raise NotFound when the lease is gone. It may be repeated: it can win only once."""
        txn = Txn(
            compares=(Compare(keys.LEADER, Target.CREATE_REVISION, 0),),
            success=(PutOp(keys.LEADER, value, lease), RangeOp(keys.LEADER)),
            failure=(RangeOp(keys.LEADER),),
        )
        done = await self._txn(txn, Effect.REPEATABLE)
        leader = _first(done.reads[0])
        assert leader is not None, "both branches read the key that exists by then"
        return Campaign(leader, done.header.revision)

    async def resign(self, leader_revision: int) -> bool:
        txn = Txn(
            compares=(Compare(keys.LEADER, Target.CREATE_REVISION, leader_revision),),
            success=(DeleteOp(keys.LEADER),),
        )
        done = await self._txn(txn, Effect.ONCE)
        return done.succeeded

    async def grant_lease(self, ttl_s: int) -> int:
        # A grant whose answer was lost leaves a lease, which expires.
        lease = await self._members.call(
            lambda member, deadline_s: member.lease_grant(ttl_s, deadline_s), Effect.REPEATABLE
        )
        return lease.id

    async def renew_lease(self, lease: int) -> float:
        answer = await self._members.call(
            lambda member, deadline_s: member.lease_keep_alive(lease, deadline_s),
            Effect.READ,
            linearizable=False,
        )
        return answer.ttl_s

    async def revoke_lease(self, lease: int) -> None:
        try:
            await self._members.call(
                lambda member, deadline_s: member.lease_revoke(lease, deadline_s),
                Effect.REPEATABLE,
            )
        except NotFound:
            return

    async def register_replica(self, name: str, value: bytes, lease: int) -> None:
        """Raise NotFound when the lease is gone."""
        put = PutOp(keys.replica_key(name), value, lease)
        await self._txn(Txn((), (put,)), Effect.REPEATABLE)

    async def compact(self, revision: int, *, physical: bool = False) -> None:
        try:
            await self._members.call(
                lambda member, deadline_s: member.compact(revision, deadline_s, physical),
                Effect.REPEATABLE,
                attempt_s=DEFRAGMENT_S if physical else COMPACT_S,
            )
        except Compacted:
            return

    async def defragment(self, endpoint: str) -> None:
        (member,) = (each for each in self._members.all if each.endpoint == endpoint)
        await member.defragment(DEFRAGMENT_S)

    async def disarm(self) -> None:
        # Answers about alarms do not name their cluster, so members are asked one by one; disarming
        # twice is harmless.
        problem: NovacronError | None = None
        for member in self._members.all:
            try:
                await self._disarm_at(member)
                return
            except StoreCorrupt:
                raise
            except NovacronError as error:
                problem = error
        raise StoreUnavailable(f"no etcd member cleared its alarm: {problem}") from problem

    async def members(self) -> tuple[MemberStatus, ...]:
        statuses = await asyncio.gather(*(self._status(each) for each in self._members.all))
        alarms = await self._alarms(statuses)
        known = [
            structs.replace(status, alarms=alarms.pop(status.member_id, ())) for status in statuses
        ]
        others = [
            MemberStatus("", False, member_id, alarms=names, problem=AWAY)
            for member_id, names in sorted(alarms.items())
        ]
        return (*known, *others)

    async def close(self) -> None:
        await self._members.close()

    async def _list(self, wanted: RangeOp, revision_min: int) -> Listing:
        items: builtins.list[KeyValue] = []
        revision = count = 0
        async for page in self._pages(wanted, revision_min):
            revision, count = page.revision, page.count
            items += page.items
        return Listing(revision, tuple(items), count)

    async def _pages(self, wanted: RangeOp, revision_min: int) -> AsyncGenerator[Listing]:
        revision = count = 0
        while True:
            answer = await self._page(wanted, revision_min)
            # The count is the first page's: the following ones count from where they begin.
            revision, count = revision or answer.header.revision, count or answer.count
            yield Listing(revision, answer.items, count)
            if not answer.more:
                return
            start = answer.items[-1].key + "\0"
            wanted = structs.replace(wanted, key=start, revision=revision)

    async def _page(self, page: RangeOp, revision_min: int) -> Ranged:
        return await self._members.call(
            lambda member, deadline_s: member.range(page, deadline_s),
            Effect.READ,
            revision_min=revision_min,
        )

    async def _txn(self, txn: Txn, effect: Effect) -> TxnDone:
        return await self._members.call(
            lambda member, deadline_s: member.txn(txn, deadline_s), effect
        )

    async def _read_back(self, txn: Txn) -> TxnDone:
        """Check whether a transaction's guard still holds. Raises OutcomeUnknown."""
        try:
            return await self._txn(structs.replace(txn, success=()), Effect.READ)
        except StoreUnavailable as error:
            raise OutcomeUnknown(
                f"etcd is full, and may or may not have stored the change: {error}"
            ) from error

    async def _disarm_at(self, member: MemberRpc) -> None:
        limit_s = self._limits.total_s
        alarms = (await member.alarms(limit_s)).alarms
        if any(alarm.name == CORRUPT for alarm in alarms):
            raise StoreCorrupt(STORE_IS_CORRUPT)
        for alarm in alarms:
            if alarm.name == NO_SPACE:
                await member.disarm(alarm, limit_s)

    async def _alarms(self, statuses: Sequence[MemberStatus]) -> dict[str, tuple[str, ...]]:
        """Return the names of alarms by member id, from the first member that answers."""
        for member, status in zip(self._members.all, statuses, strict=True):
            if not status.reachable:
                continue
            try:
                answer = await member.alarms(self._limits.attempt_s)
            except NovacronError as error:
                log.debug("%s does not report the alarms: %s", member.endpoint, error)
                continue
            names: dict[str, tuple[str, ...]] = {}
            for alarm in answer.alarms:
                member_id = f"{alarm.member_id:x}"
                names[member_id] = (*names.get(member_id, ()), alarm.name)
            return names
        return {}

    async def _status(self, member: MemberRpc) -> MemberStatus:
        if self._names is None:
            return await self._ask_status(member)
        status, resolved = await asyncio.gather(
            self._ask_status(member), self._names.resolve(member.endpoint)
        )
        return structs.replace(status, resolved=resolved)

    async def _ask_status(self, member: MemberRpc) -> MemberStatus:
        try:
            status = await member.status(self._limits.attempt_s)
            self._members.verify_cluster(member, status.header)
        except NovacronError as error:
            member_id = self._member_ids.get(member.endpoint, "")
            return MemberStatus(member.endpoint, False, member_id, problem=str(error))
        header = status.header
        self._member_ids[member.endpoint] = f"{header.member_id:x}"
        return MemberStatus(
            endpoint=member.endpoint,
            reachable=True,
            member_id=f"{header.member_id:x}",
            cluster_id=f"{header.cluster_id:x}",
            version=status.version,
            is_leader=status.leader_id == header.member_id,
            db_size_bytes=status.db_size_bytes,
            db_in_use_bytes=status.db_in_use_bytes,
            revision=header.revision,
            raft_term=header.raft_term,
            problem="" if status.leader_id else "the member sees no etcd leader",
        )


def _op(write: Write) -> Op:
    if isinstance(write, Put):
        return PutOp(write.key, write.value)
    return DeleteOp(write.key)


def _not_committed(done: TxnDone) -> NotCommitted:
    leader, marker = (_first(found) for found in done.reads)
    return NotCommitted(leader, marker, done.header.revision)


def _first(items: tuple[KeyValue, ...]) -> KeyValue | None:
    return items[0] if items else None
