"""Silent nodes with power devices: which of them are switched off, and when their VMs run again."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from controlplane.commands.node.power import SetPower
from controlplane.commands.transaction import Author
from controlplane.reconcilers.node.power_checks import STILL_ONLINE_S
from controlplane.services.node.nodes import get_node
from shared.model import DiskSpec
from tests.sim.bench import ADMIN, Bench, run
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.components.power import DeviceFault
from tests.worlds.sim.fencing import BACK_LIMIT_S, cut_off, give_devices

LONG_S = 300.0
SHARED = (DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),)


async def with_devices(bench: Bench) -> SimNode:
    """Start a VM with a shared disk, on nodes with power devices; return its node."""
    await bench.start(disks=SHARED)
    await give_devices(bench)
    await asyncio.sleep(20)  # the election must not be what holds it back
    return bench.cluster.nodes[bench.places()["web-1"]]


async def change_devices(bench: Bench) -> None:
    """Change how long the agents of all devices wait; that leaves them the same devices."""
    leading = bench.cluster.leading()
    assert leading is not None
    for stored in list(leading.state.nodes.values()):
        power = stored.record.power
        assert power is not None
        devices = tuple(replace(each, options={"power_timeout": "30"}) for each in power.devices)
        order = SetPower(node_id=stored.record.id, devices=devices, by=Author("ada"))
        await leading.leader.apply(order, 5.0)


async def until_back(bench: Bench, lost: SimNode) -> None:
    """Wait until the VM runs on another node."""
    others = [each for each in bench.cluster.nodes.values() if each is not lost]
    await bench.until(lambda: any(each.found().running for each in others), BACK_LIMIT_S)


async def hold_of(bench: Bench, node: SimNode) -> str:
    seen = (await get_node(bench.cluster.context(), ADMIN, node.name)).not_switched_off
    return "" if seen is None else seen.code


async def says_on(bench: Bench, node: SimNode) -> bool | None:
    """Return what the node's device has said while the node was connected."""
    power = (await get_node(bench.cluster.context(), ADMIN, node.name)).power
    assert power is not None
    return power.devices[0].says_on


def test_a_dead_nodes_vm_runs_elsewhere_within_a_minute_and_the_node_returns() -> None:
    async def story(bench: Bench) -> None:
        lost = await with_devices(bench)
        lost.lose_power()
        await until_back(bench, lost)
        await bench.settled()
        assert lost.powered

    run(story, nodes=3)


def test_a_node_that_is_cut_off_is_switched_off_before_its_vm_starts_elsewhere() -> None:
    async def story(bench: Bench) -> None:
        lost = await with_devices(bench)
        boot_id = lost.libvirtd.boot_id
        everyone = [*bench.cluster.nodes, *bench.cluster.replicas]
        cut_off(bench, [lost.name], everyone)
        await until_back(bench, lost)  # the judge sees each guest that runs twice
        bench.cluster.network.heal_all()
        await bench.settled()
        assert lost.libvirtd.boot_id != boot_id

    run(story, nodes=3)


@pytest.mark.parametrize("count", [3, 5])
def test_no_node_is_switched_off_when_most_fall_silent_at_once(count: int) -> None:
    async def story(bench: Bench) -> None:
        first = await with_devices(bench)
        boots = {node.name: node.libvirtd.boot_id for node in bench.cluster.nodes.values()}
        silent = sorted(bench.cluster.nodes, key=lambda name: name != first.name)[:count]
        cut_off(bench, silent, [*bench.cluster.nodes, *bench.cluster.replicas])
        await asyncio.sleep(LONG_S)
        assert await hold_of(bench, first) == "many_silent"
        bench.cluster.network.heal_all()
        await bench.settled()
        assert boots == {n.name: n.libvirtd.boot_id for n in bench.cluster.nodes.values()}

    run(story, nodes=5)


def test_a_living_machine_with_a_dead_agent_waits_for_a_person() -> None:
    async def story(bench: Bench) -> None:
        node = await with_devices(bench)
        node.crash_agent()
        await asyncio.sleep(LONG_S)
        assert node.powered
        assert node.found().running
        assert await hold_of(bench, node) == "machine_alive"
        node.start_agent()
        await bench.settled()

    run(story, nodes=3)


@pytest.mark.parametrize("is_set_while_silent", [False, True])
def test_a_device_of_a_spare_machine_never_lets_a_vm_run_twice(is_set_while_silent: bool) -> None:
    async def story(bench: Bench) -> None:
        bench.cluster.power.faults = dict.fromkeys(bench.cluster.nodes, DeviceFault.OF_A_SPARE)
        if is_set_while_silent:
            await bench.start(disks=SHARED)
            node = bench.cluster.nodes[bench.places()["web-1"]]
        else:
            node = await with_devices(bench)
            await asyncio.sleep(STILL_ONLINE_S + 10)
            assert await says_on(bench, node) is False
        cut_off(bench, [node.name], [*bench.cluster.nodes, *bench.cluster.replicas])
        await asyncio.sleep(20)
        if is_set_while_silent:
            await give_devices(bench)

        await asyncio.sleep(LONG_S)  # the judge sees each guest that runs twice

        assert node.found().running
        seen = await get_node(bench.cluster.context(), ADMIN, node.name)
        assert seen.not_switched_off is not None
        assert f"novacron node confirm-off {node.name}" in seen.not_switched_off.why
        bench.cluster.network.heal_all()
        await bench.settled()
        await asyncio.sleep(2 * STILL_ONLINE_S)
        assert await says_on(bench, node) is False

    run(story, nodes=3)


def test_a_dead_machines_device_keeps_its_proof() -> None:
    async def story(bench: Bench) -> None:
        lost = await with_devices(bench)
        assert await says_on(bench, lost) is True
        lost.lose_power()
        # Changed, so that every replica asks it before the silence is recorded.
        await change_devices(bench)
        await until_back(bench, lost)
        await bench.settled()
        assert await says_on(bench, lost) is True

    run(story, nodes=3)
