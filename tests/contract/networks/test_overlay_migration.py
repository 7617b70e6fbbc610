"""Tests live migrations of overlay NICs with real libvirt, also beside a switch that is down."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.hypervisor.network_names import ovn_tap
from agent.hypervisor.port import DomainDefinition
from shared.errors import HypervisorError
from shared.model import ObservedPower
from shared.parts.ovn import INTEGRATION_BRIDGE
from tests.contract.hypervisor_worlds import LibvirtWorld, libvirt_driver
from tests.contract.libvirt_process import BRIDGE, libvirt_pair
from tests.contract.migration.migration_worlds import LibvirtMigrationWorld, outgoing
from tests.contract.networks.open_vswitch import DATABASE, SWITCH, OpenVswitchProcesses
from tests.worlds.contract.hypervisor import power_of, remove_all
from tests.worlds.contract.overlay_nics import guest, ovn_port, start

pytestmark = [pytest.mark.libvirt, pytest.mark.long]

Switches = tuple[OpenVswitchProcesses, OpenVswitchProcesses]
PORT = ovn_port(1)
TROUBLE = [
    pytest.param(daemon, number, id=f"{daemon}-{number.name}")
    for daemon in (DATABASE, SWITCH)
    for number in (signal.SIGKILL, signal.SIGSTOP)
]


@pytest.fixture(scope="module")
def switches(debian_root: Path | None) -> Iterator[Switches]:
    with libvirt_pair(debian_root) as (one, two):
        yield OpenVswitchProcesses(one), OpenVswitchProcesses(two)


@pytest.fixture
async def world(switches: Switches) -> AsyncIterator[LibvirtMigrationWorld]:
    one, two = switches
    async with libvirt_driver(one.settings()) as source, libvirt_driver(two.settings()) as target:
        world = LibvirtMigrationWorld(
            LibvirtWorld(one.node, source), LibvirtWorld(two.node, target)
        )
        yield world
        world.break_relay()
        for switch, driver in ((one, source), (two, target)):
            switch.mend()
            await remove_all(driver)


async def move(world: LibvirtMigrationWorld, running: DomainDefinition) -> None:
    order = await outgoing(world, replace(running, generation=2), paused=True)
    await world.one.driver.migrate(running.name, 1, order)


async def test_overlay_nic_moves_with_its_guest_over_a_leftover_port(
    world: LibvirtMigrationWorld, switches: Switches
) -> None:
    one, two = switches
    two.vsctl("add-port", INTEGRATION_BRIDGE, ovn_tap(PORT))
    await start(world.one.driver, guest(1))
    await move(world, guest(1))
    assert (one.plugged(), two.plugged()) == (set(), {PORT.port})
    assert int((two.node.network_dir / ovn_tap(PORT) / "mtu").read_text()) == PORT.mtu


@pytest.mark.parametrize(("daemon", "number"), TROUBLE)
async def test_only_overlay_guests_fail_to_arrive_beside_a_switch_that_is_down(
    world: LibvirtMigrationWorld, switches: Switches, daemon: str, number: signal.Signals
) -> None:
    one, two = switches
    staying, moving = guest(1), guest(2, bridge=BRIDGE)
    await start(world.one.driver, staying)
    await start(world.one.driver, moving)
    two.signal(daemon, number)
    with pytest.raises(HypervisorError, match="Unable to add port"):
        await move(world, staying)
    await move(world, moving)
    assert await power_of(world.one.driver, staying.name) is ObservedPower.PAUSED
    assert one.plugged() == {PORT.port}
    assert [each.name for each in await world.two.driver.domains()] == [moving.name]


@pytest.mark.parametrize(("daemon", "number"), TROUBLE)
async def test_overlay_guest_leaves_a_node_whose_switch_is_down(
    world: LibvirtMigrationWorld, switches: Switches, daemon: str, number: signal.Signals
) -> None:
    one, two = switches
    await start(world.one.driver, guest(1))
    one.signal(daemon, number)
    await move(world, guest(1))
    assert await world.one.driver.domains() == ()
    assert two.plugged() == {PORT.port}
