"""A calm cluster with OVN, in which the VMs ``a`` and ``b`` share an overlay network."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, TypeVar

from controlplane.services.node.nodes import set_cordon
from controlplane.services.resources.networks import create_network
from controlplane.services.schemas.requests import CordonOrder, MigrateOrder, NewVm
from controlplane.services.schemas.views import OperationView
from controlplane.services.vm.migrations import migrate_vm
from controlplane.services.vm.vms import act_on_vm, create_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import CONNECTED, condition
from shared.model import BootSpec, NicSpec, Node, OperationState, Vm, VmSpec
from shared.parts.ovn import OvnState
from shared.runtime.tasks import until_one_ends
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.node import SimNode
from tests.sim.components.process import adopt_by_context
from tests.sim.components.replica import SimReplica
from tests.sim.invariants import Violation
from tests.sim.observers.events import SimEvent
from tests.sim.observers.overlay_witness import OverlayWitness, nics_of
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.overlays import APP

PING_S = 0.1
# From a fault of the leader until changes work again.
TAKEOVER_LIMIT_S = 20.0


class OverlayBench(Bench):
    """After ``begin``, ``a`` runs on ``first``, ``b`` on ``second``, and ``third`` is empty."""

    def __init__(self, nodes: int = 3, **settings: Any) -> None:
        super().__init__(nodes, ovn=True, **settings)
        self.replay = self.judge.replay
        self.witness = OverlayWitness(self.cluster, self.replay)
        self.first, self.second, self.third, *_ = self.cluster.nodes.values()
        self._violations: asyncio.Queue[Violation] = asyncio.Queue()
        # Called after each event.
        self.hooks: list[Callable[[], None]] = []

    def observe(self, event: SimEvent) -> None:
        try:
            super().observe(event)
        except Violation as violation:  # raised here, it would only end whoever caused the event
            self._violations.put_nowait(violation)
        self.witness.take(event)
        for hook in self.hooks:
            hook()

    async def watch(self) -> None:
        await self.witness.watch()

    async def raise_violation(self) -> None:
        raise await self._violations.get()

    def complaints(self) -> list[str]:
        return [*super().complaints(), *self.witness.complaints()]

    @property
    def leader(self) -> SimReplica:
        assert self.replay.leader is not None
        return self.cluster.replicas[self.replay.leader.replica]

    @property
    def state(self) -> OvnState | None:
        """What the leader has recorded of its databases."""
        return None if self.witness.service is None else self.witness.service.state

    def vm(self, name: str) -> Vm:
        return next(vm for vm in self.replay.vms.values() if vm.name == name)

    def record(self, node: SimNode) -> Node:
        return next(each for each in self.replay.nodes.values() if each.name == node.name)

    def why_unconnected(self, name: str) -> str:
        said = condition(self.vm(name), CONNECTED)
        return "" if said is None else said.reason

    def talk(self, one: str = "a", other: str = "b") -> bool:
        """Return whether packets pass between two guests, in both directions."""
        here, there = nics_of(self.vm(one))[0], nics_of(self.vm(other))[0]
        return self.witness.reaches(here, there) and self.witness.reaches(there, here)

    def allowed_nodes(self, name: str) -> tuple[str, ...]:
        """Return the nodes on which OVN lets a VM's NIC be."""
        (serving,) = self.cluster.ovn.serving()
        return serving.south.wiring.ports[nics_of(self.vm(name))[0].uuid].nodes

    async def begin_empty(self) -> None:
        await self.cluster.start()
        await self.cluster.until_ready()

    async def begin(self, **spec: Any) -> None:
        await self.begin_empty()
        await create_network(self.cluster.context(), ADMIN, APP)
        await self.add_vm("a", self.first, **spec)
        await self.add_vm("b", self.second)
        await self.settled()

    async def add_vm(self, name: str, node: SimNode, **spec: Any) -> None:
        """Have a new VM in the network run on a node."""
        context, others = self.cluster.context(), sorted(self.cluster.nodes.keys() - {node.name})
        for other in others:
            await set_cordon(context, ADMIN, other, CordonOrder(), cordoned=True)
        spec = {"nics": (NicSpec(network=APP.name),), **spec}
        wanted = VmSpec(vcpus=1, memory_mib=128, boot=BootSpec(kernel="tiny-kernel"), **spec)
        await self.succeeds(create_vm(context, ADMIN, NewVm(name=name, spec=wanted)))
        for other in others:
            await set_cordon(context, ADMIN, other, CordonOrder(), cordoned=False)

    async def restart(self, name: str) -> None:
        for action in (VmAction.STOP, VmAction.START):
            await self.succeeds(act_on_vm(self.cluster.context(), ADMIN, name, action))

    async def move(self, name: str = "a", node: SimNode | None = None) -> OperationView:
        """Ask for a migration; by default to the empty node."""
        order = MigrateOrder(destination=(node or self.third).name)
        return await migrate_vm(self.cluster.context(), ADMIN, name, order)

    async def succeeds(self, request: Awaitable[OperationView]) -> None:
        ended = await self.ended(await request)
        assert ended.state is OperationState.SUCCEEDED, ended.error

    async def fails(self, operation: OperationView) -> str:
        """Return all that is said of an operation's failure."""
        ended = await self.ended(operation, 300)
        assert ended.error is not None, ended.state
        return "; ".join((ended.error.detail, *(each.message for each in ended.error.errors)))

    @contextlib.asynccontextmanager
    async def talking(self, silence_s: float = 0.0) -> AsyncIterator[None]:
        """Assert that ``a`` and ``b`` never miss each other for longer during the block."""
        here, there = nics_of(self.vm("a"))[0], nics_of(self.vm("b"))[0]
        silences = [0]

        async def ping() -> None:
            while True:
                passes = self.witness.reaches(here, there) and self.witness.reaches(there, here)
                silences.append(0 if passes else silences[-1] + 1)
                await asyncio.sleep(PING_S)

        pinging = asyncio.create_task(ping())
        try:
            yield
        finally:
            pinging.cancel()
        assert len(silences) > 1
        assert max(silences) * PING_S <= silence_s

    async def until_served_by_another(self, old: SimReplica | None) -> None:
        """Wait until every node follows a new leader, for as long as that may take."""

        def is_followed() -> bool:
            serving = [
                each for each in self.cluster.ovn.serving() if not old or each is not old.ovn
            ]
            nodes = self.cluster.ovn.nodes.values()
            return bool(serving) and all(each.flows is serving[0].south.flows() for each in nodes)

        await self.until(is_followed, TAKEOVER_LIMIT_S)


