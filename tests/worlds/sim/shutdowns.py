"""Shuts a simulated cluster down, and starts it again."""

from __future__ import annotations

import asyncio
from typing import Any

from agent.simulated.guest import SimulatedDomain
from controlplane.features.maintenance import services
from controlplane.features.maintenance.schemas import ClusterShutdownOrder, ClusterStartOrder
from controlplane.services.schemas.requests import NewVm
from controlplane.services.vm.vms import act_on_vm, create_vm
from shared.derived.states import VmAction
from shared.model import BootSpec, DiskSpec, OperationState, Vm, VmSpec
from shared.parts.cluster.maintenance import (
    ClusterShutdown,
    ShutdownState,
)
from shared.parts.spec_parts import HaSpec
from tests.sim.bench import ADMIN, Bench

LOCAL = (DiskSpec(name="root", size_gib=1),)
OVER = (ShutdownState.DOWN, ShutdownState.INCOMPLETE)


class Site:
    """What an operator does to a cluster, and sees of it."""

    def __init__(self, bench: Bench) -> None:
        self.bench, self.cluster = bench, bench.cluster

    async def create(self, name: str, disks: Any = LOCAL, expiry: Any = None, **ha: Any) -> None:
        boot = BootSpec(kernel="tiny-kernel")
        spec = VmSpec(vcpus=1, memory_mib=256, boot=boot, disks=disks, ha=HaSpec(**ha))
        body = NewVm(name=name, spec=spec, expiry=expiry)
        operation = await create_vm(self.cluster.context(), ADMIN, body)
        assert (await self.bench.ended(operation)).state is OperationState.SUCCEEDED
        await asyncio.sleep(1.5)  # A guest notices its power button once it has booted.

    async def act(self, name: str, action: VmAction) -> None:
        await self.bench.ended(await act_on_vm(self.cluster.context(), ADMIN, name, action))

    def vm(self, name: str) -> Vm:
        return next(vm for vm in self.bench.judge.replay.vms.values() if vm.name == name)

    def guests(self) -> dict[str, SimulatedDomain]:
        """Return the guests that really run, by name."""
        vms = self.bench.judge.replay.vms
        nodes = (node for node in self.cluster.nodes.values() if node.powered)
        domains = (domain for node in nodes for domain in node.state.domains.values())
        return {vms[d.vm_id].name: d for d in domains if d.vm_id in vms and d.is_active()}

    def deafen(self, name: str) -> None:
        guest = self.guests()[name]
        guest._end_soon = lambda outcome: None

    def shutdown(self) -> ClusterShutdown | None:
        leading = self.cluster.leading()
        return leading and leading.state.cluster().shutdown

    async def begin_shutdown(self, deadline_s: int = 40) -> None:
        order = ClusterShutdownOrder(deadline_s=deadline_s)
        await services.shut_down_cluster(self.cluster.context(), ADMIN, order)

    async def until_over(self) -> ClusterShutdown:
        await self.bench.until(lambda: (seen := self.shutdown()) and seen.state in OVER)
        return self.shutdown()

    async def shut_down(self) -> None:
        await self.begin_shutdown()
        assert (await self.until_over()).state is ShutdownState.DOWN
        assert not self.guests()

    async def start(self, wait_for_nodes_s: int = 0) -> None:
        order = ClusterStartOrder(wait_for_nodes_s=wait_for_nodes_s)
        await services.start_cluster(self.cluster.context(), ADMIN, order)

    async def until_running(self, *names: str) -> None:
        await self.bench.until(lambda: sorted(self.guests()) == sorted(names))

    async def cut_power(self, *, stays_off: str = "") -> None:
        """Switch everything off for a while, and boot it."""
        for node in self.cluster.nodes.values():
            node.lose_power()
        for replica in self.cluster.replicas.values():
            replica.crash(power_loss=True)
        self.cluster.etcd.crash(0)
        await asyncio.sleep(20)
        self.cluster.etcd.restart(0)
        for replica in self.cluster.replicas.values():
            replica.start()
        for node in self.cluster.nodes.values():
            if node.name != stays_off:
                node.boot()
        await self.bench.until(lambda: self.cluster.leading() is not None)
