"""Tests VMs whose disks are in files that other tools have put over them."""

from __future__ import annotations

import asyncio

import pytest

from agent.simulated.disks import SimulatedDisks
from agent.storage.disk_changes import DISKS_PERIOD_S
from agent.vm.reconciler import RESYNC_PERIOD_S
from shared.errors import HypervisorError
from shared.messages.protocol import Intent
from shared.model import ObservedPower
from shared.parts.guest_requests import GuestRequest, RequestKind
from tests.worlds.agent.agent_world import VM, node
from tests.worlds.agent.drift import GIVEN, NEW, ROOT, create_overlay, made_of

pytestmark = pytest.mark.virtual_clock


async def test_a_vm_starts_with_the_file_that_another_tool_has_put_over_its_disk() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        create_overlay(it, "of-the-next-night")
        it.state.guest_powers_off(VM)
        report = await it.wants(revision=11, generation=2, **GIVEN)
        assert (it.power(), report.fault) == (ObservedPower.RUNNING, None)
        assert it.state.domains[VM].disks["vda"].name == "of-the-next-night"
        assert report.differences is not None
        assert f"novacron vm merge {VM}" in report.differences[0].message


async def test_foreign_overlay_is_merged_only_on_request() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        await asyncio.sleep(2 * RESYNC_PERIOD_S)
        assert it.state.domains[VM].disks["vda"].name == "vm-1-root.bak"
        request = GuestRequest(number=1, kind=RequestKind.MERGE, generation=1)
        report = await it.wants(revision=11, request=request, **GIVEN)
        assert (report.answered_request, report.request_fault) == (1, None)
        assert report.differences == ()
        assert it.state.domains[VM].disks["vda"].name == ROOT
        assert "vm-1-root.bak" not in it.state.storage.pool("default")


async def test_a_merge_that_fails_says_why_and_leaves_the_guest_alone() -> None:
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        it.hooks.refuse["merge_down"] = HypervisorError("Permission denied")
        request = GuestRequest(number=1, kind=RequestKind.MERGE, generation=1)
        report = await it.wants(revision=11, request=request, **GIVEN)
        assert report.answered_request == 1
        assert report.request_fault is not None
        assert report.request_fault.detail == "Permission denied"
        assert it.power() is ObservedPower.RUNNING


async def test_a_disk_is_not_called_as_recorded_because_its_domain_was_undefined() -> None:
    """The leader would let the VM start on another node, which lacks the newer file."""
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        await asyncio.sleep(2 * RESYNC_PERIOD_S)
        it.state.guest_powers_off(VM)
        report = await it.wants(revision=11, intent=Intent.STOP, **GIVEN)
        assert [each.code for each in report.differences or ()] == ["disk_elsewhere"]
        del it.state.domains[VM]
        await asyncio.sleep(2 * RESYNC_PERIOD_S)
        assert it.reports[-1].differences is None
        await it.driver.delete_volume("default", "vm-1-root.bak")
        await asyncio.sleep(2 * RESYNC_PERIOD_S)
        assert it.reports[-1].differences == ()


async def test_a_file_over_a_later_one_of_ours_is_not_taken_for_ours() -> None:
    """By default libvirt names it like the one below, which a backup tool may still read."""
    theirs = NEW.replace(".qcow2", ".bak")
    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        two_files = GIVEN | {"disks": made_of(ROOT, NEW)}
        report = await it.wants(revision=11, **two_files, disks_change=True)
        assert (report.disk_change, report.disk_fault) == (1, None)
        await it.wants(revision=12, **two_files)
        create_overlay(it, theirs)
        it.hooks.acts.clear()
        await asyncio.sleep(2 * RESYNC_PERIOD_S)
        assert "merge_files" not in it.hooks.acts
        assert [each.code for each in it.reports[-1].differences or ()] == ["disk_elsewhere"]
        it.state.guest_powers_off(VM)
        report = await it.wants(revision=13, generation=2, **two_files)
        assert (it.power(), report.fault) == (ObservedPower.RUNNING, None)
        assert it.state.domains[VM].disks["vda"].name == theirs


async def test_a_merge_begins_once_for_each_request(monkeypatch: pytest.MonkeyPatch) -> None:
    begun: list[bool] = []

    async def merge_down(*_: object, begins: bool) -> None:
        begun.append(begins)

    async with node() as it:
        await it.wants(**GIVEN | {"has_run": False})
        create_overlay(it)
        monkeypatch.setattr(SimulatedDisks, "merge_down", merge_down)
        for number in (1, 2):
            begun.clear()
            request = GuestRequest(number=number, kind=RequestKind.MERGE, generation=1)
            await it.wants(revision=10 + number, request=request, **GIVEN)
            await asyncio.sleep(5 * DISKS_PERIOD_S)
            assert len(begun) > 2
            assert begun == [True, *[False] * (len(begun) - 1)]
