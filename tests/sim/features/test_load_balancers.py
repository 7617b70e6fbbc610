"""A load balancer in a calm cluster: which VMs get its connections, and their recorded health."""

from __future__ import annotations

import asyncio

from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.routers.schemas import NewFloatingIp, NewLoadBalancer
from controlplane.features.routers.services.floating_ips import create_floating_ip
from controlplane.features.routers.services.load_balancers import create_balancer
from controlplane.services.vm.vms import act_on_vm, change_vm
from shared.derived.states import VmAction
from shared.records.routers import LoadBalancer
from tests.sim.bench import ADMIN
from tests.sim.observers.overlay_witness import nics_of
from tests.sim.router_bench import HTTPS, RouterBench, run
from tests.sim.workloads.routers import PUBLIC
from tests.worlds.sim.node_loss import SHARED, confirm, until_silent

PORT = 8443


async def begin(bench: RouterBench, *backends: str, check_s: int = 0) -> None:
    await bench.begin_routed(disks=SHARED)
    context = bench.cluster.context()
    bench.address = (
        await create_floating_ip(context, ADMIN, NewFloatingIp(network=PUBLIC.name))
    ).name
    new = NewLoadBalancer(
        name="web",
        floating_ip=bench.address,
        port=PORT,
        target_port=HTTPS,
        selector={"app": "web"},
        check_s=check_s,
    )
    await create_balancer(context, ADMIN, new)
    for name in backends:
        await label(bench, name, "web")
    await serves(bench, *backends)


async def label(bench: RouterBench, name: str, app: str) -> None:
    await change_vm(bench.cluster.context(), ADMIN, name, VmPatch(labels={"app": app}))


async def serves(bench: RouterBench, *names: str) -> None:
    """Wait until the gateway has these backends and no others, and all get connections."""

    def is_served() -> bool:
        (outer,) = bench.third.ovn.chassis.flows.outer.values()
        written = sorted(backend.port for lb in outer.balancers for backend in lb.backends)
        wanted = sorted(nics_of(bench.vm(name))[0].uuid for name in names)
        return written == wanted and bench.reached(port=PORT) == [*names]

    await bench.until(is_served, 3)


def health(bench: RouterBench) -> dict[str, bool]:
    (balancer,) = bench.routers.records(LoadBalancer).values()
    return {bench.replay.vms[vm_id].name: result for vm_id, result in balancer.health.items()}


def test_backends_join_and_leave_by_label_and_by_power() -> None:
    async def story(bench: RouterBench) -> None:
        await begin(bench, "a")
        assert bench.reached(port=HTTPS) == []
        await label(bench, "b", "web")
        await serves(bench, "a", "b")
        await bench.succeeds(act_on_vm(bench.cluster.context(), ADMIN, "a", VmAction.STOP))
        await serves(bench, "b")
        await bench.succeeds(act_on_vm(bench.cluster.context(), ADMIN, "a", VmAction.START))
        await label(bench, "b", "db")
        await serves(bench, "a")
        assert health(bench) == {}

    run(story)


def test_health_of_backends_is_recorded() -> None:
    async def story(bench: RouterBench) -> None:
        await begin(bench, "a", "b", check_s=5)
        await bench.until(lambda: health(bench) == {"a": True, "b": True}, 3)
        bench.second.ovn.chassis.failing.add(nics_of(bench.vm("b"))[0].uuid)
        await bench.until(lambda: health(bench) == {"a": True, "b": False}, 3)
        assert bench.reached(port=PORT) == ["a"]
        bench.second.ovn.chassis.failing.clear()
        await bench.until(lambda: health(bench) == {"a": True, "b": True}, 3)

    run(story)


def test_backend_of_a_lost_node_leaves_and_returns_on_another() -> None:
    """Only its own node would report that it fails."""

    async def story(bench: RouterBench) -> None:
        await begin(bench, "a", "b", check_s=5)
        bench.first.lose_power()
        await until_silent(bench, bench.first)
        await serves(bench, "b")
        await confirm(bench, bench.first)
        await bench.until(lambda: bench.reached(port=PORT) == ["a", "b"], 15)

    run(story)


def test_backends_stay_while_all_agents_are_down() -> None:
    async def story(bench: RouterBench) -> None:
        await begin(bench, "a", "b", check_s=5)
        for node in bench.cluster.nodes.values():
            node.crash_agent()
        await asyncio.sleep(15)
        await serves(bench, "a", "b")

    run(story)
