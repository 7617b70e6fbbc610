"""The hypervisor port's contract for telling a guest's own power-off from its other ends."""

from __future__ import annotations

import pytest

from agent.hypervisor.port import Hypervisor
from shared.derived.states import RUNNING_POWERS
from shared.parts.spec_parts import Watchdog
from tests.contract.hypervisor_worlds import (
    World,
)
from tests.worlds.contract.hypervisor import (
    NAME,
    boots,
    definition,
    libvirtd,
    run_guest,
    until,
    until_counts,
    world,
)

__all__ = ["libvirtd", "world"]

pytestmark = pytest.mark.long


async def has_powered_off(driver: Hypervisor, name: str = NAME) -> bool:
    """Wait for a guest's end, and return whether it is reported as its own power-off."""

    async def has_ended() -> bool:
        info = await driver.domain(name)
        return info is not None and info.power not in RUNNING_POWERS

    await until(has_ended, f"the end of {name}")
    (info,) = (info for info in await driver.domains() if info.name == name)
    return info.powered_off


async def test_only_an_unasked_power_off_that_the_driver_saw_counts(world: World) -> None:
    driver = world.driver
    for name, cmdline in (
        ("vm-panic", "nova.exit=panic@1"),
        ("vm-watchdog", "nova.watchdog=2"),
        ("vm-off", "nova.exit=poweroff@1"),
        (NAME, ""),
    ):
        await run_guest(driver, definition(name=name, cmdline=cmdline, watchdog=Watchdog.POWEROFF))
    await until_counts(driver, beyond=5)
    await driver.shutdown(NAME, 1)
    for name in (NAME, "vm-panic", "vm-watchdog"):
        assert not await has_powered_off(driver, name), name
    assert await has_powered_off(driver, "vm-off")
    async with world.new_driver() as later:
        assert not await has_powered_off(later, "vm-off")


async def test_the_button_of_a_reboot_does_not_void_a_later_power_off(world: World) -> None:
    driver = world.driver
    await run_guest(driver, definition(cmdline="nova.exit=poweroff@4"))
    await until_counts(driver, beyond=5)
    await driver.reboot(NAME, 1)
    await until(lambda: boots(driver, 2), "a second boot")
    await driver.end_reboot(NAME, 1)
    assert await has_powered_off(driver)
