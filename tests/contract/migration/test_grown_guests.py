"""Tests guests that have grown with real libvirt: migration, snapshots, and crashes of libvirtd."""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import AsyncIterator, Awaitable

import libvirt
import pytest
from msgspec.structs import replace

from agent.hypervisor.disk_plan import WantedDisk
from agent.hypervisor.hot_plug import NoFreeSlot
from agent.hypervisor.port import DomainDefinition, Hypervisor
from agent.libvirt.domains.hung import HUNG_AFTER_MS
from agent.libvirt.live.qemu import LIVE
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.model import BootSpec, DiskSpec
from shared.parts.attachments import DiskFiles, DiskState, PoolFile
from shared.parts.live.changes import SOCKET_CORES_MAX, VCPUS_GROWN_MAX
from shared.parts.spec_parts import Firmware
from tests.contract.libvirt_process import LibvirtProcess
from tests.contract.migration.migration_worlds import LibvirtMigrationWorld
from tests.worlds.contract.guest_disks import ROOT, ROOT_1, ROOT_2
from tests.worlds.contract.hot_plug import (
    LAN,
    MAC,
    MEMORY_MIB,
    OTHER_MAC,
    drift_of,
    growing,
    in_guest,
    live_xml,
    plug,
    two_nodes,
    unplug,
    until_online,
    with_nic,
    with_spec,
    without,
)
from tests.worlds.contract.hypervisor import NAME, run_guest
from tests.worlds.contract.hypervisor_migration import set_out, until_connected
from tests.worlds.contract.libvirt_migration import pair
from tests.worlds.contract.overlay_nics import start

__all__ = ["pair"]

pytestmark = [pytest.mark.libvirt, pytest.mark.long]

Pair = tuple[LibvirtProcess, LibvirtProcess]
MEMORY, TAKEN, REVERTED = (
    PoolFile(pool="default", name=name) for name in (f"{NAME}+1.memory", ROOT_1, ROOT_2)
)
GROWN_MIB = MEMORY_MIB + 256
CARRIERS = "cd /sys/class/net; for n in eth*; do ip link set $n up; done; sleep 1; cat eth*/carrier"


@pytest.fixture
async def world(pair: Pair) -> AsyncIterator[LibvirtMigrationWorld]:
    async with two_nodes(pair) as made:
        yield made


async def grown(driver: Hypervisor, wanted: DomainDefinition) -> DomainDefinition:
    await run_guest(driver, wanted)
    await until_online(driver, 1, MEMORY_MIB)
    await driver.hot_plug.add_vcpus(NAME, 1, 2)
    await driver.hot_plug.add_memory(NAME, 1, GROWN_MIB - MEMORY_MIB, 0)
    wanted = await plug(driver, with_nic(wanted, MAC))
    await until_online(driver, 2, GROWN_MIB)
    return with_spec(wanted, vcpus=2, memory_mib=GROWN_MIB)


async def test_grown_guest_migrates_with_a_leaving_nic_and_grows_on(
    world: LibvirtMigrationWorld, pair: Pair
) -> None:
    one, two = world.one.driver, world.two.driver
    wanted = await grown(one, growing(sockets=2))
    first = wanted.ports[0].mac
    pair[1].ip("link", "add", "br-other", "up", "type", "bridge")
    # The record's order differs from that of the domain, and so do the bridges.
    nic, port = wanted.spec.nics[1], replace(wanted.ports[1], bridge="br-other")
    arriving = replace(wanted, ports=(port, wanted.ports[0]), leaving_nics=(first,))
    before = await one.hot_plug.read(NAME, 1)

    await (await set_out(world, with_spec(arriving, nics=(nic, LAN))))

    assert await two.hot_plug.read(NAME, 2) == before
    assert live_xml(pair[1]).xpath("//source[@bridge='br-other']/../mac/@address") == [MAC]
    assert live_xml(pair[1], "--inactive").xpath("//interface/mac/@address") == [MAC]
    await unplug(two, first, 2)
    await two.hot_plug.add_vcpus(NAME, 2, 4)
    await two.hot_plug.add_memory(NAME, 2, 1024 - GROWN_MIB, 1)
    await until_online(two, 4, 1024, 2)
    await two.hot_plug.set_link(NAME, 2, MAC, "down")
    wanted = with_spec(without(wanted, 0), vcpus=4, memory_mib=1024)
    assert await drift_of(two, wanted) == ["link_down"]
    await two.reset(NAME, 2)
    await until_online(two, 4, 1024, 2)

    before = await two.hot_plug.read(NAME, 2)
    await two.stop(NAME, 2)
    pair[1].virsh("start", NAME)
    assert await two.hot_plug.read(NAME, 2) == before
    assert live_xml(pair[1]).findtext("currentMemory") == str(1024 * 1024)
    pair[1].ip("link", "delete", "br-other")


