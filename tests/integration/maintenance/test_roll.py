"""Runs `novacron cluster roll` as a process, against a real replica and simulated nodes."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import uuid
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.simulated.fabric import SimulatedFabric
from controlplane.features.maintenance.schemas import MaintenanceRunView
from shared.model import VmPhase
from shared.parts.cluster.maintenance import UpdateStage
from tests.integration import simulated_agent
from tests.integration.replica_api import until
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import SHORT_LEASE, World, new_world
from tests.source_tree import ROOT

# It notes its start, and ends when the test creates the file "go".
UPDATE = """echo "$NOVACRON_NODE $NOVACRON_NODE_ADDRESS $$" >> starts
until rm go 2>/dev/null; do sleep .1; done"""


class Site:
    def __init__(self, world: World, home: Path, stack: AsyncExitStack) -> None:
        self.world, self.home, self._stack = world, home, stack
        fabric = SimulatedFabric()
        self.nodes = {name: WitnessNode(name, fabric) for name in ("n1", "n2")}
        self._agents = {name: stack.push_async_exit(AsyncExitStack()) for name in self.nodes}

    async def boot(self, name: str) -> None:
        await self._agents[name].aclose()
        self.nodes[name].boot_id = str(uuid.uuid4())
        await self._agents[name].enter_async_context(
            self.world.agent(self.nodes[name], telemetry=False)
        )

    async def start(self, *words: str) -> asyncio.subprocess.Process:
        environ = {
            "HOME": str(self.home),
            "PATH": os.defpath,
            "PYTHONPATH": str(ROOT),
            "NOVACRON_ENDPOINT": self.world.replica.api_url,
            "NOVACRON_CA": str(self.world.cell.files.ca_file),
            "NOVACRON_TOKEN": self.world.cell.token,
        }
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "controlplane.cli.main", *words),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env=environ,
            cwd=self.home,
            start_new_session=True,
        )

        async def end() -> None:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()

        self._stack.push_async_callback(end)
        return process

    async def said(self, process: asyncio.subprocess.Process, status: int = 0) -> str:
        text = (await asyncio.wait_for(process.communicate(), 120))[0].decode()
        assert process.returncode == status, text
        return text

    async def does(self, *words: str, status: int = 0) -> str:
        return await self.said(await self.start(*words), status)

    def starts(self) -> list[list[str]]:
        path = self.home / "starts"
        return [line.split() for line in path.read_text().splitlines()] if path.exists() else []

    async def started(self, number: int) -> list[str]:
        async def look() -> bool:
            return len(self.starts()) >= number

        await until(look, f"start {number} of the command")
        return self.starts()[number - 1]

    async def run(self) -> MaintenanceRunView:
        return await self.world.api.get(MaintenanceRunView, "/maintenance-runs/roll-1")


@pytest.fixture
async def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Site]:
    facts = simulated_agent.facts_of

    def elsewhere(node: WitnessNode) -> object:
        """A node with etcd's address would be skipped, as its only member's host."""
        return replace(facts(node), address=f"127.0.0.1{node.name[1]}", relay_address=node.address)

    monkeypatch.setattr(simulated_agent, "facts_of", elsewhere)
    async with new_world(SHORT_LEASE) as world, AsyncExitStack() as stack:
        site = Site(world, tmp_path, stack)
        for name in site.nodes:
            await site.boot(name)
        yield site


@pytest.mark.long
async def test_all_nodes_are_updated_once_although_the_replica_restarts(site: Site) -> None:
    world = site.world
    await world.api.done(await world.api.create("web-1"))
    plan = await site.does("cluster", "roll", "--all", "--dry-run")
    assert "1 migration," in plan

    check = 'echo "$NOVACRON_NODE" >> checks'
    roll = await site.start("cluster", "roll", "--all", "--yes", "--run", UPDATE, "--check", check)
    for number in (1, 2):
        name, address, _ = await site.started(number)
        assert address == f"127.0.0.1{name[1]}"
        assert not site.nodes[name].generations()
        assert "updating" in await site.does("node", "ls")
        if number == 1:  # The command ends while nobody can take the report.
            world.replica.kill()
        (site.home / "go").touch()
        if number == 1:
            await asyncio.to_thread(world.replica.restart)
        await site.boot(name)

    text = await site.said(roll)
    assert "roll-1 succeeded: 2 of 2 nodes updated" in text
    assert "novacron cluster rebalance" in text
    assert sorted(start[0] for start in site.starts()) == ["n1", "n2"]
    assert sorted((site.home / "checks").read_text().split()) == ["n1"] * 3 + ["n2"] * 3
    await world.vm_is("web-1", VmPhase.RUNNING)
    assert not any(node.cordoned for node in await world.api.nodes())


@pytest.mark.long
async def test_killed_terminal_ends_its_command_and_a_resume_asks(site: Site) -> None:
    roll = await site.start("cluster", "roll", "n1", "--yes", "--no-reboot", "--run", UPDATE)
    _, _, pid = await site.started(1)

    os.killpg(roll.pid, signal.SIGKILL)

    async def is_gone() -> bool:
        return not await asyncio.to_thread(Path("/proc", pid).exists)

    await until(is_gone, "the end of the command")
    resume = ("cluster", "roll", "--resume", "roll-1", "--yes")
    assert "another terminal" in await site.does(*resume, "--repeat", "n1", status=4)
    async with asyncio.timeout(120):
        while (await site.run()).is_attached:  # noqa: ASYNC110
            await asyncio.sleep(1)
    assert "--repeat NODE" in await site.does(*resume, status=2)
    assert len(site.starts()) == 1
    (site.home / "go").touch()
    assert "1 of 1 nodes updated" in await site.does(*resume, "--repeat", "n1")
    assert len(site.starts()) == 2


@pytest.mark.long
async def test_person_updates_a_node_and_uncordon_waits_for_its_health(site: Site) -> None:
    assert await site.does("cluster", "roll", "n1", "--yes", "--no-wait") == "roll-1\n"

    async def is_released() -> bool:
        return (await site.run()).nodes[0].stage is UpdateStage.UPDATING

    await until(is_released, "an evacuated node")
    assert "novacron node uncordon n1" in await site.does("cluster", "roll", "--show", "roll-1")

    text = await site.does("node", "uncordon", "n1")

    assert text.startswith("n1: waiting until it is healthy")
    assert text.endswith("n1 uncordoned\n")
    assert not (await site.world.api.node("n1")).cordoned
