"""The contract of the port ``GuestFirewalls``: the life of a NIC's filter."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import libvirt
import pytest
from lxml import etree
from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition, Hypervisor
from agent.libvirt.settings import BRIDGE_SYSCTLS
from agent.libvirt.xml.nwfilter import NIC_PREFIX, SHARED_VIRTUAL_IPS
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.node import SimulatedNodeState
from shared.errors import HypervisorError
from shared.model import NicSpec
from shared.parts.firewall import NicFirewall, parse_rule
from shared.runtime.clock import SystemClock
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.lab.commands import run
from tests.worlds.contract.hypervisor import NAME, definition, remove_all


def allowing(*ports: int) -> DomainDefinition:
    """Return a domain whose first NIC has a firewall with these ports, if any are given."""
    plain = definition(nics=(NicSpec(network="lan"), NicSpec(network="lan")))
    guarded = tuple(replace(port, guarded=True) for port in plain.ports)
    rules = tuple(parse_rule(f"tcp:{port}") for port in ports)
    firewall = NicFirewall(mac=guarded[0].mac, inbound=rules, outbound=())
    return replace(plain, ports=guarded, firewalls=(firewall,) if ports else ())


class SimulatedNode:
    def __init__(self) -> None:
        self._state = SimulatedNodeState(simulated_facts())
        self.driver: Hypervisor = SimulatedDriver(self._state, SystemClock())

    def filter_bridges(self, *, on: bool) -> None:
        self._state.filters_bridges = on

    def open_ports(self) -> set[int] | None:
        """Return the TCP ports that the running guest's firewall allows; None without one."""
        rules = [rule for found in self._state.firewalls_of(NAME) for rule in found.inbound]
        return {rule.ports[0] for rule in rules if rule.ports} or None


class LibvirtNode:
    def __init__(self, process: LibvirtProcess, driver: Hypervisor, sysctls: Path) -> None:
        self.process, self.driver, self._sysctls = process, driver, sysctls

    def filter_bridges(self, *, on: bool) -> None:
        for name in BRIDGE_SYSCTLS:
            (self._sysctls / name).write_text("0\n" if not on and "vlan" in name else "1\n")

    def open_ports(self) -> set[int] | None:
        rules = run(*self.process.inside, "iptables", "-S").splitlines()
        allowed = [rule.split() for rule in rules if rule.startswith("-A FO-") and "tcp" in rule]
        return {int(words[words.index("--dport") + 1]) for words in allowed} or None

    def own_filters(self, *flags: str) -> list[bool]:
        root = etree.fromstring(self.process.virsh("dumpxml", NAME, *flags))
        return [str(ref.get("filter")).startswith(NIC_PREFIX) for ref in root.iter("filterref")]


Node = SimulatedNode | LibvirtNode


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@contextlib.asynccontextmanager
async def libvirt_node(process: LibvirtProcess, sysctls: Path) -> AsyncIterator[LibvirtNode]:
    settings = replace(libvirt_settings(process), bridge_sysctl_dir=sysctls)
    async with libvirt_driver(settings) as driver:
        node = LibvirtNode(process, driver, sysctls)
        node.filter_bridges(on=True)
        yield node
        await remove_all(driver)
        await driver.firewalls.remove_unused(())


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def node(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Node]:
    if request.param == "simulated":
        yield SimulatedNode()
        return
    async with libvirt_node(request.getfixturevalue("libvirtd"), tmp_path) as made:
        yield made


async def test_running_guest_gets_its_first_group_and_loses_its_last(node: Node) -> None:
    firewalls = node.driver.firewalls
    await node.driver.define(allowing())
    await node.driver.start(NAME, 1)
    with pytest.raises(HypervisorError, match="when the migration has ended"):
        await firewalls.apply(allowing(80), migrating=True)
    assert node.open_ports() is None
    await firewalls.apply(allowing(80), migrating=False)
    assert node.open_ports() == {80}
    await firewalls.apply(allowing(), migrating=True)
    assert node.open_ports() is None
    await node.driver.stop(NAME, 1)
    await firewalls.apply(allowing(), migrating=False)
    assert not firewalls.has_filters(NAME)


async def test_no_guest_starts_or_arrives_where_its_groups_would_not_work(node: Node) -> None:
    node.filter_bridges(on=False)
    for prepare in (node.driver.define, node.driver.layout):
        with pytest.raises(HypervisorError, match="agent_bridge_firewall"):
            await prepare(allowing(80))
    await node.driver.define(allowing())
    node.filter_bridges(on=True)
    with pytest.raises(HypervisorError, match="adopted"):
        await node.driver.define(replace(allowing(80), adopted=True))


