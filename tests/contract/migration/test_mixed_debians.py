"""Guests move between nodes with Debian 12 and 13, both ways, while a cluster is upgraded."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from shared.model import ObservedPower
from shared.parts.spec_parts import Watchdog
from tests.contract import libvirt_process as processes
from tests.contract.migration.migration_worlds import libvirt_migration_world, outgoing
from tests.worlds.contract.hypervisor import (
    NAME,
    definition,
    power_of,
    remove_all,
    run_guest,
    until_counts,
)

pytestmark = [pytest.mark.libvirt, pytest.mark.long]


@pytest.mark.parametrize("back", [False, True])
async def test_a_guest_moves_to_another_release_of_debian(other_debian: Path, back: bool) -> None:
    """Also one with a watchdog, to which libvirt 11 adds one that libvirt 9 does not know.

    It leaves its own out again only where both reset the guest.
    """
    roots = (other_debian, None) if back else (None, other_debian)
    wanted = definition(watchdog=Watchdog.RESET)
    with (
        processes.libvirt_process(roots[0], "one") as one,
        processes.libvirt_process(roots[1], "two") as two,
    ):
        one.plug_into(two)
        async with libvirt_migration_world((one, two)) as world:
            source, destination = world.one.driver, world.two.driver
            await run_guest(source, wanted)
            await until_counts(source)
            order = await outgoing(world, replace(wanted, generation=2))
            await source.migrate(NAME, 1, order)
            assert await power_of(destination) is ObservedPower.RUNNING
            await until_counts(destination)
            await remove_all(destination)
