"""Tests of migrations that need a real libvirt: a QEMU that hangs, a switchover that fails."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import signal

import pytest
from msgspec.structs import replace

from agent.hypervisor.image_pool import DiskFacts, ImageDisk
from agent.hypervisor.port import MigrationEnd
from agent.libvirt.driver import LibvirtDriver
from shared.derived.vm_properties import volume_name
from shared.errors import DomainNotFound, HypervisorError
from shared.journals.migration import EndState
from shared.model import DiskSpec, ObservedPower
from shared.parts.spec_parts import Cdrom
from shared.records.images import ImageFormat
from shared.text.units import MIB
from tests.contract.disks.disk_files import shows_the_same
from tests.contract.disks.open_disks import LibvirtAccess
from tests.contract.hypervisor_worlds import LibvirtWorld
from tests.contract.libvirt_process import PAIR_ADDRESSES, LibvirtProcess
from tests.contract.migration.migration_worlds import (
    LibvirtMigrationWorld,
    outgoing,
)
from tests.image_replicas import IMAGE
from tests.worlds.contract.hypervisor import (
    NAME,
    definition,
    power_of,
    remove_all,
    run_guest,
    until,
    until_counts,
)
from tests.worlds.contract.hypervisor_migration import (
    ROOT,
    set_out,
    set_out_to_linger,
    set_out_to_the_switch,
    state_of,
    until_connected,
    until_state,
)
from tests.worlds.contract.libvirt_migration import pair, process_of, world
from tests.worlds.contract.moved_files import uefi_guest

__all__ = ["pair", "world"]

pytestmark = pytest.mark.libvirt

CD = "image-0000000000000000000000002"
# All that the guest has is sent while it stands still.
LONG_DOWNTIME_MS = 1_000_000
# More than the driver asks libvirt at once in any one of its ways.
QUESTIONS = 12


async def test_a_qemu_that_hangs_as_it_moves_holds_up_nobody_else(
    world: LibvirtMigrationWorld,
) -> None:
    source = world.one.driver
    move, _ = await set_out_to_linger(world)
    await run_guest(source, definition(name="vm-other"))
    process_of(world).signal_qemu(NAME, signal.SIGSTOP)
    try:
        asked = [asyncio.ensure_future(source.transfer(NAME)) for _ in range(QUESTIONS)]
        asked_too = [asyncio.ensure_future(source.migration_end(NAME)) for _ in range(QUESTIONS)]
        await asyncio.sleep(1.0)
        assert not all(each.done() for each in (*asked, *asked_too)), "some of them are held up"
        async with asyncio.timeout(5):
            assert await power_of(source, "vm-other") is ObservedPower.RUNNING
            assert await power_of(source) is ObservedPower.RUNNING
            await source.pause("vm-other", 1)
    finally:
        process_of(world).signal_qemu(NAME, signal.SIGCONT)
    await asyncio.gather(*asked, *asked_too)
    await source.abort_migration(NAME, 1)
    with pytest.raises(HypervisorError):
        await move


async def test_a_transfer_that_fails_at_the_switch_returns_by_itself_and_needs_no_hold(
    world: LibvirtMigrationWorld,
) -> None:
    """QEMU goes on where it was: what it sent can never run."""
    source, destination = world.one.driver, world.two.driver
    move, _ = await set_out_to_linger(world)
    # Who does not read holds the switch up for as long as it takes to look at it.
    world.stop_reading(NAME)
    await source.set_max_downtime(NAME, 1, LONG_DOWNTIME_MS)

    async def switches() -> bool:
        return await power_of(source) is ObservedPower.PAUSED

    await until(switches, "a switch")
    world.two.crash_guest(NAME)
    with pytest.raises(HypervisorError):
        await move
    await until_state(destination, EndState.ABSENT)
    assert await source.migration_end(NAME) == MigrationEnd(generation=1, state=EndState.RUNNING)
    assert not await source.pause_if_resumed(NAME, 1)


@pytest.mark.long
async def test_a_destination_that_hangs_at_the_switchover_is_found_and_destroyed(
    world: LibvirtMigrationWorld,
) -> None:
    source, destination = world.one.driver, world.two.driver
    move, _ = await set_out_to_linger(world)
    assert not await destination.is_arrival_blocked(NAME, 2)
    world.hang_at_switchover(NAME)
    process_of(world).virsh("migrate-setspeed", NAME, "1000")

    await until(lambda: destination.is_arrival_blocked(NAME, 2), "a blocked arrival")
    for _ in range(20):
        await asyncio.sleep(0.05)
        assert await destination.is_arrival_blocked(NAME, 2)
    assert not await destination.is_arrival_blocked(NAME, 1)
    assert not await source.is_arrival_blocked(NAME, 1)
    assert await power_of(source) is ObservedPower.PAUSED

    with contextlib.suppress(DomainNotFound):
        await destination.stop(NAME, 2)
    with pytest.raises(HypervisorError):
        await move
    await until_state(destination, EndState.ABSENT)
    assert await state_of(source) is EndState.RUNNING


@pytest.mark.parametrize("by", ["the rollback", "the next migration"])
async def test_a_disk_copy_that_libvirt_has_forgotten_is_deleted(
    world: LibvirtMigrationWorld, by: str
) -> None:
    source, wanted = world.one.driver, definition(disks=(ROOT,))
    for driver in (source, world.two.driver):
        await driver.ensure_volume("default", volume_name(NAME, "root"), 1)
    await run_guest(source, wanted)

    def ask(command, **arguments):
        asked = json.dumps({"execute": command, "arguments": arguments})
        return json.loads(process_of(world).virsh("qemu-monitor-command", NAME, asked))["return"]

    path = process_of(world).root / "nbd.sock"
    serve = ("qemu-nbd", "--socket", str(path), "--image-opts", "driver=null-co")
    server = await asyncio.create_subprocess_exec(*serve, umask=0)
    try:
        await until(lambda: asyncio.to_thread(path.exists), "an NBD server")
        storage = {"node-name": "migration-vda-storage", "driver": "nbd"}
        ask("blockdev-add", server={"type": "unix", "path": str(path)}, **storage)
        target = {"node-name": "migration-vda-format", "driver": "raw"}
        ask("blockdev-add", file="migration-vda-storage", **target)
    finally:
        server.terminate()
        await server.wait()

    if by == "the rollback":
        await source.delete_migration_targets(NAME, 1)
        assert "migration-vda" not in str(ask("query-named-block-nodes"))
    else:
        await (await set_out(world, wanted, copied=("root",)))
        assert await state_of(world.two.driver) is EndState.RUNNING


async def test_a_guest_that_somebody_paused_as_it_moved_is_resumed_by_libvirt(
    world: LibvirtMigrationWorld,
) -> None:
    """The source cannot tell this from a switchover: the guest stays paused until that is known."""
    source = world.one.driver
    move, _ = await set_out_to_linger(world)
    await source.pause(NAME, 1)
    await source.abort_migration(NAME, 1)
    with pytest.raises(HypervisorError):
        await move
    assert await source.migration_end(NAME) == MigrationEnd(
        generation=1, state=EndState.RUNNING, resumed_by_libvirt=True
    )


async def test_a_source_whose_libvirtd_died_after_the_word_of_the_switch_ends_its_guest(
    world: LibvirtMigrationWorld,
) -> None:
    source, destination = world.one.driver, world.two.driver
    move = await set_out_to_the_switch(world)
    # Its QEMU cannot end before it goes on, so that the call stands until libvirtd has died.
    process_of(world).signal_qemu(NAME, signal.SIGSTOP)
    world.let_replies_go()

    async def has_heard() -> bool:
        return process_of(world).has_ended_qemu(NAME)

    await until(has_heard, "a libvirtd that ends its guest")
    world.one.libvirtd_dies()
    process_of(world).signal_qemu(NAME, signal.SIGCONT)
    with pytest.raises(HypervisorError):
        await move
    world.one.libvirtd_returns()
    await until_connected(source)

    async def is_settled() -> bool:
        return await state_of(source) in (EndState.AWAY, EndState.DOWN, EndState.ABSENT)

    await until(is_settled, "a source that does not run")
    assert await state_of(destination) is EndState.RUNNING


async def test_a_lost_connection_to_the_destination_is_named(world: LibvirtMigrationWorld) -> None:
    move, _ = await set_out_to_linger(world)
    world.two.libvirtd_dies()
    try:
        with pytest.raises(HypervisorError, match=r"connection to libvirtd on .* was lost"):
            await move
    finally:
        world.two.libvirtd_returns()
    await until_connected(world.two.driver)
    await until_state(world.two.driver, EndState.ABSENT)


async def test_a_cd_is_in_the_drive_over_there(world: LibvirtMigrationWorld) -> None:
    one, two = world.one.driver, world.two.driver
    assert isinstance(one, LibvirtDriver)
    assert isinstance(two, LibvirtDriver)
    volume = volume_name(NAME, "root")
    wanted = definition(disks=(DiskSpec(name="root", size_gib=1),))
    drives = (Cdrom(image="installer", pinned=CD), Cdrom())
    wanted = replace(wanted, spec=replace(wanted.spec, cdroms=drives))
    for driver in (one, two):
        await driver.images.make_copy(CD, 4096)
        await driver.ensure_volume("default", volume, 1)
    await run_guest(one, wanted)
    await until_counts(one)
    await one.pause(NAME, 1)
    order = await outgoing(world, replace(wanted, generation=2), copied=("root",), paused=True)
    await one.migrate(NAME, 1, order)
    assert await two.disks.cdroms(NAME, 2) == (CD, None)

    # QEMU would end with the guest's next move.
    (blocker,) = (await two.check_source(NAME, 2)).blockers
    assert blocker.code == "never_resumed"
    two._incoming.forget()  # as after a start of the agent
    (blocker,) = (await two.check_source(NAME, 2)).blockers
    assert blocker.code == "never_resumed"
    await two.resume(NAME, 2)
    check = await two.check_source(NAME, 2)
    assert check.blockers == ()
    assert check.qemu == (await two.facts()).qemu_version


async def test_a_disk_over_a_copy_of_an_image_moves_whole_and_back(
    world: LibvirtMigrationWorld, pair: tuple[LibvirtProcess, LibvirtProcess]
) -> None:
    """The image below the disk is not moved: the other node has no copy of it."""
    one, two = world.one.driver, world.two.driver
    assert isinstance(one, LibvirtDriver)
    assert isinstance(two, LibvirtDriver)
    volume = volume_name(NAME, "root")
    wanted = definition(disks=(DiskSpec(name="root", size_gib=1),))
    content = random.Random(1).randbytes(8 * MIB)
    await one.images.make_copy(IMAGE, len(content))
    await one.images.write(IMAGE, 0, [content])
    await one.images.create_overlay(
        ImageDisk(
            pool="default",
            volume=volume,
            size_gib=1,
            image=IMAGE,
            format=ImageFormat.RAW,
            attempt=1,
        )
    )
    await run_guest(one, wanted)
    await until_counts(one)
    await one.pause(NAME, 1)
    here, there = (process.pool_dir / volume for process in pair)

    await two.ensure_volume("default", volume, 1)
    order = await outgoing(world, replace(wanted, generation=2), copied=("root",), paused=True)
    await one.migrate(NAME, 1, order)
    assert shows_the_same(here, there)
    assert await two.images.disk("default", volume) == DiskFacts()
    await one.delete_volume("default", volume)
    await one.images.delete_copy(IMAGE)

    await one.ensure_volume("default", volume, 1)
    back = LibvirtMigrationWorld(LibvirtWorld(pair[1], two), LibvirtWorld(pair[0], one))
    order = await outgoing(back, replace(wanted, generation=3), copied=("root",), paused=True)
    await two.migrate(NAME, 2, replace(order, address=PAIR_ADDRESSES[0], node_name="one"))
    back.break_relay()
    assert shows_the_same(there, here)
    await one.resume(NAME, 3)
    assert await power_of(one) is ObservedPower.RUNNING


@pytest.mark.parametrize("by_file", [True, False])
async def test_a_disk_goes_on_to_lie_over_its_image(
    world: LibvirtMigrationWorld,
    pair: tuple[LibvirtProcess, LibvirtProcess],
    by_file: bool,
) -> None:
    """An older agent copies all of it there: what the guest has zeroed must not show the image."""
    one, two = world.one.driver, world.two.driver
    assert isinstance(one, LibvirtDriver)
    assert isinstance(two, LibvirtDriver)
    volume = volume_name(NAME, "root")
    wanted = definition(disks=(DiskSpec(name="root", size_gib=1),))
    content = random.Random(1).randbytes(8 * MIB)
    disk = ImageDisk(
        pool="default", volume=volume, size_gib=1, image=IMAGE, format=ImageFormat.RAW, attempt=1
    )
    for driver in (one, two):
        await driver.images.make_copy(IMAGE, len(content))
        await driver.images.write(IMAGE, 0, [content])
        await driver.images.create_overlay(disk)
    await run_guest(one, wanted)
    await until_counts(one)
    for block, value in ((20, 0), (21, 7), (200, 9)):
        LibvirtAccess(pair[0]).write(NAME, "vda", block, value)
    await one.pause(NAME, 1)

    order = await outgoing(world, replace(wanted, generation=2), copied=("root",), paused=True)
    await one.migrate(NAME, 1, replace(order, by_file=by_file))
    here, there = (process.pool_dir / volume for process in pair)
    assert shows_the_same(here, there)
    assert (there.stat().st_blocks * 512 < 4 * MIB) is by_file
    assert await two.images.disk("default", volume) == DiskFacts(over=IMAGE)
    await two.stop(NAME, 2)
    for driver in (one, two):
        await remove_all(driver)
        await driver.images.delete_copy(IMAGE)


async def test_uefi_variables_are_deleted_on_the_source_after_a_migration(
    world: LibvirtMigrationWorld, pair: tuple[LibvirtProcess, LibvirtProcess]
) -> None:
    """libvirt keeps the guest's variables beside its definition, and would forget only that."""
    here, there = (process.root / "var/lib/libvirt/qemu/nvram" for process in pair)
    wanted = uefi_guest()
    await run_guest(world.one.driver, wanted)
    assert len(list(here.iterdir())) == 1
    await (await set_out(world, wanted))
    assert await state_of(world.two.driver) is EndState.RUNNING
    await world.one.driver.undefine(NAME, 1, keep_log=True)
    assert list(here.iterdir()) == []
    assert len(list(there.iterdir())) == 1
