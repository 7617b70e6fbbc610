"""Etcd clusters as the store's contract tests need them: real or model, with the same handles."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Protocol, cast

import grpc.aio
import pytest

from controlplane.store import etcd_pb2, keys
from controlplane.store.etcd_grpc import GrpcMember
from controlplane.store.etcd_members import Limits
from controlplane.store.etcd_pool import EtcdStore
from controlplane.store.etcd_rpc import DeleteOp, MemberRpc, Txn, prefix_end
from controlplane.store.model_etcd import ModelEtcd
from controlplane.store.model_member import ModelMember
from controlplane.store.port import CommitGuard, Committed, Put, Write
from shared.errors import OutcomeUnknown, StoreUnavailable, WatchLost
from tests.contract.store.etcd_process import DEBIAN, EtcdCluster, newer_etcd

# Real clusters by their fixtures: of Debian's release in every run, of etcd 3.5 in the long ones.
# What is short enough runs on one member of 3.5 every time. The store's tests, which wait for
# leases, run on three members every time, and on one in the long runs.
real_one = pytest.param("etcd_one", marks=pytest.mark.etcd)
long_one = pytest.param("etcd_one", marks=[pytest.mark.etcd, pytest.mark.long])
real_three = pytest.param("etcd_three", marks=pytest.mark.etcd)
newer_one_always = pytest.param("newer_etcd_one", marks=pytest.mark.etcd)
newer_one = pytest.param("newer_etcd_one", marks=[pytest.mark.etcd, pytest.mark.long])
newer_three = pytest.param("newer_etcd_three", marks=[pytest.mark.etcd, pytest.mark.long])

# For tests that make clusters of their own: where the programs are. They run on 3.5 first.
Release = Callable[[], Path]
RELEASES = [
    pytest.param(lambda: DEBIAN, id="debian", marks=pytest.mark.long),
    pytest.param(newer_etcd, id="3.5"),
]
# For what takes long: on 3.5 in the long runs only.
SLOW_ON = [
    pytest.param(lambda: DEBIAN, id="debian"),
    pytest.param(newer_etcd, id="3.5", marks=pytest.mark.long),
]

POLL_S = 0.02
ELSEWHERE = 0xABC
# Generous, since a loaded machine may hold everything up; reached only by a failure.
CALL_S = 20.0
# A client's own limits are there to find a member that is silent: a slow one fails at them, too.
PATIENT = Limits(attempt_s=CALL_S, total_s=CALL_S)


class Switches:
    """Faults of one model member, switched by a test."""

    def __init__(self) -> None:
        self.down = False
        self.running = asyncio.Event()
        self.running.set()
        self.lose_answers_of = ""
        self.stale_by = 0

    async def before(self, call: str) -> None:
        await self.running.wait()
        if self.down and call in ("receive", "send_progress_request"):
            raise WatchLost("the member is down")
        if self.down:
            raise StoreUnavailable("the member is down")

    async def after(self, call: str) -> None:
        if call == self.lose_answers_of:
            raise OutcomeUnknown("the answer was lost")

    def read_revision(self, revision: int) -> int:
        return max(revision - self.stale_by, 1)


class Breakable(Protocol):
    """Members that a test can stop, resume, kill and restart, by index."""

    def stop(self, index: int) -> None: ...

    def resume(self, index: int) -> None: ...

    def kill(self, index: int) -> None: ...

    def restart(self, index: int) -> None: ...


class ModelCluster:
    """A model's members with their switches; also what a test breaks them with."""

    def __init__(self, model: ModelEtcd, members: int) -> None:
        self.model = model
        self.switches = tuple(Switches() for _ in range(members))
        self.rpcs = tuple(
            ModelMember(model, index + 1, switches) for index, switches in enumerate(self.switches)
        )

    def stop(self, index: int) -> None:
        self.switches[index].running.clear()

    def resume(self, index: int) -> None:
        self.switches[index].running.set()

    def kill(self, index: int) -> None:
        self.switches[index].down = True

    def restart(self, index: int) -> None:
        self.switches[index].down = False


class Spied:
    """A member that notes each call, and runs a test's gate before it and its hook after it."""

    def __init__(self, rpc: MemberRpc, index: int) -> None:
        self._rpc = rpc
        self.index = index
        self.calls: list[str] = []
        self.gate: Callable[[str], Awaitable[None]] | None = None
        self.hook: Callable[[str], Awaitable[None]] | None = None

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._rpc, name)
        if name in ("endpoint", "close"):
            return method

        async def call(*arguments: Any) -> Any:
            self.calls.append(name)
            if self.gate is not None:
                await self.gate(name)
            result = await method(*arguments)
            if self.hook is not None:
                await self.hook(name)
            return result

        return call


class World:
    """One cluster, emptied, with a store on it."""

    def __init__(self, rpcs: Sequence[MemberRpc], broken: Breakable) -> None:
        self.rpcs = tuple(rpcs)
        self.spies = tuple(Spied(rpc, index) for index, rpc in enumerate(rpcs))
        self.broken = broken
        self.store = self.new_store(PATIENT)

    def new_store(self, limits: Limits | None = None, page_keys: int = 2_000) -> EtcdStore:
        spies = cast("Sequence[MemberRpc]", self.spies)
        # The seed is only for the jitter of retries.
        return EtcdStore(spies, random.Random(7), limits, page_keys)

    def give_up_soon(self) -> None:
        """Go by the client's own limits from now on, as tests need that make members silent."""
        self.store = self.new_store()

    async def lead(self, ttl_s: int = 60) -> CommitGuard:
        """Win the election; return the fence of the first commit."""
        lease = await self.store.grant_lease(ttl_s)
        campaign = await self.store.campaign(b"leader", lease)
        return CommitGuard(campaign.leader.create_revision, 0)

    async def commit(self, fence: CommitGuard, *writes: Write) -> CommitGuard:
        """Commit with the mark; return the next fence."""
        done = await self.store.commit(fence, [Put(keys.COMMIT_MARKER, b"mark"), *writes])
        assert isinstance(done, Committed)
        return CommitGuard(fence.leader_revision, done.revision)


@asynccontextmanager
async def model_world(quota_bytes: int = 0) -> AsyncIterator[tuple[World, ModelCluster]]:
    model = ModelEtcd(quota_bytes=quota_bytes)
    cluster = ModelCluster(model, members=3)
    world = World(cluster.rpcs, cluster)
    try:
        yield world, cluster
    finally:
        await world.store.close()
        await model.close()


async def _empty(member: MemberRpc) -> None:
    """Delete all keys. A member that is slow to take the connection is asked again."""
    everything = Txn((), (DeleteOp(keys.ROOT, prefix_end(keys.ROOT)),))
    async with asyncio.timeout(CALL_S):
        while True:
            try:
                await member.txn(everything, CALL_S)
                return
            except StoreUnavailable:
                await asyncio.sleep(POLL_S)


@asynccontextmanager
async def etcd_world(cluster: EtcdCluster) -> AsyncIterator[World]:
    world = World([GrpcMember(endpoint, None) for endpoint in cluster.endpoints], cluster)
    try:
        await _empty(world.rpcs[0])
        yield world
    finally:
        await world.store.close()


async def raise_alarm(cluster: EtcdCluster, alarm: int) -> None:
    """Raise an alarm of a member that is not there, as if it had been removed, or were away."""
    pb: Any = etcd_pb2
    message = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=ELSEWHERE, alarm=alarm)
    async with grpc.aio.insecure_channel(cluster.endpoints[0]) as channel:
        call = channel.unary_unary("/etcdserverpb.Maintenance/Alarm")
        await call(message.SerializeToString())
