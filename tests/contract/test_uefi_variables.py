"""Reads UEFI variables that a guest has set, and puts them on a node that does not know it."""

from __future__ import annotations

import struct

import pytest
from msgspec.structs import replace

from agent.hypervisor.port import Hypervisor, UefiVariables
from shared.firmware.boot_entries import KNOWN_LOADERS
from shared.firmware.variable_store import unpack_store
from shared.parts.spec_parts import Firmware
from tests.contract.hypervisor_worlds import SimulatedWorld, World
from tests.worlds.contract.hypervisor import (
    NAME,
    definition,
    libvirtd,
    run_guest,
    until,
    until_counts,
    world,
)

__all__ = ["libvirtd", "world"]

# Where the firmware's file has its first variable: behind two headers.
FIRST = 72 + 28
VENDOR = bytes(range(16))


async def written(driver: Hypervisor) -> UefiVariables:
    """Return the variables that a guest has after its boot."""
    await until_counts(driver)
    found: dict[str, UefiVariables] = {}

    async def check() -> bool:
        found.update(await driver.uefi_variables({NAME: 0.0, "vm-of-others": 0.0}))
        return bool(found)

    await until(check, "new UEFI variables")
    assert list(found) == [NAME]
    return found[NAME]


def with_variable(content: bytes, name: str) -> bytes:
    """Add a variable behind the last one of a firmware's file."""
    at = FIRST
    while content[at : at + 2] == b"\xaa\x55":
        name_size, data_size = struct.unpack_from("<II", content, at + 36)
        at = (at + 60 + name_size + data_size + 3) & ~3
    text = f"{name}\0".encode("utf-16le")
    head = struct.pack("<HBBIQ16xIII", 0x55AA, 0x3F, 0, 7, 0, 0, len(text), 1) + VENDOR
    added = head + text + b"!"
    return content[:at] + added + content[at + len(added) :]


@pytest.mark.both_debians
async def test_a_guest_finds_its_uefi_variables_on_a_node_that_is_new_to_it(world: World) -> None:
    driver, wanted = world.driver, definition()
    boot = replace(wanted.spec.boot, firmware=Firmware.UEFI)
    wanted = replace(wanted, spec=replace(wanted.spec, boot=boot))
    await run_guest(driver, wanted)
    first = await written(driver)
    assert await driver.uefi_variables({NAME: first.written_at}) == {}
    await driver.stop(NAME, 1)
    await driver.undefine(NAME, 1)
    assert await driver.uefi_variables({NAME: 0.0}) == {}

    simulated = isinstance(world, SimulatedWorld)
    kept = first.content if simulated else with_variable(first.content, "Entry")
    await driver.put_uefi_variables(NAME, kept)
    await run_guest(driver, replace(wanted, generation=2))
    again = await written(driver)
    assert again.content != kept
    assert (kept if simulated else "Entry\0".encode("utf-16le")) in again.content


async def test_damaged_nvram_files_are_recognized_and_never_returned(world: World) -> None:
    driver, good = world.driver, unpack_store(KNOWN_LOADERS)
    files = {"vm-empty": b"", "vm-zeroed": bytes(len(good))}
    if not isinstance(world, SimulatedWorld):
        files["vm-truncated"] = good[:4096]
    files["vm-good"] = good
    for name, content in files.items():
        assert not await driver.has_uefi_variables(name)
        await driver.put_uefi_variables(name, content)
        assert await driver.has_uefi_variables(name) == (content == good)

    async def only_good_is_returned() -> bool:
        return list(await driver.uefi_variables(dict.fromkeys(files, 0.0))) == ["vm-good"]

    await until(only_good_is_returned, "only the complete file")
