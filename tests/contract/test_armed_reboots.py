"""The hypervisor port's contract for armed guests, whose reboot ends them."""

from __future__ import annotations

import pytest

from agent.hypervisor.port import Hypervisor
from shared.errors import GenerationMismatch, HypervisorError
from shared.model import ObservedPower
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

REBOOTED = (ObservedPower.STOPPED, True)
OFF = (ObservedPower.SHUT_OFF, False)


async def end_of(driver: Hypervisor, name: str = NAME) -> tuple[ObservedPower, bool]:
    """Wait for a guest's end, and return how it is reported."""

    async def has_ended() -> bool:
        info = await driver.domain(name)
        return info is not None and info.power not in (ObservedPower.RUNNING, ObservedPower.PAUSED)

    await until(has_ended, f"the end of {name}")
    (info,) = (each for each in await driver.domains() if each.name == name)
    return info.power, info.rebooted


async def test_the_end_of_an_armed_guest_says_whether_it_has_rebooted(world: World) -> None:
    driver = world.driver
    for name, cmdline in (
        ("vm-reboot", "nova.exit=reboot@1"),
        ("vm-off", "nova.exit=poweroff@1"),
        ("vm-watchdog", "nova.watchdog=2"),
        ("vm-panic", "nova.exit=panic@1"),
    ):
        await run_guest(driver, definition(name=name, cmdline=cmdline, watchdog=Watchdog.RESET))
        await driver.arm_reboot(name, 1)
    assert await end_of(driver, "vm-reboot") == REBOOTED
    assert await end_of(driver, "vm-off") == OFF
    assert await end_of(driver, "vm-watchdog") == REBOOTED
    assert await end_of(driver, "vm-panic") == (ObservedPower.CRASHED, False)
    assert await driver.armed_reboots() == ()
    async with world.new_driver() as later:
        assert await end_of(later, "vm-reboot") == REBOOTED
        assert await end_of(later, "vm-off") == REBOOTED, "it has not seen which it was"


async def test_a_reset_ends_an_armed_guest_and_its_next_start_is_not_armed(world: World) -> None:
    driver = world.driver
    await run_guest(driver, definition())
    with pytest.raises(GenerationMismatch):
        await driver.arm_reboot(NAME, 2)
    await driver.arm_reboot(NAME, 1)
    await driver.arm_reboot(NAME, 1)
    assert await driver.armed_reboots() == (NAME,)
    await driver.reset(NAME, 1)
    assert await end_of(driver) == REBOOTED
    await driver.disarm_reboot(NAME)
    with pytest.raises(HypervisorError):
        await driver.arm_reboot(NAME, 1)
    assert await end_of(driver) == REBOOTED
    await run_guest(driver, definition(2))
    assert await driver.armed_reboots() == ()


async def test_a_disarmed_guest_reboots_and_powers_off_as_any_other(world: World) -> None:
    driver = world.driver
    for name, cmdline in ((NAME, "nova.exit=reboot@1"), ("vm-off", "nova.exit=poweroff@1")):
        await run_guest(driver, definition(name=name, cmdline=cmdline))
        await driver.arm_reboot(name, 1)
        await driver.disarm_reboot(name)
    await driver.disarm_reboot("vm-unknown")
    assert await driver.armed_reboots() == ()
    await until(lambda: boots(driver, 2), "a second boot")
    assert await end_of(driver, "vm-off") == OFF
    async with world.new_driver() as later:
        assert await end_of(later, "vm-off") == OFF


@pytest.mark.parametrize("armed_first", [True, False])
async def test_a_requested_reboot_ends_an_armed_guest(world: World, armed_first: bool) -> None:
    driver = world.driver
    await run_guest(driver, definition())
    await until_counts(driver, beyond=5)
    await driver.pause(NAME, 1)
    if armed_first:
        await driver.arm_reboot(NAME, 1)
    await driver.reboot(NAME, 1)
    if not armed_first:
        await driver.arm_reboot(NAME, 1)
    await driver.resume(NAME, 1)
    assert await end_of(driver) == REBOOTED


async def test_a_requested_reboot_goes_on_when_the_guest_is_disarmed(world: World) -> None:
    driver = world.driver
    await run_guest(driver, definition())
    await until_counts(driver, beyond=5)
    await driver.pause(NAME, 1)
    await driver.arm_reboot(NAME, 1)
    await driver.reboot(NAME, 1)
    await driver.disarm_reboot(NAME)
    await driver.resume(NAME, 1)
    await until(lambda: boots(driver, 2), "a second boot")


async def test_an_armed_guest_that_ignored_a_reboot_may_power_off(world: World) -> None:
    driver = world.driver
    await run_guest(driver, definition(cmdline="nova.exit=poweroff@1"))
    await driver.arm_reboot(NAME, 1)
    await driver.reboot(NAME, 1)  # it has not booted yet, and does not notice
    await driver.end_reboot(NAME, 1)
    assert await end_of(driver) == OFF


async def test_a_reboot_is_known_after_libvirtd_was_away(world: World) -> None:
    driver = world.driver
    await run_guest(driver, definition())
    await driver.arm_reboot(NAME, 1)
    await driver.reset(NAME, 1)
    assert await end_of(driver) == REBOOTED
    world.libvirtd_dies()
    world.libvirtd_returns()
    async with world.new_driver() as later:
        assert await end_of(later) == REBOOTED
    await until(lambda: _answers(driver), "libvirtd")


async def _answers(driver: Hypervisor) -> bool:
    return driver.answers()