async def test_filter_is_removed_after_its_vm_and_its_domain(node: Node) -> None:
    firewalls = node.driver.firewalls
    await node.driver.define(allowing(80))
    await firewalls.remove_unused(())
    assert firewalls.has_filters(NAME), "a domain refers to it"
    await node.driver.undefine(NAME, 1)
    await firewalls.remove_unused((NAME,))
    assert firewalls.has_filters(NAME), "its VM is here"
    await firewalls.remove_unused(())
    assert not firewalls.has_filters(NAME)


@pytest.mark.long
@pytest.mark.libvirt
async def test_filters_outlast_libvirtd_other_tools_and_a_release(
    libvirtd: LibvirtProcess, tmp_path: Path
) -> None:
    async with libvirt_node(libvirtd, tmp_path) as node:
        await node.driver.define(allowing())
        await node.driver.start(NAME, 1)
        await node.driver.firewalls.apply(allowing(80), migrating=False)
        assert node.own_filters() == node.own_filters("--inactive") == [True, False]

        libvirtd.kill()
        run(*libvirtd.inside, "nft", "flush", "ruleset")
        libvirtd.start()
        async with libvirt_driver(libvirt_settings(libvirtd)) as restarted:
            assert restarted.firewalls.has_filters(NAME)
        await node.driver.wait_connected()
        assert node.open_ports() == {80}

        with contextlib.closing(libvirt.open(libvirtd.uri)) as connection:
            (name,) = (name for name in connection.listNWFilters() if name.startswith(NIC_PREFIX))
            xml = connection.nwfilterLookupByName(name).XMLDesc(0)
            connection.nwfilterDefineXML(xml.replace("'80'", "'22'"))
        assert node.open_ports() == {22}
        await node.driver.firewalls.apply(allowing(80), migrating=False)
        assert node.open_ports() == {80}

        await node.driver.release(allowing(443), autostart=False)
        libvirtd.virsh("destroy", NAME)
        await node.driver.firewalls.remove_unused(())
        libvirtd.virsh("start", NAME)
        assert node.open_ports() == {443}
        libvirtd.virsh("destroy", NAME)
        libvirtd.virsh("undefine", NAME)


@pytest.mark.long
@pytest.mark.libvirt
async def test_running_nic_gets_virtual_ips_under_its_reference_and_leaves_no_rule(
    debian_root: Path | None, tmp_path: Path
) -> None:
    first, second = "192.0.2.150", "192.0.2.151"

    def having(*addresses: str):
        plain = definition(nics=(NicSpec(network="lan"),))
        port = replace(plain.ports[0], guarded=True, address="192.0.2.10/24")
        return replace(plain, ports=(replace(port, virtual_ips=addresses),))

    def passed() -> set[str]:
        rules = run(*process.inside, "ebtables", "-t", "nat", "-L")
        return {ip for ip in (first, second) if f"--arp-ip-src {ip} -j ACCEPT" in rules}

    with libvirt_process(debian_root) as process:
        async with libvirt_node(process, tmp_path) as node:
            node.filter_bridges(on=False)  # Only security groups need that.
            driver = node.driver
            await driver.define(having())
            await driver.start(NAME, 1)
            for wanted in ((first, second), (), (first,)):
                await driver.firewalls.apply(having(*wanted), migrating=False)
                assert passed() == {*wanted}
                assert driver.firewalls.has_filters(NAME) is bool(wanted)
            assert (node.own_filters(), node.own_filters("--inactive")) == ([False], [True])

            await driver.stop(NAME, 1)
            await driver.define(replace(having(second), generation=2))
            await driver.start(NAME, 2)
            assert (passed(), node.own_filters()) == ({second}, [True])
            assert "<rule" not in process.virsh("nwfilter-dumpxml", SHARED_VIRTUAL_IPS)
            await driver.firewalls.apply(having(), migrating=False)
            assert passed() == set()


@pytest.mark.long
@pytest.mark.libvirt
async def test_running_nics_begin_to_drop_tags_with_and_without_a_filter_of_their_own(
    libvirtd: LibvirtProcess, tmp_path: Path
) -> None:
    def unguarded(*ports: int, drops_tags: bool) -> DomainDefinition:
        wanted = allowing(*ports)
        changed = (replace(port, guarded=False, drops_tags=drops_tags) for port in wanted.ports)
        return replace(wanted, ports=tuple(changed))

    def dropping() -> int:
        rules = run(*libvirtd.inside, "ebtables", "-t", "nat", "-L").split("Bridge chain: ")
        return sum(chain.startswith("libvirt-I-") and "802_1Q -j DROP" in chain for chain in rules)

    async with libvirt_node(libvirtd, tmp_path) as node:
        await node.driver.define(unguarded(80, drops_tags=False))
        await node.driver.start(NAME, 1)
        await node.driver.firewalls.apply(unguarded(drops_tags=False), migrating=False)
        assert dropping() == 0

        for _ in range(2):
            await node.driver.firewalls.apply(unguarded(drops_tags=True), migrating=False)
            assert dropping() == 2
        assert (node.own_filters(), node.own_filters("--inactive")) == ([True, False], [False] * 2)