async def test_saved_guest_resumes_grown_and_with_the_present_links(
    world: LibvirtMigrationWorld, pair: Pair
) -> None:
    driver, down = world.one.driver, replace(LAN, link="down")
    wanted = growing("nova.no_count", disks=(DiskSpec(name="root", size_gib=1),), nics=(down,))
    await driver.ensure_volume("default", wanted.volumes()[0].name, 1)
    wanted = await grown(driver, wanted)
    assert (await in_guest(pair[0], CARRIERS)).split() == ["0", "1"]
    await driver.memory.snapshot(NAME, 1, {"vda": TAKEN}, MEMORY, {})
    await driver.stop(NAME, 1)
    disk = WantedDisk(name="root", pool="default", size_gib=1, files=(ROOT, ROOT_2))
    await driver.disks.create_overlay(disk)
    disks = DiskState(files=(DiskFiles(disk="root", files=disk.files),))
    wanted = replace(with_spec(wanted, nics=(LAN, down)), generation=2, disks=disks)
    await driver.define(wanted)

    await driver.memory.load(NAME, 2, MEMORY, [REVERTED])

    has = await driver.hot_plug.read(NAME, 2)
    assert (has.vcpus, has.memory_mib, [nic.link for nic in has.nics]) == (
        2,
        GROWN_MIB,
        ["up", "down"],
    )
    await driver.resume(NAME, 2)
    assert (await in_guest(pair[0], CARRIERS)).split() == ["1", "0"]
    await driver.hot_plug.add_memory(NAME, 2, 128, has.dimms)
    await until_online(driver, 2, GROWN_MIB + 128, 2)
    assert await drift_of(driver, with_spec(wanted, memory_mib=GROWN_MIB + 128)) == []


async def lose(
    process: LibvirtProcess, driver: Hypervisor, change: Awaitable[None], listed: str = ""
) -> None:
    """Have libvirtd die after QEMU has got a device, and before its state file has.

    With ``listed``, only the state file has the device, with these further elements.
    """
    state = process.root / f"run/libvirt/qemu/{NAME}.xml"

    def dying(method):
        def call(domain, *arguments):
            if arguments[-1] != LIVE:
                return method(domain, *arguments)
            before = state.read_bytes()
            if listed:
                head, _, end = arguments[0].rpartition("</")
                before = before.replace(b"</devices>", f"{head}{listed}</{end}</devices>".encode())
                if "dimm" in listed:
                    total = (f"{mib * 1024}</memory>" for mib in (MEMORY_MIB, MEMORY_MIB + 128))
                    before = before.replace(*map(str.encode, total))
            else:
                method(domain, *arguments)
            process.kill()
            state.write_bytes(before)
            return domain.XMLDesc()

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in ("attachDeviceFlags", "setVcpu"):
            patch.setattr(libvirt.virDomain, name, dying(getattr(libvirt.virDomain, name)))
        with pytest.raises(HypervisorUnavailable):
            await change
        await asyncio.sleep(0.5)
    process.start()
    await until_connected(driver)


def qemu(process: LibvirtProcess, command: str, **arguments: object) -> None:
    request = json.dumps({"execute": command, "arguments": arguments})
    assert "return" in json.loads(process.virsh("qemu-monitor-command", NAME, request))


async def test_devices_that_libvirtd_has_lost_count_and_are_not_plugged_again(
    world: LibvirtMigrationWorld, pair: Pair
) -> None:
    driver, process = world.one.driver, pair[0]
    port, wanted = driver.hot_plug, with_nic(growing(), MAC)
    await run_guest(driver, growing())
    await until_online(driver, 1, MEMORY_MIB)
    await lose(process, driver, port.add_vcpus(NAME, 1, 2))
    await lose(process, driver, port.add_memory(NAME, 1, 128, 0))
    await lose(process, driver, port.add_nic(wanted, MAC))
    assert live_xml(process).xpath(f"//devices/memory | //mac[@address='{MAC}']") == []

    await port.add_vcpus(NAME, 1, 2)
    with pytest.raises(HypervisorError, match="already in use"):
        await port.add_memory(NAME, 1, 128, 0)
    wanted = await plug(driver, wanted)
    has = await port.read(NAME, 1)
    assert (has.vcpus, has.memory_mib, has.dimms, len(has.nics)) == (2, MEMORY_MIB + 128, 1, 2)
    recorded = with_spec(wanted, vcpus=2, memory_mib=has.memory_mib)
    assert await drift_of(driver, recorded) == ["nic_detached", "memory_unlisted"]
    await port.set_link(NAME, 1, MAC, "down")
    assert (await in_guest(process, CARRIERS)).split() == ["1", "0"]

    # What libvirtd leaves if it dies one step earlier.
    qemu(process, "object-add", id="memdimm1", size=2**27, **{"qom-type": "memory-backend-ram"})
    qemu(process, "netdev_add", type="hubport", hubid=0, id="hostua-nic-52540000000b")
    await port.add_memory(NAME, 1, 128, 1)
    await plug(driver, with_nic(wanted, OTHER_MAC))
    await until_online(driver, 2, MEMORY_MIB + 256)
    await unplug(driver, MAC)
    assert len((await in_guest(process, CARRIERS)).split()) == 2


