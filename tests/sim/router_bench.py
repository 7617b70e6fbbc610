"""A calm cluster in which the VMs ``a`` and ``b`` are behind the router ``edge``."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from controlplane.features.ovn.simulated_policy import Datagram
from controlplane.features.routers.schemas import NewFloatingIp, NewRouter, RouterPatch
from controlplane.features.routers.services.floating_ips import create_floating_ip
from controlplane.features.routers.services.routers import change_router, create_router
from controlplane.features.security_groups.schemas import NewSecurityGroup, NicPatch
from controlplane.features.security_groups.services.groups import create_group
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.services.resources.networks import change_network, create_network
from controlplane.services.schemas.networks import NetworkPatch
from shared.parts.firewall import IpProtocol
from shared.records.network.routers import Router
from shared.runtime.tasks import until_one_ends
from tests.sim.bench import ADMIN
from tests.sim.components.node import SimNode
from tests.sim.observers.events import SimEvent
from tests.sim.observers.overlay_witness import nics_of
from tests.sim.observers.router_witness import CLIENT, RouterWitness
from tests.sim.overlay_bench import OverlayBench, play
from tests.sim.workloads.overlays import APP
from tests.sim.workloads.routers import PUBLIC

HTTPS = 443


class RouterBench(OverlayBench):
    """After ``begin_routed``, ``a`` has the floating IP ``address``, and the gateway is ``third``.

    Both VMs have the group ``web``, which opens HTTPS. ``moves`` are the later active gateways.
    """

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.routers = RouterWitness(self.cluster, self.replay)
        self.address = ""
        self.moves: list[str] = []

    def observe(self, event: SimEvent) -> None:
        super().observe(event)
        before = self.gateways[:1]
        self.routers.take(event)
        if self.gateways[:1] != before and before:
            self.moves += self.gateways[:1]

    async def watch(self) -> None:
        await until_one_ends(super().watch(), self.routers.watch())

    def complaints(self) -> list[str]:
        return [*super().complaints(), *self.routers.complaints()]

    @property
    def gateways(self) -> list[str]:
        """The names of the router's recorded gateways."""
        routers = self.routers.records(Router).values()
        return [self.replay.names[node_id] for router in routers for node_id in router.gateways]

    @property
    def carriers(self) -> list[str]:
        (router,) = self.routers.records(Router).values()
        return self.routers.carriers(router)

    async def begin_filtered(self, **spec: Any) -> None:
        await self.begin(**spec)
        web = NewSecurityGroup(name="web", allow=(f"tcp:{HTTPS}",))
        await create_group(self.cluster.context(), ADMIN, web)
        for name in "ab":
            patch = NicPatch(groups=(web.name,))
            await set_nic_groups(self.cluster.context(), ADMIN, name, APP.name, patch)

    async def begin_routed(self, **spec: Any) -> None:
        await self.begin_filtered(**spec)
        await self.add_router()
        new = NewFloatingIp(network=PUBLIC.name, vm="a")
        self.address = (await create_floating_ip(self.cluster.context(), ADMIN, new)).address
        await self.make_gateway(self.third)
        await self.settled(5)
        await asyncio.sleep(1)
        self.moves.clear()
        assert self.reached() == ["a"]

    async def add_router(self) -> None:
        context = self.cluster.context()
        await create_network(context, ADMIN, PUBLIC)
        await create_router(context, ADMIN, NewRouter(name="edge", outside=PUBLIC.name))
        await change_network(context, ADMIN, APP.name, NetworkPatch(router="edge"))

    async def make_gateway(self, node: SimNode) -> None:
        await change_router(self.cluster.context(), ADMIN, "edge", RouterPatch(gateway=node.name))

    def reached(self, address: str = "", port: int = HTTPS) -> list[str]:
        """Return the names of the VMs that an outside client's connection may get to."""
        datagram = Datagram(CLIENT, address or self.address, IpProtocol.TCP, port)
        uuids = {place.port for place in self.routers.from_outside(datagram)}
        nics = (nic for vm in self.replay.vms.values() for nic in nics_of(vm))
        return sorted(nic.vm.name for nic in nics if nic.uuid in uuids)

    async def stays_reachable(self, duration_s: float) -> None:
        """Assert that ``a`` answers at its floating IP all the time, through the same gateway."""
        carriers = self.carriers
        assert len(carriers) == 1
        for _ in range(int(duration_s * 4)):
            assert (self.reached(), self.carriers) == (["a"], carriers)
            await asyncio.sleep(0.25)


def run(story: Callable[[RouterBench], Awaitable[None]], **settings: Any) -> None:
    play(story, lambda: RouterBench(**settings))
