"""Creates, adopts and deletes VMs at moto and Nova, with a fault at each request in turn."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest

from controlplane.features.clouds.pace import Pace
from controlplane.features.clouds.schemas import AdoptInstanceOrder
from controlplane.features.clouds.services.resources import adopt_instance
from controlplane.features.clouds.tags import tag_prefix
from controlplane.services.vm.vms import delete_vm
from shared.errors import CloudUnreachable
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import TAG
from tests.worlds.contract.clouds.cluster import CloudCluster, cloud_cluster
from tests.worlds.contract.clouds.proxy import Fault, Request, Response
from tests.worlds.contract.clouds.site import Site, eventually
from tests.worlds.features.clouds import ADMIN, create_at_cloud

PACE = Pace(busy_poll_s=0.2, retry_s=0.05, retry_max_s=1, settle_s=2)
FAULTS = ("leader ends", "answer is lost", "throttled")
CHANGES = (
    "RunInstances",
    "CreateTags",
    "TerminateInstances",
    "POST /v2.1/servers",
    "PUT",
    "DELETE",
)
# An action of the proxy, and how many such requests pass before the one that has the fault.
Place = tuple[str, int]


@pytest.fixture
async def cluster(site: Site) -> AsyncIterator[CloudCluster]:
    async with cloud_cluster(site, PACE) as cluster:
        yield cluster
        for instance in await cluster.witness.instances():
            await cluster.witness.delete(instance.id)


class Story:
    """Each step has its fault, and is followed by a comparison of records and instances."""

    def __init__(self, site: Site, cluster: CloudCluster, fault: str) -> None:
        self._site, self._cluster, self._fault = site, cluster, fault
        self._loop, self._names = asyncio.get_running_loop(), (f"vm-{n}" for n in range(1000))
        self.injected = 0

    async def create(self, place: Place | None) -> list[str]:
        cluster, name = self._cluster, next(self._names)
        return await self._step(place, lambda: create_at_cloud(cluster.context, name))

    async def adopt(self, place: Place | None) -> list[str]:
        cluster = self._cluster
        order = AdoptInstanceOrder(instance=await self.stranger())
        await cluster.witness.set_tag(order.instance, None)
        return await self._step(
            place, lambda: adopt_instance(cluster.context, ADMIN, "amazon", order)
        )

    async def delete(self, place: Place | None) -> list[str]:
        cluster, name = self._cluster, next(self._names)
        await cluster.done(create_at_cloud(cluster.context, name))
        disks = cluster.vms()[name].cloud.disks
        actions = await self._step(place, lambda: delete_vm(cluster.context, ADMIN, name))
        assert name not in cluster.vms()
        assert [await cluster.witness.disk(disk.id) for disk in disks] == [None] * len(disks)
        return actions

    async def stranger(self) -> str:
        witness = self._cluster.witness
        made = await witness.create(self._site.offer.new())
        await eventually(lambda: witness.instance(made), lambda i: i.state is InstanceState.RUNNING)
        return made

    async def _step(self, place: Place | None, start: Callable[[], Awaitable]) -> list[str]:
        """Return the actions of the requests that were made."""
        proxy, cluster = self._site.proxy, self._cluster
        proxy.reset()
        if place is not None:
            faults = (self._end_leader, Fault.LOSE, self._site.throttled)
            proxy.faults[place] = faults[FAULTS.index(self._fault)]
        try:
            operation = await start()
        except CloudUnreachable:
            operation = await start()  # An adoption begins with a call, whose error the user gets.
        await cluster.succeeds(operation.id)
        self.injected += place is not None and not proxy.faults
        actions = [request.action for request in proxy.requests]
        proxy.reset()
        prefix = tag_prefix(cluster.replica.state.cluster())
        alive = (one for one in await cluster.witness.instances() if not one.is_ending)
        tagged = {one.id: tag for one in alive if (tag := one.tags.get(TAG, "")).startswith(prefix)}
        assert tagged == {vm.cloud.id: vm.cloud.tag for vm in cluster.vms().values()}, place
        return actions

    def _end_leader(self, request: Request) -> Response:
        """Carry out a request, and answer only after the term has ended."""
        response, replica = self._site.proxy.upstream(request), self._cluster.replica
        term = replica.agent_sessions()
        self._loop.call_soon_threadsafe(replica.leader.give_up)
        while term is not None and replica.agent_sessions() in (term, None):
            time.sleep(0.01)
        return response


@pytest.mark.parametrize("fault", FAULTS)
async def test_fault_at_the_change_leaves_one_instance_or_none(
    site: Site, cluster: CloudCluster, fault: str
) -> None:
    story = Story(site, cluster, fault)
    stranger = await cluster.witness.instance(await story.stranger())
    for step in (story.create, story.adopt, story.delete):
        (change,) = (action for action in await step(None) if action.startswith(CHANGES))
        await step((change, 0))
    assert story.injected == 3
    assert await cluster.witness.instance(stranger.id) == stranger


@pytest.mark.long
@pytest.mark.parametrize("name", ["create", "adopt", "delete"])
@pytest.mark.parametrize("fault", FAULTS)
async def test_fault_at_any_request_leaves_one_instance_or_none(
    site: Site, cluster: CloudCluster, fault: str, name: str
) -> None:
    story = Story(site, cluster, fault)
    step = getattr(story, name)
    counts = Counter(await step(None))
    # Later requests of a kind repeat a poll.
    for place in [(action, n) for action, count in counts.items() for n in range(min(count, 2))]:
        await step(place)
    assert story.injected >= 3
