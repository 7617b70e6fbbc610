"""agent.guest.monitor: guests' addresses, clocks and file systems, on a simulated node."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from agent.guest.monitor import GuestMonitor
from agent.hypervisor.guest_agents import THAW_PERIOD_MAX_S, frozen
from agent.simulated.driver import SimulatedDriver, simulated_facts
from agent.simulated.guest_agents import SimulatedGuestAgents
from agent.simulated.node import SimulatedNodeState
from shared.errors import DomainNotFound, HypervisorError
from shared.messages.protocol import VmReport
from shared.messages.queries import Query, QueryKind
from shared.model import ObservedPower
from shared.parts.guests import GuestAnswer
from shared.runtime.codec import unpack
from tests.sim.virtual_loop import run_virtual
from tests.worlds.agent.agent_world import StillClock
from tests.worlds.contract.hypervisor import NAME, definition, run_guest

RUNNING = VmReport(vm_id=NAME, generation=1, power=ObservedPower.RUNNING, permit_used=True)
PAUSED = replace(RUNNING, power=ObservedPower.PAUSED)
STOPPED = replace(RUNNING, power=ObservedPower.STOPPED)
QUESTION = Query(id="q", kind=QueryKind.GUEST, vm_id=NAME, domain_name=NAME)
A_WHILE_S = 10.0


class Cared:
    """A node with one guest, and what is asked to be reported again."""

    def __init__(self) -> None:
        self.state = SimulatedNodeState(simulated_facts())
        self.driver = SimulatedDriver(self.state, StillClock())
        self.agents = SimulatedGuestAgents(self.state)
        self.again: list[str] = []
        self.care = GuestMonitor(self.agents, lambda vm_id: vm_id, self.again.append)

    async def start(self, cmdline: str) -> None:
        await run_guest(self.driver, definition(cmdline=cmdline))

    @asynccontextmanager
    async def looked_after(self) -> AsyncIterator[None]:
        working = asyncio.create_task(self.care.run())
        try:
            yield
        finally:
            working.cancel()
            await asyncio.wait({working})


def test_addresses_go_with_reports_and_are_told_once() -> None:
    async def play() -> None:
        cared = Cared()
        await cared.start("nova.agent nova.address=192.0.2.7/24 nova.address=127.0.0.1/8")
        async with cared.looked_after():
            assert cared.care.record_report(RUNNING).addresses is None
            await asyncio.sleep(600)
            assert cared.again == [NAME]
            assert cared.care.record_report(RUNNING).addresses == ("192.0.2.7",)
            assert cared.care.record_report(STOPPED).addresses is None

    run_virtual(play())


def test_a_guest_without_an_agent_is_left_alone() -> None:
    async def play() -> None:
        cared = Cared()
        await cared.start("")
        async with cared.looked_after():
            cared.care.record_report(RUNNING)
            await asyncio.sleep(600)
            assert cared.again == []
            answer = unpack(await cared.care.answer(QUESTION), GuestAnswer)
            assert answer.facts is None
            assert "no agent answers" in answer.silence

    run_virtual(play())


def test_a_guest_that_stood_still_is_told_the_time() -> None:
    async def play() -> None:
        cared = Cared()
        await cared.start("nova.agent")
        async with cared.looked_after():
            cared.care.record_report(RUNNING)
            await asyncio.sleep(A_WHILE_S)
            await cared.driver.pause(NAME, 1)
            cared.care.record_report(PAUSED)
            await asyncio.sleep(A_WHILE_S)
            await cared.driver.resume(NAME, 1)
            assert cared.state.domains[NAME].behind_s == A_WHILE_S
            cared.care.record_report(RUNNING)
            await asyncio.sleep(1)
            assert cared.state.domains[NAME].behind_s == 0

    run_virtual(play())


def test_guest_left_frozen_by_a_dead_agent_is_thawed_but_not_by_this_one() -> None:
    async def play() -> None:
        cared = Cared()
        await cared.start("nova.agent")
        await cared.agents.freeze(NAME, 1)
        async with cared.looked_after():
            cared.care.record_report(RUNNING)
            await asyncio.sleep(A_WHILE_S)
            assert cared.agents.frozen == set()
            async with frozen(cared.agents, NAME, 1) as count:
                assert count == 1
                cared.care.record_report(PAUSED)
                cared.care.record_report(RUNNING)
                await asyncio.sleep(A_WHILE_S)
                assert cared.agents.frozen == {NAME}
            assert cared.agents.frozen == set()

    run_virtual(play())


def test_a_freeze_that_takes_too_long_ends_and_thaws() -> None:
    async def play() -> None:
        cared = Cared()
        await cared.start("nova.agent")
        with pytest.raises(TimeoutError):
            async with frozen(cared.agents, NAME, 1):
                await asyncio.sleep(3600)
        assert cared.agents.frozen == set()
        with pytest.raises(DomainNotFound):
            async with frozen(cared.agents, "vm-other", 1):
                pytest.fail("there is no such guest")

    run_virtual(play())


def test_a_guest_whose_agent_falls_silent_while_frozen_is_thawed_when_it_answers_again() -> None:
    async def play() -> None:
        cared = Cared()
        await cared.start("nova.agent")
        async with frozen(cared.agents, NAME, 1):
            await cared.driver.pause(NAME, 1)
        assert cared.agents.frozen == {NAME}
        with pytest.raises(HypervisorError, match="still frozen"):
            async with frozen(cared.agents, NAME, 1):
                pytest.fail("it stands still already")
        await asyncio.sleep(3600)
        await cared.driver.resume(NAME, 1)
        await asyncio.sleep(THAW_PERIOD_MAX_S)
        assert cared.agents.frozen == cared.agents.active_freezes == set()

    run_virtual(play())
