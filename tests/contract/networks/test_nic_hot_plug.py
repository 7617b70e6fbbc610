"""Tests hot-plugged NICs and links with real libvirt: their packets, filters and PCI addresses."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.hypervisor.hot_plug import NoFreeSlot
from agent.hypervisor.network_names import nat_bridge
from agent.hypervisor.port import DomainDefinition
from agent.libvirt.node import tap_repair
from agent.libvirt.node.networks import VLANS_SINCE
from agent.libvirt.settings import BRIDGE_SYSCTLS
from agent.libvirt.xml.nwfilter import interface_of, nic_filter_name
from shared.derived.live_changes import port_for_stopped
from shared.errors import HypervisorError, SwitchUnavailable
from shared.model import DiskSpec, NicSpec
from shared.parts.firewall import NicFirewall, parse_rule
from shared.parts.hardware import HardwareSpec, NicModel
from shared.parts.live.changes import LiveNic
from shared.parts.nic_places import with_port_of_last
from shared.parts.spec_parts import GuestSpec, Watchdog
from tests.contract.hypervisor_worlds import libvirt_driver, libvirt_settings
from tests.contract.libvirt_process import BRIDGE, LibvirtProcess
from tests.contract.migration.migration_worlds import LibvirtMigrationWorld
from tests.contract.networks.open_vswitch import DATABASE, OpenVswitchProcesses
from tests.lab.commands import attempt, run
from tests.lab.guests.generic_guest import ensure_generic_guest
from tests.worlds.contract.hot_plug import (
    LAN,
    MAC,
    OTHER_MAC,
    drift_of,
    growing,
    in_guest,
    live_xml,
    plug,
    two_nodes,
    unplug,
    with_nic,
    with_spec,
    without,
)
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest
from tests.worlds.contract.hypervisor_migration import set_out
from tests.worlds.contract.libvirt_migration import pair
from tests.worlds.contract.node_networks import plugged_in
from tests.worlds.contract.overlay_nics import ovn_port, start

__all__ = ["pair"]

pytestmark = pytest.mark.libvirt

Pair = tuple[LibvirtProcess, LibvirtProcess]
MODELS = [model for model in NicModel if model is not NicModel.UNKNOWN]
ROOT = DiskSpec(name="root", size_gib=1)
# Waits for the time that a card takes to negotiate its link, and sends on every NIC.
SEND = """
cd /sys/class/net; for nic in eth*; do ip link set $nic up; done; sleep 3
for nic in eth*; do arping -D -c 1 -w 1 -I $nic 192.0.2.99 & done; wait
"""
RELOAD = "rmmod {0}; insmod /lib/modules/{0}.ko"


@pytest.fixture
async def world(pair: Pair) -> AsyncIterator[LibvirtMigrationWorld]:
    async with two_nodes(pair) as made:
        yield made


def tap_of(process: LibvirtProcess, mac: str) -> Path:
    interface = interface_of(live_xml(process), mac)
    assert interface is not None
    return process.network_dir / str(interface.findall("target")[0].get("dev"))


def sent(process: LibvirtProcess, mac: str) -> int:
    return int((tap_of(process, mac) / "statistics/rx_packets").read_text())


@pytest.mark.long
@pytest.mark.parametrize("model", MODELS)
async def test_link_stays_down_whatever_happens_to_the_guest(pair: Pair, model: NicModel) -> None:
    async with two_nodes(pair, ensure_generic_guest) as world:
        driver, down = world.one.driver, replace(LAN, link="down")
        wanted = growing(hardware=HardwareSpec(nic_model=model), nics=(down,))
        await run_guest(driver, wanted)
        await in_guest(pair[0], "true")
        wanted = await plug(driver, with_nic(wanted, MAC))
        macs = [port.mac for port in wanted.ports]

        async def senders(process: LibvirtProcess, before: list[int]) -> list[bool]:
            await in_guest(process, SEND)
            return [sent(process, mac) > count for mac, count in zip(macs, before, strict=True)]

        await in_guest(pair[0], "until [ -e /sys/class/net/eth1 ]; do usleep 100000; done")
        assert await senders(pair[0], [0, 0]) == [False, True]
        await driver.hot_plug.set_link(NAME, 1, MAC, "down")
        counts = [sent(pair[0], mac) for mac in macs]
        await driver.pause(NAME, 1)
        await driver.resume(NAME, 1)
        assert await senders(pair[0], counts) == [False, False], "resumed"
        await in_guest(pair[0], RELOAD.format(model.value.replace("-", "_")))
        assert await senders(pair[0], counts) == [False, False], "driver reloaded"
        await driver.reset(NAME, 1)
        assert await senders(pair[0], counts) == [False, False], "rebooted"
        await (await set_out(world, wanted))
        assert await senders(pair[1], [0, 0]) == [False, False], "migrated"

        for mac in macs:
            await world.two.driver.hot_plug.set_link(NAME, 2, mac, "up")
        assert await senders(pair[1], [0, 0]) == [True, True]
        for mac in macs:
            await unplug(world.two.driver, mac, 2)
        assert await in_guest(pair[1], "ls /sys/class/net") == "lo"


async def test_filter_is_bound_with_its_nic_and_raises_no_alarm_before(
    pair: Pair, tmp_path: Path
) -> None:
    settings = replace(libvirt_settings(pair[0]), bridge_sysctl_dir=tmp_path)
    async with libvirt_driver(settings) as driver:
        await start(driver, definition())
        firewall = NicFirewall(mac=MAC, inbound=(parse_rule("tcp:80"),), outbound=())
        wanted = replace(with_nic(definition(), MAC, guarded=True), firewalls=(firewall,))
        with pytest.raises(HypervisorError, match="agent_bridge_firewall"):
            await driver.hot_plug.add_nic(wanted, MAC)
        for name in BRIDGE_SYSCTLS:
            (tmp_path / name).write_text("1")
        await driver.firewalls.apply(wanted, migrating=False)
        assert await driver.check_taps(NAME, 1, wanted.ports) == ""
        await driver.firewalls.remove_unused(())

        await plug(driver, wanted)

        assert "--dport 80 " in run(*pair[0].inside, "iptables", "-S")
        defined = live_xml(pair[0], "--inactive").xpath("//filterref/@filter")
        assert defined == [nic_filter_name(NAME, MAC)]
        assert tap_of(pair[0], MAC).name in run(*pair[0].inside, "ebtables", "-t", "nat", "-L")
        await remove_all(driver)


@pytest.mark.long
async def test_plugged_unguarded_nic_gets_the_filter_of_tags(pair: Pair) -> None:
    async with libvirt_driver(libvirt_settings(pair[0])) as driver:
        await start(driver, definition())

        await plug(driver, with_nic(definition(), MAC, drops_tags=True))

        assert "-p 802_1Q -j DROP" in run(*pair[0].inside, "ebtables", "-t", "nat", "-L")
        await remove_all(driver)


@pytest.mark.long
async def test_nic_is_plugged_into_nat_vlan_and_overlay_networks(pair: Pair) -> None:
    process, switch = pair[1], OpenVswitchProcesses(pair[1])
    async with libvirt_driver(switch.settings()) as driver:
        await start(driver, definition())
        nat = plugged_in().ports[0]
        wanted = with_nic(definition(), nat.mac)
        wanted = await plug(driver, replace(wanted, ports=(nat,)))
        assert (tap_of(process, nat.mac) / "master").readlink().name == nat_bridge(nat.network)
        assert nat.mac in process.virsh("net-dumpxml", f"novacron-{nat.network}")

        overlay = with_nic(wanted, MAC, ovn=ovn_port(1))
        switch.kill(DATABASE)
        with pytest.raises(SwitchUnavailable):
            await driver.hot_plug.add_nic(overlay, MAC)
        assert interface_of(live_xml(process, "--inactive"), MAC) is None
        switch.mend()
        wanted = await plug(driver, overlay)
        assert switch.plugged() == {ovn_port(1).port}

        major = int((await driver.facts()).libvirt_version.partition(".")[0])
        if major * 1_000_000 >= VLANS_SINCE and has_vlan_bridge(process):
            wanted = await plug(driver, with_nic(wanted, OTHER_MAC, bridge="br-vlans", vlan=7))
            tap = tap_of(process, OTHER_MAC).name
            assert " 7 PVID" in run(*process.inside, "bridge", "vlan", "show", "dev", tap)
        assert await drift_of(driver, wanted) == []
        assert await driver.check_taps(NAME, 1, wanted.ports) == ""
        await remove_all(driver)


def has_vlan_bridge(process: LibvirtProcess) -> bool:
    """Create a bridge that filters VLANs, if the kernel can."""
    words = ("ip", "link", "add", "br-vlans", "up", "type", "bridge", "vlan_filtering", "1")
    return attempt(*process.inside, *words).returncode == 0


@pytest.mark.long
async def test_link_that_is_set_down_during_a_tap_repair_stays_down(
    world: LibvirtMigrationWorld, pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver, wanted, update = world.one.driver, definition(nics=(LAN,)), tap_repair._update
    await start(driver, wanted)
    mac = wanted.ports[0].mac
    pair[0].ip("link", "set", tap_of(pair[0], mac).name, "nomaster")

    def fail_on_the_way_back(domain, interface, source, link) -> None:
        if source["bridge"] == BRIDGE:
            raise HypervisorError("interrupted")
        update(domain, interface, source, link)

    with monkeypatch.context() as patch:
        patch.setattr(tap_repair, "_update", fail_on_the_way_back)
        assert "interrupted" in str(await driver.check_taps(NAME, 1, wanted.ports))
    await driver.hot_plug.set_link(NAME, 1, mac, "down")
    assert await driver.check_taps(NAME, 1, wanted.ports) == ""
    assert [nic.link for nic in (await driver.hot_plug.read(NAME, 1)).nics] == ["down"]


def paths(process: LibvirtProcess) -> dict[str, str]:
    """Return the way to each PCI device as its guest sees it: slots and functions from the root."""
    root = live_xml(process)

    def path(device) -> str:
        address = device.find("address")
        bus = int(address.get("bus"), 0)
        above = root.find(f"./devices/controller[@type='pci'][@index='{bus}']")
        return f"{path(above) if bus else ''}/{address.get('slot')}.{address.get('function')}"

    return {
        "".join(device.xpath("mac/@address | serial/text() | @model")) or str(device.tag): path(
            device
        )
        for device in root.xpath("./devices/*[address/@type='pci'][not(@type='pci')]")
    }


def shaped(model: NicModel, slots: tuple[int | None, ...], watchdog: bool) -> DomainDefinition:
    wanted = definition(disks=(ROOT,), nics=tuple(NicSpec(network="lan", slot=s) for s in slots))
    guest = GuestSpec(watchdog=Watchdog.RESET if watchdog else None)
    return with_spec(wanted, hardware=HardwareSpec(nic_model=model), guest=guest, hot_plug_ports=2)


@pytest.mark.parametrize(
    "wanted",
    [
        shaped(NicModel.VIRTIO_NET, (None, None), watchdog=True),
        *(
            pytest.param(shaped(*shape), marks=pytest.mark.long)
            for shape in (
                (NicModel.VIRTIO_NET, (None, None), False),
                (NicModel.E1000, (None, None), True),
                (NicModel.E1000E, (None, None, 18), True),
                (NicModel.VMXNET3, (None, None, 192, 224), True),
                (NicModel.VIRTIO_NET, (None, None, 192), False),
            )
        ),
    ],
)
async def test_plugged_nics_keep_their_places_and_move_no_device(
    world: LibvirtMigrationWorld, pair: Pair, wanted: DomainDefinition
) -> None:
    driver, wanted = world.one.driver, without(wanted, 0)
    await driver.ensure_volume("default", wanted.volumes()[0].name, 1)
    for run_number in range(2):
        await start(driver, wanted)
        for number in range(wanted.spec.hot_plug_ports):
            wanted = await plug(driver, with_nic(wanted, f"52:54:00:00:0{run_number}:0{number}"))
        with pytest.raises(NoFreeSlot):  # The port of a removed first NIC stays free.
            await driver.hot_plug.add_nic(with_nic(wanted, MAC), MAC)
        before = paths(pair[0])
        await driver.stop(NAME, 1)
        assert paths(pair[0]) == before
        await driver.define(wanted)
        assert paths(pair[0]) == before

    port = port_for_stopped(wanted.spec, wanted.nic_places)
    wanted = with_nic(wanted, MAC)
    wanted = replace(wanted, nic_places=with_port_of_last(wanted.nic_places, port))
    await start(driver, wanted)
    assert before.items() < paths(pair[0]).items()
    assert (await driver.hot_plug.read(NAME, 1)).nic(MAC) == LiveNic(mac=MAC, port=port)

    await driver.stop(NAME, 1)
    volumes = (DiskSpec(name=f"data-{number}", size_gib=1) for number in range(8))
    await driver.define(with_spec(wanted, disks=(ROOT, *volumes)))
    named_by_bus = [
        p.mac for p, nic in zip(wanted.ports, wanted.spec.nics, strict=True) if not nic.slot
    ]
    if not any(nic.slot for nic in wanted.spec.nics):
        assert all(paths(pair[0])[mac] == before[mac] for mac in named_by_bus if mac != MAC)
