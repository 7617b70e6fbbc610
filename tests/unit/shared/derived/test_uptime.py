"""Tests from when a VM's uptime counts."""

from __future__ import annotations

from controlplane.commands.sagas import unchanged
from controlplane.sagas.migrate import MIGRATION
from shared.derived.uptime import started_at
from shared.model import ObservedPower
from tests.worlds.core.move_world import MoveWorld


def test_live_migration_keeps_the_start_time() -> None:
    world = MoveWorld()
    vm_id, operation_id = world.moving("admit")
    before = started_at(world.vm(vm_id))

    for step in MIGRATION.names:
        world.finish(operation_id, step, world.effects().get(step, unchanged))

    assert world.vm(vm_id).status.node == world.other_id
    assert before is not None
    assert started_at(world.vm(vm_id)) == before


def test_restart_after_a_crash_resets_the_start_time() -> None:
    world = MoveWorld()
    vm_id = world.running()
    world.report(vm_id, ObservedPower.CRASHED)
    assert started_at(world.vm(vm_id)) is None

    world.age(hours=1)
    before = world.clock.at
    world.permit(vm_id)
    world.report(vm_id, ObservedPower.RUNNING)

    assert before < started_at(world.vm(vm_id)) < world.clock.at
