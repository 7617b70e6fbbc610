"""Tests with real libvirt that a NIC which is added or removed moves no other device."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from lxml import etree
from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition
from shared.model import DiskSpec, NicSpec
from shared.parts.attachments import Port
from shared.parts.hardware import DiskBus, HardwareSpec, NicModel
from shared.parts.nic_places import with_added_nic, without_nic
from shared.parts.spec_parts import Watchdog
from tests.contract.libvirt_process import LibvirtProcess, libvirt_pair
from tests.contract.migration.migration_worlds import LibvirtMigrationWorld
from tests.worlds.contract.hypervisor import NAME, console, definition, run_guest, until_counts
from tests.worlds.contract.hypervisor_migration import set_out
from tests.worlds.contract.libvirt_migration import process_of, world

__all__ = ["world"]

pytestmark = pytest.mark.libvirt

LAN = NicSpec(network="lan")
VMWARE = HardwareSpec(disk_bus=DiskBus.PVSCSI, nic_model=NicModel.VMXNET3)


@pytest.fixture(scope="module")
def pair(debian_root: Path | None) -> Iterator[tuple[LibvirtProcess, LibvirtProcess]]:
    with libvirt_pair(debian_root) as processes:
        yield processes


def with_nic(wanted: DomainDefinition, mac: str) -> DomainDefinition:
    return replace(
        wanted,
        spec=replace(wanted.spec, nics=(*wanted.spec.nics, LAN)),
        ports=(*wanted.ports, Port(network="lan", mac=mac)),
        nic_places=with_added_nic(wanted.nic_places, None),
    )


def without(wanted: DomainDefinition, index: int) -> DomainDefinition:
    nics, ports = list(wanted.spec.nics), list(wanted.ports)
    places = without_nic(wanted.nic_places, [nic.slot for nic in nics], index)
    del nics[index], ports[index]
    spec = replace(wanted.spec, nics=tuple(nics))
    return replace(wanted, spec=spec, ports=tuple(ports), nic_places=places)


def addresses(process: LibvirtProcess) -> dict[str, dict[str, str]]:
    """Return the PCI address of each device: a NIC by its MAC, any other by what it is."""
    found = {}
    root = etree.fromstring(process.virsh("dumpxml", NAME))
    for address in root.iterfind("./devices/*/address[@type='pci']"):
        device = address.getparent()
        assert device is not None
        mac, what = (
            device.find("mac"),
            f"{device.tag!s} {device.items()} {device.findtext('serial')}",
        )
        found[what if mac is None else str(mac.get("address"))] = {
            str(key): str(value) for key, value in address.items()
        }
    return found


@pytest.mark.parametrize(
    ("hardware", "watchdog"),
    [
        (HardwareSpec(), None),
        pytest.param(HardwareSpec(), Watchdog.RESET, marks=pytest.mark.long),
        pytest.param(VMWARE, Watchdog.RESET, marks=pytest.mark.long),
        pytest.param(HardwareSpec(nic_model=NicModel.E1000E), None, marks=pytest.mark.long),
    ],
)
async def test_devices_keep_their_addresses_while_nics_come_and_go(
    world: LibvirtMigrationWorld, hardware: HardwareSpec, watchdog: Watchdog | None
) -> None:
    wanted = definition(
        disks=(DiskSpec(name="root", size_gib=1),), nics=(LAN,) * 3, watchdog=watchdog
    )
    wanted = replace(wanted, spec=replace(wanted.spec, hardware=hardware))
    await world.one.driver.define(wanted)
    before = addresses(process_of(world))
    for step in ("52:54:00:00:00:0a", "52:54:00:00:00:0b", 1, 2, 0, "52:54:00:00:00:0c", 0, 0, 0):
        gone = wanted.ports[step].mac if isinstance(step, int) else None
        wanted = without(wanted, step) if isinstance(step, int) else with_nic(wanted, step)
        await world.one.driver.define(wanted)
        after = addresses(process_of(world))
        assert {key: at for key, at in after.items() if key != step} == {
            key: at for key, at in before.items() if key != gone
        }, step
        assert {port.mac for port in wanted.ports} <= after.keys()
        before = after


@pytest.mark.long
async def test_guest_finds_an_added_nic_and_migrates_with_it(
    world: LibvirtMigrationWorld, pair: tuple[LibvirtProcess, LibvirtProcess]
) -> None:
    mac = "52:54:00:00:00:0a"
    wanted = without(with_nic(definition(nics=(LAN,), cmdline="nova.address=192.0.2.9/24"), mac), 0)
    await run_guest(world.one.driver, wanted)
    await until_counts(world.one.driver)
    assert mac in await console(world.one.driver)
    before = addresses(pair[0])

    await (await set_out(world, wanted))

    await until_counts(world.two.driver)
    assert addresses(pair[1]) == before
