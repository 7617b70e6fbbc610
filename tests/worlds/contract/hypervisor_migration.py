"""Shares the fixtures of ``tests/contract/migration/test_hypervisor_migration.py``."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest
from msgspec.structs import replace

from agent.hypervisor.port import DomainDefinition, Hypervisor, Transfer
from shared.errors import HypervisorUnavailable
from shared.journals.migration import EndState
from shared.model import DiskSpec, ObservedPower
from tests.contract.migration.migration_worlds import (
    MigrationWorld,
    SimulatedMigrationWorld,
    libvirt_migration_world,
    outgoing,
)
from tests.worlds.contract.hypervisor import (
    NAME,
    definition,
    power_of,
    remove_all,
    run_guest,
    until,
    until_counts,
)

ROOT = DiskSpec(name="root", size_gib=1)
SHARED = DiskSpec(name="data", size_gib=1, pool="shared")


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def world(request: pytest.FixtureRequest) -> AsyncIterator[MigrationWorld]:
    if request.param == "simulated":
        yield SimulatedMigrationWorld()
        return
    async with libvirt_migration_world(request.getfixturevalue("pair"), request.param) as made:
        yield made
        for each in (made.one, made.two):
            await until_connected(each.driver)
            await remove_all(each.driver)
            await each.driver.delete_console_log(NAME)


async def until_connected(driver: Hypervisor) -> None:
    async def check() -> bool:
        try:
            await driver.domains()
        except HypervisorUnavailable:
            return False
        return True

    await until(check, "libvirt")


async def state_of(driver: Hypervisor) -> EndState:
    end = await driver.migration_end(NAME)
    return EndState.ABSENT if end is None else end.state


async def until_state(driver: Hypervisor, *states: EndState) -> None:
    async def check() -> bool:
        return await state_of(driver) in states

    await until(check, f"an end that is one of {states}")


async def set_out(
    world: MigrationWorld,
    wanted: DomainDefinition | None = None,
    *,
    copied: tuple[str, ...] = (),
    paused: bool = False,
    no_resume: bool = False,
) -> asyncio.Task[None]:
    """Begin to move generation 1 to where it becomes generation 2."""
    arriving = replace(wanted or definition(), generation=2)
    order = await outgoing(world, arriving, copied=copied, paused=paused)
    return asyncio.create_task(
        world.one.driver.migrate(NAME, 1, replace(order, no_resume=no_resume))
    )


async def set_out_to_linger(
    world: MigrationWorld, *, no_resume: bool = False
) -> tuple[asyncio.Task[None], Transfer]:
    """Begin a transfer that is in the middle until something happens to it."""
    await run_guest(world.one.driver, definition())
    world.linger(NAME)
    move = await set_out(world, no_resume=no_resume)
    seen: list[Transfer] = []

    async def is_on_its_way() -> bool:
        transfer = await world.one.driver.transfer(NAME)
        if transfer is not None and transfer.bytes_total > 0:
            seen.append(transfer)
        return bool(seen) and await state_of(world.two.driver) is EndState.INCOMING

    await until(is_on_its_way, "a transfer under way")
    return move, seen[-1]


async def set_out_to_the_switch(
    world: MigrationWorld, *, no_resume: bool = False
) -> asyncio.Task[None]:
    """Hold the moment after switchover: the source does not know yet that the guest runs there."""
    await run_guest(world.one.driver, definition())
    await until_counts(world.one.driver)
    world.hold_replies()
    move = await set_out(world, no_resume=no_resume)
    await until_state(world.two.driver, EndState.RUNNING)
    assert await state_of(world.one.driver) is EndState.MOVING
    assert await power_of(world.one.driver) is ObservedPower.PAUSED
    assert not move.done()
    return move


async def is_empty(driver: Hypervisor) -> bool:
    return await driver.domain(NAME) is None and await driver.migration_end(NAME) is None
