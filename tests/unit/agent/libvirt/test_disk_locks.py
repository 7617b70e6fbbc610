"""Tests starts that the lock of a disk refuses: they are tried again, and are no crash."""

from __future__ import annotations

import libvirt
import pytest

from agent.libvirt.connection import hypervisor_error
from shared.derived.problems import problem_of
from shared.derived.states import VmAction
from shared.errors import DiskLocked, HypervisorError
from shared.model import AttemptState, ObservedPower, Power
from shared.parts.spec_parts import HaSpec
from tests.worlds.agent.agent_world import node
from tests.worlds.core.world import CoreWorld

QEMU_SAYS = "internal error: process exited while connecting to monitor: -blockdev …: "
LOCKED = DiskLocked("a disk is still locked")


@pytest.mark.parametrize(
    ("code", "text", "locked"),
    [
        (libvirt.VIR_ERR_RESOURCE_BUSY, "resource busy: Lockspace resource 'a' is locked", True),
        (libvirt.VIR_ERR_INTERNAL_ERROR, f'{QEMU_SAYS}Failed to get "write" lock', True),
        (libvirt.VIR_ERR_INTERNAL_ERROR, f'{QEMU_SAYS}Failed to get shared "write" lock', True),
        (libvirt.VIR_ERR_INTERNAL_ERROR, f"{QEMU_SAYS}Failed to lock byte 100", True),
        (libvirt.VIR_ERR_INTERNAL_ERROR, f"{QEMU_SAYS}Permission denied", False),
        (libvirt.VIR_ERR_SYSTEM_ERROR, "Unable to set XATTR: No space left on device", False),
        (libvirt.VIR_ERR_OPERATION_TIMEOUT, "cannot acquire state change lock", False),
    ],
)
def test_a_locked_disk_is_told_from_other_refusals(code: int, text: str, locked: bool) -> None:
    error = libvirt.libvirtError(text)
    # Its constructor takes the text of the last error in this thread, if there was one.
    error.args = (text,)
    error.err = (code, 0, text, 0, "", "", "", 0, 0)
    assert isinstance(hypervisor_error(error), DiskLocked) is locked
    assert ("free some space" in str(hypervisor_error(error))) is ("No space" in text)


@pytest.mark.virtual_clock
async def test_the_agent_reports_the_lock_and_starts_the_next_generation() -> None:
    async with node() as it:
        it.hooks.refuse["start"] = LOCKED
        report = await it.wants()
        assert (report.power, report.permit_used) == (ObservedPower.FAILED, True)
        assert report.fault == problem_of(LOCKED)
        it.hooks.refuse.clear()
        assert (await it.wants(generation=2, revision=11)).power is ObservedPower.RUNNING


@pytest.mark.parametrize("restart", [True, False])
def test_a_locked_disk_is_tried_again_and_fails_no_operation(*, restart: bool) -> None:
    world = CoreWorld()
    vm_id, operation_id = world.create(ha=HaSpec(restart=restart))
    world.bind(vm_id)
    for _ in range(20):
        world.permit(vm_id)
        world.report(vm_id, ObservedPower.FAILED, fault=problem_of(LOCKED))
        vm = world.vm(vm_id)
        assert vm.status.attempt is not None
        assert (vm.status.attempt.state, vm.status.crashes) == (AttemptState.ENDED, 0)
        assert vm.spec.power is Power.RUNNING
        assert vm.status.not_before is not None
        assert 0 < (vm.status.not_before - world.clock.at).total_seconds() <= 5
        assert operation_id in world.state.operations
    world.permit(vm_id)
    world.report(vm_id, ObservedPower.RUNNING)
    assert world.ended(operation_id).error is None


def test_failed_start_without_a_disk_lock_counts_as_a_crash() -> None:
    world = CoreWorld()
    vm_id = world.running()
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, ObservedPower.STOPPED)
    world.act(vm_id, VmAction.START)
    world.permit(vm_id)
    world.report(vm_id, ObservedPower.FAILED, fault=problem_of(HypervisorError("no")))
    assert world.vm(vm_id).status.crashes == 1


def test_a_lock_that_lasts_is_tried_less_often() -> None:
    world = CoreWorld()
    vm_id, _ = world.create()
    world.bind(vm_id)
    waits = []
    for _ in range(60):
        world.permit(vm_id)
        world.report(vm_id, ObservedPower.FAILED, fault=problem_of(LOCKED))
        until = world.vm(vm_id).status.not_before
        assert until is not None
        waits.append(round((until - world.clock.at).total_seconds()))
        world.clock.at = until
    assert waits[0] == 5
    assert waits[-1] == 60
    world.permit(vm_id)
    world.report(vm_id, ObservedPower.RUNNING)
    assert world.vm(vm_id).status.locked_since is None
