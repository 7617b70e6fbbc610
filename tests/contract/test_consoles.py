"""The contract of consoles: input reaches the guest, and its output the user."""

from __future__ import annotations

import asyncio
import re
import struct
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.consoles import ConsoleEnd, Consoles
from agent.hypervisor.port import Hypervisor
from agent.simulated.consoles import SimulatedConsoles
from shared.errors import (
    DomainNotFound,
    GenerationMismatch,
    HypervisorError,
    HypervisorUnavailable,
)
from shared.model import ObservedPower
from tests.contract.hypervisor_worlds import (
    LibvirtWorld,
    SimulatedWorld,
    World,
    libvirt_driver,
    libvirt_settings,
)
from tests.contract.libvirt_process import LibvirtProcess, libvirt_process
from tests.contract.vnc_client import VncClient
from tests.worlds.contract.hypervisor import (
    NAME,
    WAIT_LIMIT_S,
    console,
    definition,
    power_of,
    remove_all,
    run_guest,
    until,
    until_counts,
)

# The guest counts five times a second.
COUNTS_MAX = 5 * WAIT_LIMIT_S


class Node(Struct, frozen=True):
    world: World
    consoles: Consoles

    @property
    def driver(self) -> Hypervisor:
        return self.world.driver


@pytest.fixture(scope="module")
def libvirtd(debian_root: Path | None) -> Iterator[LibvirtProcess]:
    with libvirt_process(debian_root) as process:
        yield process


@pytest.fixture(params=["simulated", pytest.param("libvirt", marks=pytest.mark.libvirt)])
async def node(request: pytest.FixtureRequest) -> AsyncIterator[Node]:
    if request.param == "simulated":
        world = SimulatedWorld()
        yield Node(world, SimulatedConsoles(world.state))
        return
    process: LibvirtProcess = request.getfixturevalue("libvirtd")
    async with libvirt_driver(libvirt_settings(process)) as driver:
        yield Node(LibvirtWorld(process, driver), driver.consoles)
        await remove_all(driver)


@asynccontextmanager
async def opened(opening: ConsoleEnd) -> AsyncIterator[ConsoleEnd]:
    try:
        yield opening
    finally:
        await opening.close()


async def heard(end: ConsoleEnd, what: bytes) -> bytes:
    """Return all that comes up to and with ``what``."""
    said = b""
    async with asyncio.timeout(WAIT_LIMIT_S):
        while what not in said:
            more = await end.read()
            assert more, f"the end came after {said!r}"
            said += more
    return said


async def connected(driver: Hypervisor) -> bool:
    try:
        await driver.domains()
    except HypervisorUnavailable:
        return False
    return True


async def the_end(end: ConsoleEnd) -> None:
    async with asyncio.timeout(WAIT_LIMIT_S):
        while await end.read():
            continue


async def test_serial_input_is_echoed_while_the_guest_runs_on(node: Node) -> None:
    await run_guest(node.driver, definition())
    await until_counts(node.driver)
    async with opened(await node.consoles.open_serial(NAME, 1)) as end:
        await heard(end, b"count ")
        await end.write(b"hello, guest\r")
        said = b""
        while "hello, guest" not in _without_counts(said.decode()):
            said += await heard(end, b"\n")
            assert said.count(b"count ") < COUNTS_MAX, f"no echo in {said!r}"
        await heard(end, b"count ")
    # Viewers do not change the log.
    assert "hello, guest" in _without_counts(await console(node.driver))


def _without_counts(text: str) -> str:
    """Return the echo alone: the guest's own lines can fall between its characters."""
    return re.sub(r"count \d+|[\r\n]", "", text)


async def test_a_serial_port_is_taken_over(node: Node) -> None:
    await run_guest(node.driver, definition())
    await until_counts(node.driver)
    async with opened(await node.consoles.open_serial(NAME, 1)) as first:
        async with opened(await node.consoles.open_serial(NAME, 1)) as second:
            await the_end(first)
            await heard(second, b"count ")
        # And can be opened again.
        async with opened(await node.consoles.open_serial(NAME, 1)) as third:
            await heard(third, b"count ")


async def test_a_screen_is_seen_over_vnc_and_as_a_picture(node: Node) -> None:
    await run_guest(node.driver, definition())
    await until_counts(node.driver)
    async with opened(await node.consoles.open_graphics(NAME, 1)) as end:
        async with asyncio.timeout(WAIT_LIMIT_S):
            client = VncClient(end.read, end.write)
            screen = await client.greet()
            assert len(await client.pixels(16, 8)) >= 16 * 8 * 4
    picture = await node.consoles.screenshot(NAME, 1)
    assert picture.startswith(b"\x89PNG\r\n\x1a\n")
    assert struct.unpack(">II", picture[16:24]) == (screen.width, screen.height)


async def test_consoles_end_with_their_guest(node: Node) -> None:
    await run_guest(node.driver, definition())
    await until_counts(node.driver)
    async with (
        opened(await node.consoles.open_serial(NAME, 1)) as serial,
        opened(await node.consoles.open_graphics(NAME, 1)) as screen,
    ):
        await node.driver.stop(NAME, 1)
        await the_end(serial)
        await the_end(screen)


async def test_only_the_guest_that_is_meant_is_reached(node: Node) -> None:
    for ask in (node.consoles.open_serial, node.consoles.open_graphics, node.consoles.screenshot):
        with pytest.raises(DomainNotFound):
            await ask(NAME, 1)
    await node.driver.define(definition())
    for ask in (node.consoles.open_serial, node.consoles.open_graphics, node.consoles.screenshot):
        with pytest.raises(HypervisorError):
            await ask(NAME, 1)
        with pytest.raises(GenerationMismatch):
            await ask(NAME, 2)


async def test_a_guest_without_a_display_has_no_screen(node: Node) -> None:
    bare = definition()
    await run_guest(node.driver, replace(bare, spec=replace(bare.spec, display=False)))
    for ask in (node.consoles.open_graphics, node.consoles.screenshot):
        with pytest.raises(HypervisorError):
            await ask(NAME, 1)


async def test_a_libvirtd_that_dies_ends_serial_consoles_and_no_guest(node: Node) -> None:
    await run_guest(node.driver, definition())
    await until_counts(node.driver)
    async with opened(await node.consoles.open_serial(NAME, 1)) as end:
        node.world.libvirtd_dies()
        try:
            await the_end(end)
        finally:
            node.world.libvirtd_returns()
    await until(lambda: connected(node.driver), "the connection")
    assert await power_of(node.driver) is ObservedPower.RUNNING
