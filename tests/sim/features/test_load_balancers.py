"""A load balancer in a calm cluster: which VMs get its connections, and their recorded health."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.routers.schemas import LoadBalancerPatch, NewFloatingIp, NewLoadBalancer
from controlplane.features.routers.services.floating_ips import create_floating_ip
from controlplane.features.routers.services.load_balancers import change_balancer, create_balancer
from controlplane.features.vm_groups.schemas import NewVmGroup, VmGroupPatch
from controlplane.features.vm_groups.services.groups import change_group, create_group
from controlplane.services.resources.templates import NewTemplate, create_template
from controlplane.services.vm.vms import act_on_vm, change_vm
from shared.derived.states import VmAction
from shared.model import NicSpec
from shared.parts.membership import Health
from shared.records.network.routers import LoadBalancer
from shared.records.spec_patch import BootPatch, SpecParts
from tests.sim.bench import ADMIN
from tests.sim.components.node import SimNode
from tests.sim.observers.overlay_witness import nics_of
from tests.sim.router_bench import HTTPS, RouterBench, run
from tests.sim.workloads.overlays import APP
from tests.sim.workloads.routers import PUBLIC
from tests.worlds.sim.node_loss import SHARED, confirm, until_silent

PORT = 8443
MEMBERS = ["web-1", "web-2", "web-3"]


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


async def begin_group(bench: RouterBench) -> None:
    """Give the balancer the group ``web``, whose three members it checks."""
    await begin(bench, check_s=5)
    context, nic = bench.cluster.context(), NicSpec(network=APP.name, groups=("web",))
    spec = SpecParts(vcpus=1, memory_mib=128, boot=BootPatch(kernel="tiny-kernel"), nics=(nic,))
    await create_template(context, ADMIN, NewTemplate(name="web", spec=spec, labels={"app": "web"}))
    new = NewVmGroup(name="web", template="web", count=3, ready="load-balancer")
    await create_group(context, ADMIN, new)
    await change_balancer(context, ADMIN, "web", LoadBalancerPatch(vm_group="web"))
    await asyncio.sleep(10)
    assert bench.reached(port=PORT) == [], "an earlier guest's result may still be there"
    await bench.until(lambda: bench.reached(port=PORT) == MEMBERS)


def node_of(bench: RouterBench, name: str) -> SimNode:
    return bench.cluster.nodes[bench.replay.names[bench.vm(name).status.node]]


async def fail(bench: RouterBench, name: str) -> None:
    node_of(bench, name).ovn.chassis.failing.add(nics_of(bench.vm(name))[0].uuid)
    await bench.until(lambda: bench.vm(name).member.health is Health.FAILING, 5)


@pytest.mark.parametrize("backends", [{"vm_group": "web"}, {"selector": {"app": "web"}}])
def test_leaving_member_gets_no_new_connection(backends: dict[str, object]) -> None:
    async def story(bench: RouterBench) -> None:
        await begin_group(bench)
        # A ready member goes only once those that remain have settled.
        await bench.until(lambda: all(bench.vm(name).member.has_settled for name in MEMBERS), 70)
        await change_balancer(bench.cluster.context(), ADMIN, "web", LoadBalancerPatch(**backends))
        await change_group(bench.cluster.context(), ADMIN, "web", VmGroupPatch(count=2))
        await serves(bench, "web-1", "web-2")
        (outer,) = bench.third.ovn.chassis.flows.outer.values()
        (draining,) = outer.balancers[0].inactive
        assert draining.port == nics_of(bench.vm("web-3"))[0].uuid
        assert not bench.vm("web-3").member.removal.shut_down

    run(story)


def test_member_that_fails_the_check_recovers_or_is_replaced() -> None:
    async def story(bench: RouterBench) -> None:
        await begin_group(bench)
        await fail(bench, "web-1")
        await serves(bench, "web-2", "web-3")
        node_of(bench, "web-1").ovn.chassis.failing.clear()
        await serves(bench, *MEMBERS)
        await asyncio.sleep(60)  # until the version is proven
        await fail(bench, "web-1")
        await asyncio.sleep(590)
        assert bench.vm("web-1").member.removal is None
        await bench.until(lambda: bench.vm("web-1").member.removal is not None, 15)

    run(story)


async def switch_check_off(bench: RouterBench) -> None:
    await change_balancer(bench.cluster.context(), ADMIN, "web", LoadBalancerPatch(check_s=0))


async def stop_databases(bench: RouterBench) -> None:
    for replica in bench.cluster.replicas.values():
        replica.ovn.fault = "the disk is broken"
        replica.ovn.kill()


async def stop_controller(bench: RouterBench) -> None:
    node_of(bench, "web-1").ovn.chassis.follows = False


async def stop_agent(bench: RouterBench) -> None:
    node_of(bench, "web-1").crash_agent()


@pytest.mark.parametrize("fault", [switch_check_off, stop_databases, stop_controller, stop_agent])
def test_check_that_cannot_be_made_is_no_failure(
    fault: Callable[[RouterBench], Awaitable[None]],
) -> None:
    async def story(bench: RouterBench) -> None:
        await begin_group(bench)
        await fail(bench, "web-1")
        await fault(bench)
        await bench.until(lambda: bench.vm("web-1").member.health is Health.UNKNOWN, 90)
        await asyncio.sleep(60)
        healths = [bench.vm(name).member.health for name in MEMBERS]
        assert healths == [Health.UNKNOWN, Health.READY, Health.READY]

    run(story)


def test_migration_makes_no_member_fail() -> None:
    async def story(bench: RouterBench) -> None:
        await begin_group(bench)
        seen = set()
        bench.hooks.append(lambda: seen.add(bench.vm("web-1").member.health))
        target = bench.second if node_of(bench, "web-1") is bench.first else bench.first
        # Its port is offline for a while on the destination.
        target.ovn.chassis.failing.add(nics_of(bench.vm("web-1"))[0].uuid)
        await bench.succeeds(bench.move("web-1", target))
        await asyncio.sleep(5)
        target.ovn.chassis.failing.clear()
        await asyncio.sleep(30)
        assert seen == {Health.READY}

    run(story)


def test_crash_counts_as_a_failure_until_the_guest_stays_up() -> None:
    async def story(bench: RouterBench) -> None:
        await begin_group(bench)
        await switch_check_off(bench)
        node_of(bench, "web-1").state.guest_crashes(bench.vm("web-1").domain_name)
        await asyncio.sleep(30)
        assert bench.vm("web-1").status.generation == 2
        assert bench.vm("web-1").member.health is Health.FAILING
        await bench.until(lambda: bench.vm("web-1").member.health is Health.UNKNOWN, 60)

    run(story)
