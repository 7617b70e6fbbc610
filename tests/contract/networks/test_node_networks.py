"""The contract of networks behind a node: made for guests, gone with the last one; and clashes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import pytest

from agent.hypervisor.port import Hypervisor
from shared.errors import HypervisorError
from shared.parts.attachments import UsedSubnet
from tests.contract.hypervisor_worlds import (
    LibvirtWorld,
    SimulatedWorld,
    World,
    libvirt_driver,
    libvirt_settings,
)
from tests.contract.libvirt_process import BRIDGE, LibvirtProcess, libvirt_process
from tests.worlds.contract.hypervisor import NAME, remove_all
from tests.worlds.contract.node_networks import SUBNET, plugged_in

NETWORK = """
<network><name>{name}</name><bridge name='{bridge}'/>
  <ip address='{address}' netmask='255.255.255.0'/></network>
"""


@pytest.fixture(scope="module")
def libvirtd() -> Iterator[LibvirtProcess]:
    with libvirt_process() as process:
        yield process


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[World]:
    if request.param == "simulated":
        yield SimulatedWorld()
        return
    process: LibvirtProcess = request.getfixturevalue("libvirtd")
    async with libvirt_driver(libvirt_settings(process)) as driver:
        yield LibvirtWorld(process, driver)
        await remove_all(driver)


async def test_a_network_goes_with_the_last_that_needs_it(world: World) -> None:
    await world.driver.define(plugged_in())
    assert world.networks() == {"inner"}
    await world.driver.remove_networks(())
    assert world.networks() == {"inner"}, "a domain has it"
    await world.driver.undefine(NAME, 1)
    await world.driver.remove_networks(("inner",))
    assert world.networks() == {"inner"}, "a VM here wants it"
    await world.driver.remove_networks(("other",))
    assert world.networks() == set()


async def made(driver: Hypervisor, *wanted: tuple[str, str]) -> list[str]:
    """Return why networks cannot be had, one after the other; empty where they can."""
    found = []
    for network, subnet in wanted:
        try:
            await driver.define(plugged_in(network, subnet))
            found.append("")
        except HypervisorError as error:
            found.append(str(error))
    return found


@pytest.mark.libvirt
async def test_network_that_overlaps_a_used_subnet_of_its_node_is_refused(
    libvirtd: LibvirtProcess,
) -> None:
    libvirtd.ip("address", "add", "172.20.0.1/16", "dev", BRIDGE)
    for name, address in (("default", "192.168.122.1"), ("asleep", "192.168.123.1")):
        path = libvirtd.root / f"{name}.xml"
        path.write_text(NETWORK.format(name=name, bridge=f"virbr-{name}", address=address))
        libvirtd.virsh("net-define", str(path))
    libvirtd.virsh("net-start", "default")
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        expected = (
            UsedSubnet(subnet="172.20.0.0/16", user=BRIDGE),
            UsedSubnet(subnet="192.168.122.0/24", user="libvirt's network 'default'"),
            UsedSubnet(subnet="192.168.123.0/24", user="libvirt's network 'asleep'", active=False),
        )
        assert (await driver.facts()).subnets == expected
        subnets = ("192.168.122.0/24", "172.20.7.0/24", "192.168.123.0/24", SUBNET)
        why = await made(driver, *((f"n{n}", subnet) for n, subnet in enumerate(subnets)))
        assert "libvirt's network 'default'" in why[0]
        assert BRIDGE in why[1]
        assert why[2:] == ["", ""]
        await remove_all(driver)


@pytest.mark.libvirt
async def test_a_network_that_was_there_comes_back_within_a_larger_one(
    libvirtd: LibvirtProcess,
) -> None:
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        assert await made(driver, ("old", "172.21.7.0/24")) == [""]
        # As after a boot of the node: libvirt starts none of them by itself.
        libvirtd.virsh("net-destroy", "novacron-old")
        libvirtd.ip("address", "add", "172.21.0.1/16", "dev", BRIDGE)
        new = ("new", "172.21.8.0/24")
        first, again, old = await made(driver, new, new, ("old", "172.21.7.0/24"))
        assert BRIDGE in first
        assert (again, old) == (first, "")
        await remove_all(driver)
