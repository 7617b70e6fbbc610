"""Checkpoints of disks move with their guest, on libvirt and simulated."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.hypervisor.backups import BackupSource
from agent.hypervisor.disk_plan import wanted_disks
from agent.libvirt.driver import LibvirtDriver
from agent.simulated.driver import SimulatedDriver
from shared.derived.vm_properties import volume_name
from tests.contract.disks.open_disks import disk_access
from tests.contract.hypervisor_worlds import STORAGE_WORLDS
from tests.contract.libvirt_process import LibvirtProcess, libvirt_pair
from tests.contract.migration.migration_worlds import (
    MigrationWorld,
    SimulatedMigrationWorld,
    libvirt_migration_world,
)
from tests.worlds.contract.hypervisor import NAME, definition, remove_all, run_guest
from tests.worlds.contract.hypervisor_migration import ROOT, SHARED, set_out


@pytest.fixture(scope="module")
def pair(debian_root: Path | None) -> Iterator[tuple[LibvirtProcess, LibvirtProcess]]:
    with libvirt_pair(debian_root) as processes:
        yield processes


@pytest.fixture(params=STORAGE_WORLDS)
async def world(request: pytest.FixtureRequest) -> AsyncIterator[MigrationWorld]:
    if request.param == "simulated":
        yield SimulatedMigrationWorld()
        return
    async with libvirt_migration_world(request.getfixturevalue("pair"), request.param) as made:
        yield made
        for each in (made.one, made.two):
            await remove_all(each.driver)


async def test_changes_stay_marked_for_the_next_backup_wherever_the_guest_goes(
    world: MigrationWorld,
) -> None:
    """On a disk that is copied along, and on one that both nodes have."""
    source, destination = world.one.driver, world.two.driver
    assert isinstance(source, LibvirtDriver | SimulatedDriver)
    assert isinstance(destination, LibvirtDriver | SimulatedDriver)
    wanted = definition(disks=(ROOT, SHARED))
    disks = wanted_disks(NAME, wanted.spec, wanted.disks)
    await source.ensure_volume("default", volume_name(NAME, "root"), 1)
    await source.ensure_volume("shared", volume_name(NAME, "data"), 1)
    await run_guest(source, wanted)
    first = BackupSource(name=NAME, generation=1, disks=disks, checkpoint="novacron-backup-1")
    await source.backups.begin(first)
    await source.backups.end(NAME, (first.checkpoint,))
    for target, block in (("vda", 1), ("vdb", 2)):
        disk_access(world.one).write(NAME, target, block, 7)

    await destination.ensure_volume("default", volume_name(NAME, "root"), 1)
    await (await set_out(world, wanted, copied=("root",)))
    second = replace(first, generation=2, checkpoint="novacron-backup-2", base=first.checkpoint)
    opened = await destination.backups.begin(second)
    there = disk_access(world.two)
    assert opened.full == {}
    assert {disk: there.marked(opened, disk) for disk in ("root", "data")} == {
        "root": {1},
        "data": {2},
    }
    assert there.read(opened, "root") == {1: 7}
    await destination.backups.end(NAME, (second.checkpoint,))
