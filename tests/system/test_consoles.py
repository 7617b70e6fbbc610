"""Tests real guests' consoles: serial in a terminal, and the screen, across a migration."""

from __future__ import annotations

import asyncio
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from controlplane.cli.vm.state import node_of
from shared.model import BootSpec, VmSpec
from tests.contract.vnc_client import Screen, VncClient
from tests.lab.api import LabApi
from tests.lab.cluster import Lab, LabPlan
from tests.lab.commands import run
from tests.lab.novacron import NOVACRON, Novacron
from tests.lab.story import NewVm
from tests.terminal_process import TerminalProcess

pytestmark = pytest.mark.lab

# A guest that does little is moved unharmed by an emulator, too.
CMDLINE = "console=ttyS0 quiet loglevel=1 nova.pulse=0.5"
# What the guest says by itself may come in the middle of one.
ECHOES = 3
NAME = "web"
LIMIT_S = 60.0


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(LabPlan(nodes=2)) as built:
        api = built.api()
        boot = BootSpec(kernel="tiny-kernel", initrd="tiny-initrd", cmdline=CMDLINE)
        created = api.create_vm(NewVm(name=NAME, spec=VmSpec(vcpus=1, memory_mib=192, boot=boot)))
        assert api.wait(created).state == "succeeded"
        api.close()
        yield built


@pytest.fixture
def api(lab: Lab) -> Iterator[LabApi]:
    client = lab.api()
    yield client
    client.close()


def move(api: LabApi) -> None:
    before = node_of(api.vm(NAME))
    assert api.wait(api.act(NAME, "migrate")).state == "succeeded"
    assert node_of(api.vm(NAME)) != before


def test_a_console_goes_on_where_the_vm_has_moved_to(lab: Lab, api: LabApi) -> None:
    with TerminalProcess(
        (*NOVACRON, "vm", "console", NAME), Novacron(lab.state()).environ
    ) as terminal:
        terminal.shows(b"pulse ")
        terminal.type(ECHOES * b"before the move\r")
        terminal.shows(b"before the move\r\n")
        move(api)
        terminal.shows(b"has moved")
        terminal.type(ECHOES * b"after the move\r")
        terminal.shows(b"after the move\r\n")
        terminal.type(b"\x1d")
        assert terminal.ends() == 0
    # The log goes on as without a viewer.
    log = api.client.get(f"/api/v1/vms/{NAME}/console-log").body
    assert b"after the move" in log


async def look(lab: Lab) -> Screen:
    """See the screen with a VNC client, through `novacron vm console --vnc`."""
    process = await asyncio.create_subprocess_exec(
        *(*NOVACRON, "vm", "console", NAME, "--vnc"),
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env=Novacron(lab.state()).environ,
    )
    assert process.stdout is not None
    async with asyncio.timeout(LIMIT_S):
        address = (await process.stdout.readline()).decode().strip()
        reader, writer = await asyncio.open_connection(*address.split(":"))

        async def write(data: bytes) -> None:
            writer.write(data)
            await writer.drain()

        client = VncClient(lambda: reader.read(65536), write)
        screen = await client.greet()
        pixels = await client.pixels(screen.width, screen.height)
        assert len(pixels) == 4 * screen.width * screen.height
        writer.close()
        await writer.wait_closed()
        assert await process.wait() == 0
    return screen


async def test_a_screen_is_seen_before_and_after_a_move(
    lab: Lab, api: LabApi, tmp_path: Path
) -> None:
    before = await look(lab)
    await asyncio.to_thread(move, api)
    assert await look(lab) == before
    file = tmp_path / "screen.png"
    command = (*NOVACRON, "vm", "screenshot", NAME, str(file))
    done = await asyncio.create_subprocess_exec(*command, env=Novacron(lab.state()).environ)
    assert await done.wait() == 0
    assert struct.unpack(">II", file.read_bytes()[16:24]) == (before.width, before.height)


def test_no_qemu_listens_for_viewers(lab: Lab, api: LabApi) -> None:
    where = node_of(api.vm(NAME))
    (node,) = (each for each in lab.state().nodes if each.name == where)
    assert node.libvirtd_pid is not None
    listening = run("nsenter", f"--target={node.libvirtd_pid}", "--net", "ss", "-Hltnp")
    assert "qemu" not in listening
