"""Tests `novacron vm console` in a terminal, through a pipe, and with a viewer."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.contract.vnc_client import VncClient
from tests.integration.world import World
from tests.terminal_process import TerminalProcess
from tests.worlds.integration.consoles import a_guest

pytestmark = pytest.mark.etcd

NOVACRON = (sys.executable, "-m", "controlplane.cli.main")
LIMIT_S = 60.0


def environ_of(world: World) -> dict[str, str]:
    return {
        "PATH": os.environ["PATH"],
        "HOME": str(world.cell.directory),
        "NOVACRON_ENDPOINT": world.replica.api_url,
        "NOVACRON_CA": str(world.cell.files.ca_file),
        "NOVACRON_TOKEN": world.cell.token,
    }


def use_terminal(environ: dict[str, str]) -> None:
    with TerminalProcess((*NOVACRON, "vm", "console", "web"), environ) as terminal:
        terminal.shows(b"Ctrl-] exits")
        terminal.shows(b"count ")
        # Ctrl-C is the guest's.
        terminal.type(b"hello\x03\r")
        terminal.shows(b"hello\x03\r\n")
        terminal.type(b"\x1d")
        assert terminal.ends() == 0


async def test_a_terminal_is_the_guests_until_the_user_leaves(world: World) -> None:
    async with a_guest(world):
        await asyncio.to_thread(use_terminal, environ_of(world))


async def test_a_guest_that_ends_ends_its_console(world: World) -> None:
    async with a_guest(world):
        command = (*NOVACRON, "vm", "console", "web")
        with TerminalProcess(command, environ_of(world)) as terminal:
            await asyncio.to_thread(terminal.shows, b"count ")
            await world.api.done(await world.api.act("web", "stop"))
            await asyncio.to_thread(terminal.shows, b"the guest has stopped")
            assert await asyncio.to_thread(terminal.ends) == 0


def use_pipe(environ: dict[str, str]) -> None:
    with subprocess.Popen(
        (*NOVACRON, "vm", "console", "web"),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env=environ,
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        process.stdin.write(b"through a pipe\r")
        process.stdin.close()
        said = b""
        while b"through a pipe\r\n" not in said:
            more = os.read(process.stdout.fileno(), 4096)
            assert more, said
            said += more
        process.terminate()


async def test_vm_console_types_what_comes_through_a_pipe(world: World) -> None:
    async with a_guest(world):
        await asyncio.to_thread(use_pipe, environ_of(world))


async def test_a_viewer_finds_the_screen_on_this_machine(world: World) -> None:
    async with a_guest(world):
        process = await asyncio.create_subprocess_exec(
            *(*NOVACRON, "vm", "console", "web", "--vnc"),
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=environ_of(world),
        )
        assert process.stdout is not None
        async with asyncio.timeout(LIMIT_S):
            address = (await process.stdout.readline()).decode().strip()
            name, _, port = address.partition(":")
            reader, writer = await asyncio.open_connection(name, int(port))

            async def write(data: bytes) -> None:
                writer.write(data)
                await writer.drain()

            client = VncClient(lambda: reader.read(65536), write)
            screen = await client.greet()
            assert (screen.width, screen.height) == (720, 400)
            assert len(await client.pixels(720, 400)) == 720 * 400 * 4
            writer.close()
            await writer.wait_closed()
            assert await process.wait() == 0


async def test_a_picture_is_saved(world: World, tmp_path: Path) -> None:
    async with a_guest(world):
        file = tmp_path / "screen.png"
        command = (*NOVACRON, "vm", "screenshot", "web", str(file))
        done = await asyncio.create_subprocess_exec(*command, env=environ_of(world))
        assert await done.wait() == 0
        assert file.read_bytes().startswith(b"\x89PNG")
