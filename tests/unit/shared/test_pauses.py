"""Tests the pause before a VM that has crashed starts again."""

from __future__ import annotations

from shared.model import ObservedPower
from tests.worlds.core.reconcilers import Term


async def test_a_crashed_vm_waits_for_its_back_off() -> None:
    term = Term()
    vm_id = term.world.running()
    term.world.report(vm_id, ObservedPower.CRASHED)
    await term.starts.reconcile()
    assert term.world.vm(vm_id).status.generation == 1
    term.world.age(seconds=2)
    await term.starts.reconcile()
    assert term.world.vm(vm_id).status.generation == 2


async def test_a_leader_whose_clock_was_ahead_holds_no_vm_back() -> None:
    term = Term()
    vm_id = term.world.running()
    term.world.age(seconds=3600)
    term.world.report(vm_id, ObservedPower.CRASHED)
    term.world.age(seconds=-3600)
    await term.starts.reconcile()
    assert term.world.vm(vm_id).status.generation == 2
