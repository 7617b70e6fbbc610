"""Tests the agent's reconciler on the simulated hypervisor: its actions and its reports."""

from __future__ import annotations

import asyncio
import errno

import pytest

from agent.definition import definition_of
from agent.hypervisor.port import DomainDefinition
from agent.vm.reconciler import RESUME_PERIOD_S
from shared.derived.problems import problem_of
from shared.derived.vm_properties import volume_name
from shared.errors import HypervisorError, PoolSilent
from shared.messages.protocol import Desired, Intent
from shared.model import BootSpec, DiskSpec, ObservedPower, Term
from shared.parts.attachments import PoolFile
from shared.parts.guest_requests import GuestRequest, RequestKind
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
        it.hooks.refuse["ensure_volume"] = PoolSilent("storage pool 'default' does not answer")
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


async def test_an_older_term_is_refused() -> None:
    async with node() as it:
        await it.fence.accept_term(Term(1, 5))
        it.agent.take(desired(term=Term(1, 4)))
        await asyncio.sleep(A_WHILE_S)
        assert it.power() is None
        assert it.reports == []


async def test_a_running_domain_of_another_generation_is_not_touched() -> None:
    async with node() as it:
        await it.wants()
        acts = list(it.hooks.acts)
        for intent in (Intent.RUN, Intent.PAUSE, Intent.STOP, Intent.REMOVE):
            report = await it.wants(
                revision=20, generation=2, intent=intent, permitted=intent is Intent.RUN
            )
            assert it.power() is ObservedPower.RUNNING
            assert (report.generation, report.power) == (1, ObservedPower.RUNNING)
            assert report.fault is not None
            assert report.fault.code == "generation_mismatch"
            await it.start_agent()
        assert acts == ["define", "start"]
        assert it.hooks.acts == []


async def test_a_foreign_domain_of_that_name_is_not_touched() -> None:
    async with node() as it:
        it.state.add_foreign(VM, "somebody-elses")
        await it.wants(generation=0, intent=Intent.REMOVE, permitted=False)
        assert it.power() is ObservedPower.RUNNING
        assert it.hooks.acts == []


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


async def test_agent_reports_no_vm_state_while_libvirtd_is_down() -> None:
    async with node() as it:
        await it.wants()
        it.reports.clear()
        it.state.libvirtd_dies()
        it.agent.take(desired(revision=11))
        await asyncio.sleep(60)
        assert it.reports == []
        it.state.libvirtd_returns()
        assert (await it.later()).power is ObservedPower.RUNNING


async def test_an_end_that_no_event_told_is_found() -> None:
    async with node() as it:
        await it.wants()
        it.state.observe(lambda name: None)
        it.state.guest_powers_off(VM)
        await asyncio.sleep(35)
        assert it.reports[-1].power is ObservedPower.SHUT_OFF


async def test_a_hello_says_nothing_of_what_is_started_while_it_is_read() -> None:
    """ "Not running, permit used", read just before a start, would end an attempt that runs."""

    async with node() as it:
        it.hooks.hold_before["start"] = asyncio.Event()
        it.hooks.hold_after["domains"] = asyncio.Event()
        it.agent.take(desired())
        await asyncio.sleep(1)
        reading = asyncio.ensure_future(it.agent.list_domains())
        await asyncio.sleep(1)
        it.hooks.hold_before.pop("start").set()
        await asyncio.sleep(A_WHILE_S)
        assert it.power() is ObservedPower.RUNNING
        it.hooks.hold_after.pop("domains").set()
        found, _ = await reading
        assert found == ()

        found, _ = await it.agent.list_domains()
        assert [each.power for each in found] == [ObservedPower.RUNNING]


async def test_agent_lists_its_own_and_foreign_domains_separately() -> None:
    async with node() as it:
        it.state.add_foreign("pet", "somebody-elses")
        await it.wants()
        found, foreign = await it.agent.list_domains()
        assert [each.vm_id for each in found] == [VM]
        assert [each.name for each in foreign] == ["pet"]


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


async def test_a_vm_that_the_leader_does_not_bind_here_is_left_alone() -> None:
    async with node() as it:
        await it.wants()
        acts = list(it.hooks.acts)
        await it.agent.drop_all_but(())
        it.driver.guest_powers_off(VM)
        await asyncio.sleep(60)
        assert it.hooks.acts == [*acts, "remove_networks"]
        assert VM in it.state.domains
        assert it.agent.known() == ()


def request(kind: RequestKind, number: int = 1) -> GuestRequest:
    return GuestRequest(number=number, kind=kind, generation=1, deadline_s=20)


async def test_a_reset_is_done_once_whatever_is_told_twice() -> None:
    async with node() as it:
        await it.wants()
        for revision in (11, 12):
            report = await it.wants(revision=revision, request=request(RequestKind.RESET))
            assert report.answered_request == 1
        await it.start_agent()
        await it.wants(revision=13, request=request(RequestKind.RESET))
        assert it.hooks.acts == []
        await it.wants(revision=14, request=request(RequestKind.RESET, number=2))
        assert it.hooks.acts == ["reset"]


async def test_a_guest_that_does_not_shut_down_is_stopped_after_its_deadline() -> None:
    async with node() as it:
        await it.wants()
        it.state.domains[VM].press_power_button = _deaf  # type: ignore[method-assign]
        report = await it.wants(
            revision=11,
            intent=Intent.STOP,
            permitted=False,
            request=request(RequestKind.SHUTDOWN),
        )
        assert (report.power, report.answered_request) == (ObservedPower.RUNNING, 0)
        await asyncio.sleep(20)
        report = await it.later()
        assert (report.power, report.answered_request) == (ObservedPower.STOPPED, 1)
        assert it.hooks.acts.count("shutdown") == 2, "asked again after 10 s"


