"""Tests how the agent removes VMs, and reports a resume or a stop that fails."""

from __future__ import annotations

import asyncio

import pytest

from agent.definition import definition_of
from agent.vm.actions import RESUME_PERIOD_S
from shared.derived.vm_properties import volume_name
from shared.errors import HypervisorError
from shared.messages.protocol import Intent
from shared.model import DiskSpec, ObservedPower
from shared.parts.attachments import PoolFile
from tests.worlds.agent.agent_world import A_WHILE_S, VM, node
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock


@pytest.mark.parametrize("is_revoked", [True, False])
async def test_a_domain_that_was_prepared_for_a_revoked_start_is_removed(is_revoked: bool) -> None:
    """The leader has gone back to the earlier start, which libvirt had carried out late."""
    async with node() as it:
        await it.wants()
        await it.wants(revision=11, intent=Intent.STOP, permitted=False)
        await it.driver.define(definition_of(desired(), 2))
        if is_revoked:
            await it.fence.use_generation(VM, 2)
        await it.wants(revision=12, intent=Intent.REMOVE, permitted=False)
        assert (VM in it.state.domains) is not is_revoked


async def test_a_disk_that_another_domain_has_stays_and_that_is_told() -> None:
    async with node() as it:
        disks = spec(disks=(DiskSpec(name="root", size_gib=1),))
        await it.wants(spec=disks)
        root = PoolFile(pool="default", name=volume_name(VM, "root"))
        it.state.add_foreign("pet", "somebody-elses")
        it.state.domains["pet"].disks["vda"] = root
        report = await it.wants(spec=disks, revision=11, intent=Intent.REMOVE, permitted=False)
        assert report.removed
        assert [root.name in why and "'pet' uses it" in why for why in report.kept_files] == [True]
        assert root.name in it.state.pools["default"]


async def test_a_removal_leaves_nothing_and_is_told_once_more_when_asked_again() -> None:
    async with node() as it:
        disks = spec(disks=(DiskSpec(name="root", size_gib=1),))
        await it.wants(spec=disks)
        for revision in (11, 12):
            report = await it.wants(
                spec=disks, revision=revision, intent=Intent.REMOVE, permitted=False
            )
            assert report.removed
            assert report.generation == 1
        assert it.state.domains == {}
        assert it.state.pools["default"] == {}
        assert it.agent.known() == ()


async def test_a_removal_that_was_cut_off_after_the_domain_leaves_no_console_log() -> None:
    async with node() as it:
        await it.wants()
        await it.wants(revision=11, intent=Intent.STOP, permitted=False)
        await it.driver.undefine(VM, 1, keep_log=True)
        assert await it.driver.console_size(VM) > 0
        assert (await it.wants(revision=12, intent=Intent.REMOVE, permitted=False)).removed
        assert await it.driver.console_size(VM) == 0


async def test_refused_resume_is_reported_with_its_own_cause() -> None:
    async with node() as it:
        await it.wants()

        async def refuses(name: str, generation: int) -> None:
            raise HypervisorError("a disk is locked")

        it.driver.resume = refuses  # type: ignore[method-assign]
        it.state.domains[VM].pause()
        for _ in range(int(2 * RESUME_PERIOD_S)):
            await asyncio.sleep(1)
            fault = (await it.later()).fault
            assert fault is not None
            assert fault.detail == "a disk is locked"


async def test_a_guest_that_stops_again_and_again_is_told_of_and_resumed_now_and_then() -> None:
    async with node() as it:
        await it.wants()
        resume = it.driver.resume

        async def stops_again(name: str, generation: int) -> None:
            await resume(name, generation)
            it.state.domains[VM].pause()

        it.driver.resume = stops_again  # type: ignore[method-assign]
        it.state.domains[VM].pause()
        report = await it.later()
        assert report.power is ObservedPower.PAUSED
        assert report.fault is not None
        assert "pauses again" in report.fault.detail
        await asyncio.sleep(3 * RESUME_PERIOD_S)
        assert 3 <= it.hooks.acts.count("resume") <= 6
        it.driver.resume = resume  # type: ignore[method-assign]
        await asyncio.sleep(2 * RESUME_PERIOD_S)
        report = await it.later()
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)


async def test_a_guest_that_was_paused_by_its_user_is_resumed_at_once() -> None:
    async with node() as it:
        await it.wants()
        for revision in range(20, 24, 2):
            await it.wants(revision=revision, intent=Intent.PAUSE)
            report = await it.wants(revision=revision + 1)
            assert report.power is ObservedPower.RUNNING


async def test_a_stop_that_is_refused_is_told_of() -> None:
    async with node() as it:
        await it.wants()
        stop = it.driver.stop

        async def refused(name: str, generation: int) -> None:
            raise HypervisorError("its process does not end")

        it.driver.stop = refused  # type: ignore[method-assign]
        report = await it.wants(revision=20, intent=Intent.STOP)
        assert report.power is ObservedPower.RUNNING
        assert report.fault is not None
        assert "does not end" in report.fault.detail
        it.driver.stop = stop  # type: ignore[method-assign]
        await asyncio.sleep(A_WHILE_S)
        assert (await it.later()).power is ObservedPower.STOPPED
