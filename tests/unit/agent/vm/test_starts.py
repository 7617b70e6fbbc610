"""Tests how the agent starts VMs: permits, disks, and starts that fail or get no answer."""

from __future__ import annotations

import asyncio
import errno

import pytest

from agent.hypervisor.port import DomainDefinition
from shared.derived.problems import problem_of
from shared.derived.vm_properties import volume_name
from shared.errors import HypervisorError, PoolSilent
from shared.messages.protocol import Intent
from shared.model import DiskSpec, ObservedPower
from tests.worlds.agent.agent_world import A_WHILE_S, VM, node
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock


async def test_a_permit_starts_a_domain_once() -> None:
    async with node() as it:
        report = await it.wants(spec=spec(disks=(DiskSpec(name="root", size_gib=1),)))
        assert (report.power, report.permit_used) == (ObservedPower.RUNNING, True)
        assert (report.generation, report.revision) == (1, 10)
        assert it.state.pools["default"] == {volume_name(VM, "root"): 1}

        it.driver.guest_crashes(VM)
        report = await it.later()
        assert (report.power, report.permit_used) == (ObservedPower.CRASHED, True)
        report = await it.wants(revision=11)
        assert report.power is ObservedPower.CRASHED
        assert it.hooks.acts.count("start") == 1


async def test_a_vm_that_was_resized_while_it_rested_starts_with_its_new_size() -> None:
    async with node() as it:
        await it.wants()
        await it.wants(revision=11, intent=Intent.STOP)
        larger = spec(vcpus=2, memory_mib=128)
        report = await it.wants(revision=12, intent=Intent.STOP, spec=larger)
        assert report.differences == ()

        report = await it.wants(revision=13, generation=2, spec=larger, name="shop-1")
        assert (report.power, report.differences) == (ObservedPower.RUNNING, ())
        assert it.state.domains[VM].spec == larger


async def test_vm_start_waits_until_the_agents_full_disk_has_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with node() as it:

        def full(record: bytes) -> None:
            raise OSError(errno.ENOSPC, "No space left on device")

        with monkeypatch.context() as disk:
            disk.setattr(it.log, "append", full)
            it.agent.take(desired())
            await asyncio.sleep(A_WHILE_S)
            assert it.state.domains == {}
        await asyncio.sleep(60)
        assert (await it.later()).power is ObservedPower.RUNNING


async def test_a_disk_of_a_vm_that_has_run_is_never_made_anew() -> None:
    """The file system of its pool is not mounted, say: an empty disk would look like its own."""

    async with node() as it:
        disks = (DiskSpec(name="root", size_gib=1), DiskSpec(name="data", size_gib=2))
        await it.wants(spec=spec(disks=disks))
        it.driver.guest_crashes(VM)
        await it.later()
        kept, it.state.pools["default"] = it.state.pools["default"], {}

        again = {"spec": spec(disks=disks), "has_run": True}
        report = await it.wants(generation=2, revision=11, **again)
        assert (report.power, report.permit_used) == (ObservedPower.FAILED, True)
        assert report.fault is not None
        assert report.fault.code == "disk_missing"
        for named in ("'root'", "'default'", "on n1", volume_name(VM, "root")):
            assert named in report.fault.detail
        assert it.state.pools["default"] == {}

        it.state.pools["default"] = kept
        report = await it.wants(generation=3, revision=12, **again)
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)


async def test_vm_start_reports_a_silent_pool_and_continues_once_it_answers() -> None:
    async with node() as it:
        it.hooks.refuse["ensure_volume"] = PoolSilent("storage pool 'default' does not respond")
        report = await it.wants(spec=spec(disks=(DiskSpec(name="root", size_gib=1),)))
        assert (report.power, report.permit_used) == (ObservedPower.ABSENT, False)
        assert (report.revision, report.fault) == (0, problem_of(it.hooks.refuse.popitem()[1]))

        report = await it.later()
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)


async def test_a_permit_that_was_used_is_not_used_again_after_a_restart_of_the_agent() -> None:
    async with node() as it:
        it.hooks.hold_before["start"] = asyncio.Event()
        it.agent.take(desired())
        await asyncio.sleep(1)
        await it.start_agent()  # it died between "used" and the start
        report = await it.wants()
        assert (report.power, report.permit_used) == (ObservedPower.STOPPED, True)
        assert "start" not in it.hooks.acts


async def test_a_permit_of_another_boot_is_void() -> None:
    async with node() as it:
        await it.start_agent("boot-2")
        report = await it.wants()
        assert (report.power, report.permit_used) == (ObservedPower.ABSENT, False)
        assert it.hooks.acts == []


async def test_stop_order_revokes_an_older_permit_that_arrives_later() -> None:
    async with node() as it:
        report = await it.wants(revision=20, intent=Intent.STOP, permitted=False)
        assert (report.power, report.permit_used) == (ObservedPower.ABSENT, True)
        it.agent.take(desired(revision=10))
        await it.later()
        await it.start_agent()
        it.agent.take(desired(revision=10))
        await asyncio.sleep(A_WHILE_S)
        assert it.power() is None


async def test_a_guest_that_runs_after_a_refused_start_has_not_failed_when_it_ends(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with node() as it:

        async def refuse(call: str, name: str) -> None:
            if call == "start":
                raise HypervisorError("cannot acquire state change lock")

        with monkeypatch.context() as late:
            late.setattr(it.hooks, "after", refuse)
            report = await it.wants()
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)
        it.state.guest_powers_off(VM)
        assert (await it.later()).power is ObservedPower.SHUT_OFF


async def test_a_start_that_is_refused_is_told_with_its_fault() -> None:
    async with node() as it:
        nowhere = spec(disks=(DiskSpec(name="root", size_gib=1, pool="nowhere"),))
        report = await it.wants(spec=nowhere)
        assert (report.power, report.permit_used) == (ObservedPower.FAILED, True)
        assert report.fault is not None

        report = await it.wants(generation=2, revision=11)
        assert (report.power, report.fault) == (ObservedPower.RUNNING, None)


async def test_a_start_whose_answer_was_lost_is_looked_at_before_anything_is_told() -> None:
    async with node() as it:
        it.hooks.lose_answers_of = "start"
        report = await it.wants()
        assert {each.power for each in it.reports} == {ObservedPower.RUNNING}
        assert report.fault is None


async def test_definitions_carry_the_generation() -> None:
    async with node() as it:
        seen: list[DomainDefinition] = []
        define = it.driver.define

        async def noted(definition: DomainDefinition) -> None:
            seen.append(definition)
            await define(definition)

        it.driver.define = noted  # type: ignore[method-assign]
        await it.wants(generation=7)
        assert [(each.vm_id, each.generation) for each in seen] == [(VM, 7)]