async def test_a_guest_that_ignores_its_power_button_is_shut_down_by_the_agent_in_it() -> None:
    async with node() as it:
        await it.wants(spec=spec(boot=BootSpec(kernel="tiny-kernel", cmdline="nova.agent")))
        it.state.domains[VM].press_power_button = _deaf  # type: ignore[method-assign]
        await it.wants(
            revision=11,
            intent=Intent.STOP,
            permitted=False,
            request=request(RequestKind.SHUTDOWN),
        )
        await asyncio.sleep(15)
        report = await it.later()
        assert (report.power, report.answered_request) == (ObservedPower.SHUT_OFF, 1)


async def test_a_guest_that_boots_when_it_is_asked_to_shut_down_is_asked_again() -> None:
    async with node() as it:
        it.agent.take(desired())
        await asyncio.sleep(0.1)
        await it.wants(
            revision=11,
            intent=Intent.STOP,
            permitted=False,
            request=request(RequestKind.SHUTDOWN),
        )
        await asyncio.sleep(A_WHILE_S)
        report = await it.later()
        assert (report.power, report.answered_request) == (ObservedPower.SHUT_OFF, 1)


async def test_a_reboot_is_answered_when_the_guest_has_rebooted() -> None:
    async with node() as it:
        await it.wants()
        it.reports.clear()
        report = await it.wants(revision=11, request=request(RequestKind.REBOOT))
        assert (report.answered_request, report.request_fault) == (1, None)
        assert it.reports[0].answered_request == 0, "it was asked, and no more"
        assert it.hooks.acts[-2:] == ["reboot", "end_reboot"]


async def test_a_guest_that_ignores_a_reboot_runs_on_and_stays_off_when_it_powers_off() -> None:
    async with node() as it:
        await it.wants()
        it.state.domains[VM].press_power_button = _deaf  # type: ignore[method-assign]
        await it.wants(revision=11, request=request(RequestKind.REBOOT))
        await asyncio.sleep(20)
        report = await it.later()
        assert (report.power, report.answered_request) == (ObservedPower.RUNNING, 1)
        assert report.request_fault is not None
        assert report.request_fault.code == "reboot_ignored"
        assert it.hooks.acts[-3:] == ["reboot", "reboot", "end_reboot"]


async def _lose_events(it, lost):
    """Restart the agent or libvirtd amid a reboot, and return the next report."""
    if lost == "libvirtd":
        it.state.libvirtd_dies()
        it.state.libvirtd_returns()
        return await it.later()
    await it.start_agent()
    (greeting,), _ = await it.agent.list_domains()
    assert greeting.answered_request == 0
    return await it.wants(revision=12, request=request(RequestKind.REBOOT))


@pytest.mark.parametrize("lost", ["agent", "libvirtd"])
async def test_a_reboot_that_may_have_been_missed_is_open_until_its_deadline(lost: str) -> None:
    async with node() as it:
        await it.wants()
        it.state.domains[VM].press_power_button = _deaf  # type: ignore[method-assign]
        await it.wants(revision=11, request=request(RequestKind.REBOOT))
        it.hooks.acts.clear()
        assert (await _lose_events(it, lost)).answered_request == 0
        await asyncio.sleep(20)
        report = await it.later()
        assert report.answered_request == 1
        assert report.request_fault is not None
        assert report.request_fault.code == "reboot_unseen"
        assert it.hooks.acts == ["end_reboot"]


@pytest.mark.parametrize("lost", ["agent", "libvirtd"])
async def test_a_guest_that_shuts_down_slowly_still_boots_again(lost: str, monkeypatch) -> None:
    monkeypatch.setattr("agent.simulated.guest.POWER_OFF_S", 15)
    async with node() as it:
        await it.wants()
        await it.wants(revision=11, request=request(RequestKind.REBOOT))
        assert (await _lose_events(it, lost)).answered_request == 0
        await asyncio.sleep(15)
        report = await it.later()
        assert (report.power, report.answered_request) == (ObservedPower.RUNNING, 1)
        assert (report.request_fault, it.state.domains[VM].info().reboots) == (None, 1)


async def test_a_guest_that_does_not_reboot_can_be_reset() -> None:
    async with node() as it:
        await it.wants()
        it.state.domains[VM].press_power_button = _deaf  # type: ignore[method-assign]
        await it.wants(revision=11, request=request(RequestKind.REBOOT))
        report = await it.wants(revision=12, request=request(RequestKind.RESET, number=2))
        assert (report.answered_request, report.request_fault) == (2, None)
        assert it.hooks.acts[-3:] == ["reboot", "reset", "end_reboot"]


def _deaf(outcome: str) -> None:
    """Ignore the power button, as a guest without ACPI does."""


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


async def test_a_newer_wish_is_followed_while_an_older_one_is_worked_on() -> None:
    async with node() as it:
        it.hooks.hold_after["define"] = asyncio.Event()
        it.agent.take(desired())
        await asyncio.sleep(1)
        it.agent.take(desired(revision=11, intent=Intent.STOP, permitted=False))
        it.agent.take(desired(revision=10))
        it.hooks.hold_after.pop("define").set()
        report = await it.later()
        assert (report.power, report.revision) == (ObservedPower.STOPPED, 11)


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


async def test_a_desired_state_of_a_newer_release_is_not_guessed_at() -> None:
    async with node() as it:
        order: Desired = desired(intent=Intent.UNKNOWN)
        it.agent.take(order)
        report = await it.later()
        assert report.power is ObservedPower.ABSENT
        assert it.hooks.acts == []
