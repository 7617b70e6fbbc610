"""Shares the fixtures of ``tests/contract/migration/test_libvirt_migration.py``."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from tests.contract.hypervisor_worlds import LibvirtWorld
from tests.contract.libvirt_process import LibvirtProcess, libvirt_pair
from tests.contract.migration.migration_worlds import LibvirtMigrationWorld, libvirt_migration_world
from tests.worlds.contract.hypervisor import NAME, remove_all
from tests.worlds.contract.hypervisor_migration import until_connected


@pytest.fixture(scope="module")
def pair(debian_root: Path | None) -> Iterator[tuple[LibvirtProcess, LibvirtProcess]]:
    with libvirt_pair(debian_root) as processes:
        yield processes


@pytest.fixture
async def world(
    pair: tuple[LibvirtProcess, LibvirtProcess],
) -> AsyncIterator[LibvirtMigrationWorld]:
    async with libvirt_migration_world(pair) as made:
        yield made
        for each in (made.one, made.two):
            await until_connected(each.driver)
            await remove_all(each.driver)
            await each.driver.delete_console_log(NAME)


def process_of(world: LibvirtMigrationWorld) -> LibvirtProcess:
    assert isinstance(world.one, LibvirtWorld)
    return world.one.process
