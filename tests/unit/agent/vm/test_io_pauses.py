"""Tests how the agent reports and resumes guests that their storage has paused."""

from __future__ import annotations

import asyncio

import pytest

from shared.messages.protocol import Heartbeat, Intent
from shared.model import DiskSpec, ObservedPower, VmSpec
from shared.parts.guest_requests import GuestRequest, RequestKind
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.core.world import spec

pytestmark = pytest.mark.virtual_clock


def with_data_in(pool: str) -> VmSpec:
    return spec(
        disks=(DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=1, pool=pool))
    )


async def test_full_local_pool_is_reported_steadily_and_needs_no_leader() -> None:
    async with node() as it:
        await it.wants(spec=with_data_in("default"))
        it.reports.clear()
        it.state.domains[VM].fail_io({"vdb": True})
        await asyncio.sleep(0.1)
        fault = it.reports[0].fault
        assert fault is not None
        assert fault.detail.startswith("pool default is full (disk data):")
        await asyncio.sleep(30)
        assert it.hooks.acts.count("resume") == 6
        assert {(sent.power, sent.fault) for sent in it.reports} == {(ObservedPower.PAUSED, fault)}
        it.state.domains[VM].fail_io({})
        await asyncio.sleep(10)
        assert (it.reports[-1].power, it.reports[-1].fault) == (ObservedPower.RUNNING, None)


@pytest.mark.parametrize("pool", ["shared", "default"])
async def test_guest_that_could_run_elsewhere_waits_for_the_leader(pool: str) -> None:
    async with node() as it:

        async def answer(heartbeat: Heartbeat) -> None:
            it.agent.leader.note_answer(heartbeat.number)

        await it.wants(spec=with_data_in(pool), has_standby=pool == "default")
        it.state.domains[VM].fail_io({"vdb": False})
        it.state.domains[VM].fail_io({})
        await asyncio.sleep(20)
        with it.agent.leader.connected(answer):
            await asyncio.sleep(20)
            assert "resume" not in it.hooks.acts, "the desired state is from an earlier session"
            await it.agent.drop_all_but((VM,))
            await asyncio.sleep(10)
        assert it.reports[-1].power is ObservedPower.RUNNING


async def test_shutdown_does_not_resume_a_guest_without_the_leader() -> None:
    async with node() as it:
        shared = with_data_in("shared")
        await it.wants(spec=shared)
        it.state.domains[VM].fail_io({"vdb": False})
        it.hooks.acts.clear()
        request = GuestRequest(number=1, kind=RequestKind.SHUTDOWN, generation=1)
        await it.wants(spec=shared, revision=11, intent=Intent.STOP, request=request)
        assert "shutdown" not in it.hooks.acts
        report = await it.wants(spec=shared, revision=12, intent=Intent.STOP)
        assert (report.power, report.fault) == (ObservedPower.STOPPED, None)
