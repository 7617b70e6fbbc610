"""Tests that OVN's processes on a replica end together, and never outlast it."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import sys
import time
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

import psutil
import pytest

from controlplane.features.ovn import ovsdb, parent, processes
from controlplane.features.ovn.central import SOUTH_FILE
from controlplane.features.ovn.port import NOT_INSTALLED
from controlplane.features.ovn.programs import Programs
from controlplane.features.ovn.wiring import Rewiring
from shared.errors import Unavailable
from tests.contract.networks.ovn_cases import LIMIT_S, TWO_NODES, copying, until, wiring
from tests.contract.networks.ovn_worlds import RealWorld, real_world
from tests.source_tree import ROOT

# What the command line of each process has.
MARKS = {
    "parent": parent.__file__,
    "south": "--unixctl=south.ctl",
    "north": "--unixctl=north.ctl",
    "northd": "--unixctl=northd.ctl",
}
REPLICA = """
import asyncio, pathlib, sys
from tests.contract.networks.ovn_cases import wiring
from tests.contract.networks.ovn_worlds import RealWorld

async def serve():
    async with RealWorld(pathlib.Path(sys.argv[1])).replicas["r1"].serve(wiring(), {}, int):
        print("serving", flush=True)
        await asyncio.sleep(600)

asyncio.run(serve())
"""
long = pytest.mark.long


@pytest.fixture
async def ovn(tmp_path: Path) -> AsyncIterator[RealWorld]:
    async with real_world(tmp_path) as world:
        yield world
        assert running_in(world.folder) == {}


def running_in(folder: Path) -> dict[str, psutil.Process]:
    """Return the processes of the replicas below a folder, by their names in ``MARKS``."""
    found = {}
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            names = [name for name, mark in MARKS.items() if mark in process.cmdline()]
            if names and Path(process.cwd()).is_relative_to(folder):
                found[names[0]] = process
    return found


def oom_score_adj(process: psutil.Process) -> int:
    return int(Path(f"/proc/{process.pid}/oom_score_adj").read_text())


def have_ended(some: Iterable[psutil.Process]) -> bool:
    for process in some:
        with contextlib.suppress(psutil.NoSuchProcess):
            if process.status() != psutil.STATUS_ZOMBIE:
                return False
    return True


@pytest.mark.parametrize(
    ("victim", "number", "why"),
    [
        pytest.param("south", signal.SIGKILL, "ovsdb-server was ended by signal 9", marks=long),
        ("northd", signal.SIGSTOP, "ovn-northd was stopped by signal 19"),
        ("parent", signal.SIGKILL, "parent process .* ended with status -9"),
        pytest.param("north", signal.SIGSTOP, "ovsdb-server was stopped", marks=long),
        pytest.param("northd", signal.SIGTERM, "ovn-northd was ended by signal 15", marks=long),
        pytest.param("parent", signal.SIGSTOP, "parent process .* hangs", marks=long),
    ],
)
async def test_service_breaks_and_all_end_when_one_process_fails(
    ovn: RealWorld, victim: str, number: signal.Signals, why: str
) -> None:
    changed = asyncio.Event()
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, changed.set) as central:
        running = running_in(ovn.folder)
        assert running.keys() == MARKS.keys()
        changed.clear()

        running[victim].send_signal(number)

        await asyncio.wait_for(changed.wait(), LIMIT_S)
        with pytest.raises(Unavailable, match=why):
            central.check()
        with pytest.raises(Unavailable, match=why):
            await central.write(Rewiring())
        await until(lambda: have_ended(running.values()))
        assert not await ovn.is_open("r1")


async def test_nodes_lose_a_replica_whose_event_loop_stands_still(ovn: RealWorld) -> None:
    address = (ovn.address, ovn.settings["r1"].nodes_port)
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None) as central:
        began_s = time.monotonic()
        with (
            socket.create_connection(address, LIMIT_S) as node,
            contextlib.suppress(ConnectionResetError),
        ):
            assert node.recv(1) == b""  # blocks the loop

        assert 1 < time.monotonic() - began_s < 3 * parent.HEARTBEAT_TIMEOUT_S
        with pytest.raises(Unavailable, match="the replica did not respond for 3 s"):
            await central.write(Rewiring())


@long
async def test_service_outlasts_the_limit_while_the_event_loop_runs(ovn: RealWorld) -> None:
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None) as central:
        await asyncio.sleep(processes.UNANSWERED_BEATS_MAX * processes.BEAT_S + 1)

        await central.write(Rewiring())


@long
async def test_no_process_survives_a_killed_replica_not_even_a_stopped_one(ovn: RealWorld) -> None:
    replica = await asyncio.create_subprocess_exec(
        sys.executable, "-c", REPLICA, ovn.folder, stdout=asyncio.subprocess.PIPE, cwd=ROOT
    )
    try:
        assert replica.stdout is not None
        assert await replica.stdout.readline() == b"serving\n"
        running = running_in(ovn.folder)
        assert running.keys() == MARKS.keys()
        for name in ("parent", "south"):
            running[name].suspend()
    finally:
        replica.kill()
        await replica.wait()

    await until(lambda: have_ended(running.values()))


@long
async def test_service_breaks_when_a_program_runs_and_does_not_answer(
    ovn: RealWorld, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A shell stands between parent and ovn-northd, so that the parent sees no stop."""
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "ovn-northd").write_text(
        f'#!/bin/sh\n/usr/bin/setpriv --pdeathsig=KILL {Programs().path("ovn-northd")} "$@"\n'
    )
    (programs / "ovn-northd").chmod(0o755)
    databases = ovn.databases("r1", Programs(f"{programs}:/usr/sbin:/usr/bin"))
    changed = asyncio.Event()
    async with databases.serve(wiring(), TWO_NODES, changed.set) as central:
        (northd,) = (
            each
            for each in running_in(ovn.folder)["parent"].children(recursive=True)
            if each.exe().endswith("ovn-northd")
        )
        monkeypatch.setattr(ovsdb, "CALL_LIMIT_S", 2.0)
        changed.clear()

        northd.suspend()

        await asyncio.wait_for(changed.wait(), LIMIT_S)
        with pytest.raises(Unavailable, match="ovn-northd did not respond within 2 s"):
            central.check()


