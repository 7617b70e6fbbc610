"""Tests the way of a VM's CPU use from its agent to the balancer, with three replicas."""

from __future__ import annotations

import asyncio
import random

import pytest

from controlplane.services.history.operations import get_operation
from controlplane.services.schemas.requests import WaitQuery
from controlplane.services.vm.vms import create_vm
from controlplane.telemetry.quarter_hours import QUARTER_S
from tests.sim.cluster import ADMIN, ClusterSettings, SimCluster
from tests.sim.components.process import adopt_by_context
from tests.sim.components.replica import SimReplica
from tests.sim.virtual_loop import run_virtual
from tests.worlds.sim.cluster import NEW_VM


async def figures(replica: SimReplica, vm_id: str) -> tuple[dict[str, float], tuple[str, ...]]:
    """Return the recent CPUs of a VM and the missing replicas, as one replica finds them."""
    assert replica.process is not None
    assert replica.control_plane is not None
    use = replica.control_plane.context().cpu_use
    recent = await replica.process.spawn(use.recent([vm_id]), "recent")
    moments = await replica.process.spawn(use.moments(), "moments")
    return recent, moments.unanswered


@pytest.mark.long
def test_every_replica_gets_the_figures_and_misses_one_that_is_away() -> None:
    async def main() -> None:
        cluster = SimCluster(ClusterSettings(replicas=3, nodes=1, telemetry=True), random.Random(1))
        await cluster.start()
        await cluster.until_ready()
        made = await create_vm(cluster.context(), ADMIN, NEW_VM)
        await get_operation(cluster.context(), ADMIN, made.id, WaitQuery(wait=60))
        (vm_id,) = cluster.context().state.vms
        await asyncio.sleep(QUARTER_S + 120)

        for replica in cluster.replicas.values():
            # A simulated guest uses a tenth of its vCPUs.
            assert await figures(replica, vm_id) == ({vm_id: pytest.approx(0.1, abs=0.01)}, ())
            assert replica.cpu_week.objects()
        cluster.replicas["replica-3"].crash()
        await asyncio.sleep(90)
        assert len(cluster.context().replicas()) == 2
        _, unanswered = await figures(cluster.replicas["replica-1"], vm_id)
        assert unanswered == ("replica-3",)
        await cluster.stop()

    run_virtual(main(), adopt_by_context)