AnyBench = TypeVar("AnyBench", bound=OverlayBench)


def run(story: Callable[[OverlayBench], Awaitable[None]], **settings: Any) -> None:
    play(story, lambda: OverlayBench(**settings))


def play(story: Callable[[AnyBench], Awaitable[None]], make: Callable[[], AnyBench]) -> None:
    async def main() -> None:
        bench = make()

        async def tell() -> None:
            await story(bench)

        try:
            await until_one_ends(bench.raise_violation(), tell(), bench.watch())
        finally:
            await bench.cluster.stop()

    run_virtual(main(), adopt_by_context)


# What befalls a leader; each returns what mends it.


def kill(bench: OverlayBench, replica: SimReplica) -> Callable[[], None]:
    replica.crash()
    return replica.start


def freeze(bench: OverlayBench, replica: SimReplica) -> Callable[[], None]:
    assert replica.process is not None
    replica.process.pause()
    bench.cluster.network.paused(replica.process)
    return replica.process.resume


def depose(bench: OverlayBench, replica: SimReplica) -> Callable[[], None]:
    """Cut a replica off from etcd alone: nodes still reach it, and it hears of no successor."""
    for member in bench.cluster.etcd.members:
        bench.cluster.network.cut(replica.name, member.host)
        bench.cluster.network.cut(member.host, replica.name)
    return bench.cluster.network.heal_all


LeaderFault = Callable[[OverlayBench, SimReplica], Callable[[], None]]
LEADER_FAULTS: tuple[LeaderFault, ...] = (kill, freeze, depose)