@long
async def test_cancelled_beginning_leaves_no_process_and_keeps_the_copy(ovn: RealWorld) -> None:
    async def serve(tunnels: dict[str, str]) -> set[str]:
        async with ovn.replicas["r1"].serve(wiring(), tunnels, lambda: None) as central:
            return set(central.nodes)

    began_s = time.monotonic()
    await serve(TWO_NODES)
    took_s = time.monotonic() - began_s
    for step in range(20):
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(serve({}), took_s * step / 20)
        assert running_in(ovn.folder) == {}

    assert await serve({}) == TWO_NODES.keys()


@long
async def test_copy_raises_when_its_process_ends(ovn: RealWorld) -> None:
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None):
        with pytest.raises(Unavailable, match="ovsdb-server was ended by signal 9"):  # noqa: PT012
            async with copying(ovn, "r2", ovn.source("r1")) as copy:
                await until(lambda: ovn.replicas["r2"].is_copy_current)
                running_in(ovn.files("r2"))["south"].kill()
                await asyncio.wait({copy}, timeout=LIMIT_S)

        assert not ovn.replicas["r2"].is_copy_current


@long
async def test_processes_are_the_first_to_go_for_memory_and_write_no_log_file(
    ovn: RealWorld,
) -> None:
    async with ovn.replicas["r1"].serve(wiring(), TWO_NODES, lambda: None):
        scores = [oom_score_adj(each) for each in running_in(ovn.folder).values()]

    assert scores == [parent.OOM_SCORE_ADJ] * len(MARKS)
    files = {each.name for each in ovn.files("r1").glob("[!.]*") if each.is_file()}
    assert files == {SOUTH_FILE, "trusted.crt"}


async def test_replica_finds_ovn_that_is_installed_later(ovn: RealWorld, tmp_path: Path) -> None:
    databases = ovn.databases("r1", Programs(str(tmp_path / "bin")))
    assert await databases.release() == ""
    with pytest.raises(Unavailable, match=NOT_INSTALLED):
        async with databases.serve(wiring(), {}, lambda: None):
            pass
    with pytest.raises(Unavailable, match=NOT_INSTALLED):
        await databases.copy(ovn.source("r2"))
    assert not ovn.files("r1").exists()

    (tmp_path / "bin").mkdir()
    for program in ("ovn-northd", "ovsdb-server", "ovsdb-tool"):
        (tmp_path / "bin" / program).symlink_to(Programs().path(program))

    assert (await databases.release())[:2].isdigit()


async def test_port_in_use_is_named(ovn: RealWorld) -> None:
    port = ovn.settings["r1"].nodes_port
    with (
        socket.create_server((ovn.address, port)),
        pytest.raises(Unavailable, match=f"another program is listening on 127.0.0.1:{port}"),
    ):
        async with ovn.replicas["r1"].serve(wiring(), {}, lambda: None):
            pass
