"""Tests how a drain treats a stopped or crashed VM, depending on its node's agent."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from controlplane.commands.vm.crash_backoff import RESTART_CAP
from controlplane.sagas.drain import (
    CRASHES_MAX,
    REASON_CHARS_MAX,
    RESTART_GRACE,
    DrainAction,
    DrainActionKind,
    action_when_stopped,
    shorten,
)
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.snapshot import build_snapshot
from shared.derived.problems import problem
from shared.derived.states import VmAction
from shared.model import DiskSpec, Node, ObservedPower, Power
from shared.parts.inventory import MigrationFacts
from tests.worlds.core.world import INVENTORY, CoreWorld

ABLE = replace(INVENTORY, migration=MigrationFacts(address="a", relay="a:1", tls=True))


def fates(node: Node, *powers: Power, **spec: Any) -> list[DrainActionKind]:
    """Return what becomes of a VM on ``node`` that came to have each of these powers."""
    found = []
    for power in powers:
        world = CoreWorld()
        vm_id = world.running(**spec)
        if power is Power.STOPPED:
            world.act(vm_id, VmAction.STOP)
            world.report(vm_id, ObservedPower.STOPPED)
        vm = world.vm(vm_id)
        planner = Planner(build_snapshot([node], [vm], SchedulerSettings()))
        planned = action_when_stopped(
            replace(node, id=world.node_id), vm, planner, world.clock.now()
        )
        found.append(DrainActionKind.MOVE if planned is None else planned.kind)
    return found


def test_a_vm_at_rest_without_disks_is_let_go() -> None:
    node = replace(CoreWorld().node(), inventory=ABLE)
    assert fates(node, Power.STOPPED, Power.RUNNING) == [
        DrainActionKind.RELEASE,
        DrainActionKind.MOVE,
    ]


def test_drain_leaves_a_stopped_vm_with_a_local_disk() -> None:
    node = replace(CoreWorld().node(), inventory=ABLE)
    disks = (DiskSpec(name="root", size_gib=1),)
    assert fates(node, Power.STOPPED, disks=disks) == [DrainActionKind.STAY]


def test_drain_leaves_a_stopped_vm_whose_newest_data_is_in_a_foreign_file() -> None:
    world = CoreWorld()
    vm_id = world.running()
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, ObservedPower.STOPPED, fault=problem("disk_elsewhere", "see bak.qcow2"))
    node, vm = replace(world.node(), inventory=ABLE), world.vm(vm_id)
    planner = Planner(build_snapshot([node], [vm], SchedulerSettings()))
    planned = action_when_stopped(node, vm, planner, world.clock.now())
    assert planned is not None
    assert planned.kind is DrainActionKind.STAY
    assert "bak.qcow2" in planned.reason


def test_an_agent_that_does_not_know_how_to_let_go_is_not_waited_for() -> None:
    for inventory in (INVENTORY, None):
        node = replace(CoreWorld().node(), inventory=inventory)
        assert fates(node, Power.STOPPED, Power.RUNNING) == [
            DrainActionKind.STAY,
            DrainActionKind.MOVE,
        ]


def crashed(crashes: int, after: timedelta) -> DrainAction | None:
    """Return what becomes of a VM with a local disk, so long after its restart came to be due."""
    world = CoreWorld()
    vm_id = world.running(disks=(DiskSpec(name="root", size_gib=1),))
    for _ in range(crashes - 1):
        world.report(vm_id, ObservedPower.CRASHED)
        world.permit(vm_id)
    world.report(vm_id, ObservedPower.CRASHED)
    vm = world.vm(vm_id)
    assert vm.status.crashes == crashes
    assert vm.status.not_before is not None
    node = replace(world.node(), inventory=ABLE)
    planner = Planner(build_snapshot([node], [vm], SchedulerSettings()))
    return action_when_stopped(node, vm, planner, vm.status.not_before + after)


def test_drain_waits_for_a_crashed_vm_that_is_about_to_restart() -> None:
    just_before = RESTART_GRACE - timedelta(seconds=1)
    for crashes in (1, CRASHES_MAX):
        for after in (-timedelta(seconds=1), just_before):
            planned = crashed(crashes, after)
            assert planned is not None
            assert (planned.kind, "once it runs again" in planned.reason) == (
                DrainActionKind.WAIT,
                True,
            )


def test_drain_leaves_a_vm_that_keeps_crashing_or_does_not_restart() -> None:
    for crashes, after in ((1, RESTART_GRACE), (CRASHES_MAX + 1, -RESTART_CAP)):
        planned = crashed(crashes, after)
        assert planned is not None
        assert (planned.kind, "stops after each start" in planned.reason) == (
            DrainActionKind.STAY,
            True,
        )


def test_a_long_reason_is_shortened_and_says_where_all_of_it_is() -> None:
    assert shorten("x" * REASON_CHARS_MAX, "op-1") == "x" * REASON_CHARS_MAX
    shortened = shorten("x" * 100_000, "op-1")
    assert len(shortened) < 2 * REASON_CHARS_MAX
    assert shortened.endswith("novacron op show op-1)")
