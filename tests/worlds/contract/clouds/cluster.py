"""Runs a replica in this process, with a cloud at a real provider's software."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable
from dataclasses import dataclass

from controlplane.app import ControlPlane
from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.providers.process import ProviderProcesses
from controlplane.features.clouds.schemas import CloudPatch, NewCloud
from controlplane.ports.registry import Ports
from controlplane.services.context import Context
from controlplane.services.history.operations import get_operation
from controlplane.services.schemas.requests import WaitQuery
from controlplane.services.schemas.views import OperationView
from shared.model import Operation, Vm
from shared.providers.port import CloudApi, Providers
from standalone.simulated import ClusterSetup, SimulatedCluster, serve_cluster
from tests.worlds.contract.clouds.site import Site, eventually, processes
from tests.worlds.features.clouds import ADMIN, PRICES, connect_cloud


@dataclass
class CloudCluster:
    """``witness`` calls the provider in a process that is not the replica's."""

    replica: ControlPlane
    providers: ProviderProcesses
    witness: CloudApi

    @property
    def context(self) -> Context:
        return self.replica.context()

    def vms(self) -> dict[str, Vm]:
        return {stored.record.name: stored.record for stored in self.replica.state.all_of(Vm)}

    async def done(self, started: Awaitable[OperationView]) -> None:
        await self.succeeds((await started).id)

    async def succeeds(self, operation_id: str) -> None:
        async def is_open() -> bool:
            return self.replica.state.find(Operation, operation_id) is not None

        await eventually(is_open, lambda found: not found)
        ended = await get_operation(self.context, ADMIN, operation_id, WaitQuery())
        assert ended.state == "succeeded", ended.error


@contextlib.asynccontextmanager
async def cloud_cluster(site: Site, pace: Pace) -> AsyncIterator[CloudCluster]:
    ready = asyncio.Future[SimulatedCluster]()

    async def populate(cluster: SimulatedCluster) -> None:
        ready.set_result(cluster)

    async with processes(site.settings) as providers, processes(site.settings) as others:
        ports, stop = Ports(), asyncio.Event()
        ports[Providers], ports[Pace] = providers, pace
        setup = ClusterSetup(nodes=(), adapters=ports, populate=populate)
        serving = asyncio.create_task(serve_cluster(setup, stop, lambda _: None))
        try:
            await asyncio.wait((ready, serving), return_when=asyncio.FIRST_COMPLETED)
            replica = ready.result().control_plane
            await _connect(replica.context(), site)
            yield CloudCluster(replica, providers, others.api(site.account))
        finally:
            stop.set()
            await serving


async def _connect(context: Context, site: Site) -> None:
    account, offer = site.account, site.offer
    new = NewCloud(name="amazon", url=account.url, key=account.key, endpoint=account.endpoint)
    maps = CloudPatch(
        images={"debian-13": offer.image},
        flavors={"m.small": offer.type},
        networks={"lan": "/".join((offer.nic.network, *offer.nic.groups))},
        limits={"default": "100000"},
    )
    await connect_cloud(context, new, maps, PRICES | {"flavor_hour": {offer.type: "0.02"}})