async def test_devices_that_only_libvirtd_lists_do_not_count_and_are_plugged(
    world: LibvirtMigrationWorld, pair: Pair
) -> None:
    driver, process = world.one.driver, pair[0]
    port, wanted = driver.hot_plug, with_nic(growing(), MAC)
    await start(driver, growing())
    before = await port.read(NAME, 1)
    await lose(process, driver, port.add_memory(NAME, 1, 128, 0), "<alias name='dimm0'/>")
    assert len(live_xml(process).findall("./devices/memory")) == 1
    assert await port.read(NAME, 1) == before
    await port.add_memory(NAME, 1, 128, 0)
    await lose(process, driver, port.add_nic(wanted, MAC), "<target dev='vnet9'/>")
    assert len(live_xml(process).findall("./devices/interface")) == 2
    assert (await port.read(NAME, 1)).nics == before.nics
    wanted = await plug(driver, wanted)

    await driver.resume(NAME, 1)
    await until_online(driver, 1, MEMORY_MIB + 128)
    assert (await in_guest(process, CARRIERS)).split() == ["1", "1"]
    await (await set_out(world, wanted))
    assert (await world.two.driver.hot_plug.read(NAME, 2)).memory_mib == MEMORY_MIB + 128


async def test_hung_qemu_is_no_refusal_and_holds_up_no_reading(
    world: LibvirtMigrationWorld, pair: Pair
) -> None:
    driver, port = world.one.driver, world.one.driver.hot_plug
    await start(driver, growing())
    pair[0].signal_qemu(NAME, signal.SIGSTOP)
    try:
        first = asyncio.create_task(port.add_memory(NAME, 1, 128, 0))
        await asyncio.sleep(2 * HUNG_AFTER_MS / 1000)
        with pytest.raises(HypervisorUnavailable):
            await asyncio.wait_for(port.read(NAME, 1), 10)
        with pytest.raises(HypervisorUnavailable):
            await port.set_link(NAME, 1, growing().ports[0].mac, "down")
        assert driver.answers()
    finally:
        pair[0].signal_qemu(NAME, signal.SIGCONT)
    await first
    assert (await port.read(NAME, 1)).memory_mib == MEMORY_MIB + 128


async def test_size_that_qemu_refuses_is_not_left_in_the_definitions(
    world: LibvirtMigrationWorld, pair: Pair
) -> None:
    driver, wanted = world.one.driver, growing()
    await start(driver, wanted)
    qemu(pair[0], "device_add", driver="virtio-rng-pci", id="dimm0", bus="pci.8")
    with pytest.raises(HypervisorError, match="dimm0") as refused:
        await driver.hot_plug.add_memory(NAME, 1, 128, 0)
    assert not isinstance(refused.value, HypervisorUnavailable)
    info = await driver.domain(NAME)
    assert info is not None
    assert (info.size, await drift_of(driver, wanted)) == ((1, MEMORY_MIB), [])


@pytest.mark.parametrize(
    ("cpu", "sockets", "firmware"),
    [("", None, Firmware.BIOS), ("x86-64-v2", 1, Firmware.UEFI), ("Nehalem", 1, Firmware.BIOS)],
)
async def test_guest_with_the_largest_maxima_boots_and_grows(
    world: LibvirtMigrationWorld, cpu: str, sockets: int | None, firmware: Firmware
) -> None:
    driver = world.one.driver
    vcpus = SOCKET_CORES_MAX if sockets == 1 else VCPUS_GROWN_MAX
    wanted = growing(max_vcpus=vcpus, max_memory_mib=896 * 1024, sockets=sockets, memory_mib=512)
    boot: BootSpec = replace(wanted.spec.boot, firmware=firmware)
    await run_guest(driver, replace(with_spec(wanted, boot=boot), cpu=cpu))
    await until_online(driver, 1, 512)
    await driver.hot_plug.add_vcpus(NAME, 1, 3)
    await driver.hot_plug.add_memory(NAME, 1, 8192, 0)
    await until_online(driver, 3, 512 + 8192)


async def test_emulated_guest_with_secure_boot_gets_memory_but_no_vcpu(
    world: LibvirtMigrationWorld,
) -> None:
    driver, wanted = world.one.driver, growing(max_vcpus=8, memory_mib=512)
    boot = replace(wanted.spec.boot, firmware=Firmware.UEFI, secure_boot=True)
    await run_guest(driver, with_spec(wanted, boot=boot))
    await until_online(driver, 1, 512)
    with pytest.raises(NoFreeSlot, match="Secure Boot"):
        await driver.hot_plug.add_vcpus(NAME, 1, 2)
    await driver.hot_plug.add_memory(NAME, 1, 128, 0)
    await until_online(driver, 1, 640)


async def test_size_above_a_stale_maximum_starts(world: LibvirtMigrationWorld) -> None:
    driver = world.one.driver
    await start(driver, growing(vcpus=3, max_vcpus=2, max_memory_mib=128))
    has = await driver.hot_plug.read(NAME, 1)
    assert (has.vcpus, has.memory_mib) == (3, MEMORY_MIB)
