"""The contract of ``check_taps``: a guest's tap returns to its bridge, or the reason is told."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import libvirt
import pytest
from lxml import etree
from msgspec.structs import replace

from agent.hypervisor.network_names import DETOUR_BRIDGE, nat_bridge
from agent.hypervisor.port import DomainDefinition, Hypervisor
from agent.libvirt.node import tap_repair
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.node import SimulatedNodeState
from shared.errors import GenerationMismatch
from shared.model import NicSpec
from shared.parts.attachments import BridgeFacts
from shared.runtime.clock import SystemClock
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import BRIDGE, LibvirtProcess, libvirt_process
from tests.lab.commands import run
from tests.worlds.contract.hypervisor import NAME, definition, remove_all
from tests.worlds.contract.node_networks import plugged_in

LIMIT_S = 60.0
OTHER_NETWORK = "<network><name>other</name><bridge name='virbr9'/></network>"


def bridged(nics: int = 1) -> DomainDefinition:
    plain = definition(nics=(NicSpec(network="lan"),) * nics)
    ports = tuple(replace(port, bridge=BRIDGE, guarded=True) for port in plain.ports)
    return replace(plain, ports=ports)


class Node:
    def __init__(self, process: LibvirtProcess, driver: Hypervisor) -> None:
        self.process, self.driver = process, driver

    async def start(self, defined: DomainDefinition) -> None:
        self.ports = defined.ports
        await self.driver.define(defined)
        await self.driver.start(NAME, 1)
        # Its firmware is all that it needs to run.
        await self.driver.pause(NAME, 1)
        assert await self.check() == ""

    async def check(self, generation: int | None = 1) -> str | None:
        return await self.driver.check_taps(NAME, generation, self.ports)

    def interfaces(self) -> list[etree._Element]:
        return etree.fromstring(self.process.virsh("dumpxml", NAME)).findall("./devices/interface")

    def taps(self) -> list[str]:
        return [
            str(target.get("dev")) for nic in self.interfaces() for target in nic.iter("target")
        ]

    def members(self, bridge: str = BRIDGE) -> list[str]:
        return sorted(path.name for path in (self.process.network_dir / bridge / "brif").iterdir())

    def settings(self) -> tuple[str, ...]:
        """Return what a repair must leave as it was."""
        virsh, rules = self.process.virsh, ("ebtables", "-t", "nat", "-L")
        xmls = (virsh("dumpxml", NAME), virsh("dumpxml", NAME, "--inactive"))
        return (*xmls, virsh("net-list", "--all"), run(*self.process.inside, *rules))

    def recreate_bridge(self) -> None:
        self.process.ip("link", "delete", BRIDGE)
        self.process.ip("link", "add", BRIDGE, "up", "type", "bridge")

    @contextlib.asynccontextmanager
    async def announced(self) -> AsyncIterator[None]:
        """Wait after the block until the driver has announced the domain."""
        changed = asyncio.Event()
        self.driver.listen(lambda name: changed.set() if name == NAME else None)
        yield
        await asyncio.wait_for(changed.wait(), LIMIT_S)


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture
async def node(libvirtd: LibvirtProcess, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr("agent.libvirt.node.taps.POLL_PERIOD_S", 0.05)
    async with libvirt_driver(libvirt_settings(libvirtd)) as driver:
        yield Node(libvirtd, driver)
        await remove_all(driver)


async def test_simulated_guest_on_a_bridge_that_is_down_is_reported() -> None:
    state = SimulatedNodeState(replace(simulated_facts(), bridges=(BridgeFacts(name=BRIDGE),)))
    driver, defined = SimulatedDriver(state, SystemClock()), bridged()
    await driver.define(defined)
    state.bridges_down.add(BRIDGE)
    assert await driver.check_taps(NAME, 1, defined.ports) == ""
    await driver.start(NAME, 1)
    fault = await driver.check_taps(NAME, 1, defined.ports)
    assert fault == f"NIC {defined.ports[0].mac}: bridge {BRIDGE} is down"


@pytest.mark.libvirt
async def test_taps_return_with_their_filters_once_their_bridge_is_back(node: Node) -> None:
    await node.start(bridged(nics=2))
    before, taps = node.settings(), node.taps()
    assert all(f"-i {tap} -j" in before[-1] for tap in taps)
    first = f"NIC {node.ports[0].mac}: "

    async with node.announced():
        node.process.ip("link", "delete", BRIDGE)
    assert f"{first}bridge {BRIDGE} does not exist; NIC" in str(await node.check())
    async with node.announced():
        node.process.ip("link", "add", BRIDGE, "type", "bridge")
    assert f"{first}bridge {BRIDGE} is down" in str(await node.check())
    async with node.announced():
        node.process.ip("link", "set", BRIDGE, "up")
    assert "not attached" in str(await node.check(None)), "a watched guest is left alone"
    with pytest.raises(GenerationMismatch):
        await node.check(2)
    assert node.members() == []

    assert await node.check() == ""
    assert (node.members(), node.settings()) == (sorted(taps), before)


@pytest.mark.libvirt
async def test_tap_that_somebody_has_moved_or_disabled_is_only_reported(node: Node) -> None:
    await node.start(bridged())
    (tap,), ip = node.taps(), node.process.ip
    ip("link", "add", "br-other", "up", "type", "bridge")
    ip("link", "set", tap, "master", "br-other")
    assert f"{tap} is in br-other instead of bridge {BRIDGE}" in str(await node.check())
    ip("link", "set", tap, "master", BRIDGE, "down")
    assert f"{tap} is down" in str(await node.check())
    ip("link", "delete", tap)
    assert f"{tap} is missing" in str(await node.check())
    await node.driver.stop(NAME, 1)
    assert await node.check() == ""


@pytest.mark.libvirt
@pytest.mark.parametrize("step", ["first update", "second update", "bridge lost"])
async def test_next_agent_finishes_an_interrupted_repair(
    node: Node, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    await node.start(bridged())
    before, taps, update = node.settings(), node.taps(), tap_repair._update
    node.recreate_bridge()

    def interrupted(
        domain: libvirt.virDomain, nic: etree._Element, source: dict[str, str], link: str
    ) -> None:
        is_first = source["bridge"] == DETOUR_BRIDGE
        if step == "bridge lost" and is_first:
            node.process.ip("link", "delete", BRIDGE)
        update(domain, nic, source, link)
        if step == ("first update" if is_first else "second update"):
            raise libvirt.libvirtError("killed")

    with monkeypatch.context() as patch:
        patch.setattr(tap_repair, "_update", interrupted)
        if step == "first update":
            patch.setattr(libvirt.virNetwork, "destroy", lambda _: 0)
        assert "the repair failed" in str(await node.check())
    assert node.settings() != before
    if step == "bridge lost":
        node.process.ip("link", "add", BRIDGE, "up", "type", "bridge")

    async with libvirt_driver(libvirt_settings(node.process)) as driver:
        assert await driver.check_taps(NAME, 1, node.ports) == ""
    assert (node.members(), node.settings()) == (taps, before)


@pytest.mark.libvirt
async def test_stopped_nat_network_is_started_again(node: Node) -> None:
    await node.start(plugged_in())
    node.process.virsh("net-destroy", "novacron-inner")
    assert await node.check() == ""
    assert node.members(nat_bridge("inner")) == node.taps()


@pytest.mark.libvirt
async def test_nic_in_a_libvirt_network_stays_in_it_with_its_link_down(node: Node) -> None:
    await node.start(bridged())
    with contextlib.closing(libvirt.open(node.process.uri)) as connection:
        network = connection.networkCreateXML(OTHER_NETWORK)
        domain = connection.lookupByName(NAME)
        tap_repair._update(domain, node.interfaces()[0], {"network": "other"}, "down")
        assert await node.check() == ""
        network.destroy()
        network = connection.networkCreateXML(OTHER_NETWORK)
        assert await node.check() == ""
        (nic,) = node.interfaces()
        assert node.members("virbr9") == node.taps()
        assert nic.xpath("@type | source/@network | link/@state") == ["network", "other", "down"]
        assert len(network.listAllPorts()) == 1
        network.destroy()
