"""Tests requests to reset, shut down and reboot a guest, on the simulated hypervisor."""

from __future__ import annotations

import asyncio

import pytest

from shared.messages.protocol import Intent
from shared.model import BootSpec, ObservedPower
from shared.parts.guest_requests import GuestRequest, RequestKind
from tests.worlds.agent.agent_world import A_WHILE_S, VM, node
from tests.worlds.core.world import desired, spec

pytestmark = pytest.mark.virtual_clock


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


@pytest.mark.parametrize(
    ("kind", "intent", "acts"),
    [
        (RequestKind.SHUTDOWN, Intent.STOP, ["shutdown", "shutdown", "stop"]),
        (RequestKind.REBOOT, Intent.RUN, ["reboot", "reboot", "end_reboot"]),
    ],
)
async def test_a_request_keeps_its_times_while_the_vm_has_an_earlier_timer(kind, intent, acts):
    async with node() as it:
        await it.wants()
        it.state.domains[VM].press_power_button = _deaf
        it.hooks.acts.clear()
        it.agent._queue.add_after(VM, 2)
        it.agent.take(
            desired(revision=11, intent=intent, permitted=False, request=request(kind)),
        )
        await asyncio.sleep(10.5)
        assert it.hooks.acts == acts[:2]
        await asyncio.sleep(10)
        assert it.hooks.acts[:3] == acts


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


async def test_a_guest_that_ignores_a_soft_shutdown_is_never_forced() -> None:
    async with node() as it:
        # Its guest agent would shut it down, if that were asked.
        boot = BootSpec(kernel="tiny-kernel", cmdline="nova.agent")
        await it.wants(spec=spec(boot=boot))
        it.state.domains[VM].press_power_button = _deaf  # type: ignore[method-assign]
        await it.wants(
            revision=11, spec=spec(boot=boot), request=request(RequestKind.SOFT_SHUTDOWN)
        )
        await asyncio.sleep(60)
        report = await it.later()
        assert (report.power, report.answered_request) == (ObservedPower.RUNNING, 1)
        assert it.hooks.acts == ["define", "start", "shutdown", "shutdown"]
