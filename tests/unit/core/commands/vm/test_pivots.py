"""Tests how a VM's record grants a pivot, and takes its result beside other changes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.commands.vm import moved_disks
from shared.derived.problems import problem
from shared.model import ObservedPower
from shared.parts.disk_moves import PivotRequest, PivotResult
from tests.worlds.commands.disks import discarded, files, made, snapshot, vm_id, world
from tests.worlds.core.world import CoreWorld

__all__ = ["vm_id", "world"]

RUNNING = ObservedPower.RUNNING
ASKED = PivotRequest(disk="root", change=1)


@pytest.fixture(autouse=True)
def two_files(world: CoreWorld, vm_id: str) -> None:
    snapshot(world, vm_id, "one")
    made(world, vm_id)


@pytest.mark.parametrize("is_rolled_back", [False, True])
@pytest.mark.parametrize(
    ("is_overlay", "is_made", "top"),
    [
        (False, True, ["root+2"]),
        (True, True, ["root+1", "root+2"]),
        (False, False, ["root+1"]),
        (True, False, ["root+1"]),
    ],
)
def test_result_updates_a_snapshot_that_was_requested_meanwhile(
    world: CoreWorld,
    vm_id: str,
    is_overlay: bool,
    is_made: bool,
    top: list[str],
    is_rolled_back: bool,
) -> None:
    world.report(vm_id, RUNNING, pivot_request=replace(ASKED, is_overlay=is_overlay))
    snapshot(world, vm_id, "two")
    world.report(
        vm_id,
        RUNNING,
        pivot_result=PivotResult(change=2, is_made=is_made),
        disk_change=3,
        disk_fault=problem("disks_refused", "no") if is_rolled_back else None,
    )
    state = world.vm(vm_id).disks
    assert state.pivot is None
    if is_rolled_back:
        assert (files(world, vm_id)["root"], discarded(world, vm_id)) == (
            ["root", *top],
            ["root+3"],
        )
    else:
        assert files(world, vm_id)["root"] == ["root", *top, "root+3"]
        assert state.snapshots[-1].files[0].files == state.files[0].files[:-1]


def test_result_of_an_earlier_pivot_closes_no_later_one(world: CoreWorld, vm_id: str) -> None:
    world.report(vm_id, RUNNING, pivot_request=ASKED)
    given_up, again = PivotResult(change=2, is_made=False), replace(ASKED, change=2)
    for _ in range(2):
        world.report(vm_id, RUNNING, pivot_result=given_up, pivot_request=again)
    pivot = world.vm(vm_id).disks.pivot
    assert pivot is not None
    assert pivot.new.endswith("root+3.qcow2")


def test_files_of_the_guest_do_not_preempt_the_result(world: CoreWorld, vm_id: str) -> None:
    world.report(vm_id, RUNNING, pivot_request=ASKED)
    before = world.vm(vm_id).disks
    assert before.pivot is not None
    world.report(vm_id, RUNNING, disk_files=((before.pivot.new,),))
    assert world.vm(vm_id).disks == before


@pytest.mark.parametrize("why", ["outdated", "changing", "crashed", "upgrade"])
def test_no_pivot_is_granted(
    world: CoreWorld, vm_id: str, why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    request = replace(ASKED, change={"outdated": 0, "changing": 2}.get(why, 1))
    if why == "changing":
        snapshot(world, vm_id, "two")
    if why == "upgrade":
        monkeypatch.setattr(moved_disks, "has_level", lambda _, level: level <= TOPOLOGY_LEVEL)
    power = ObservedPower.CRASHED if why == "crashed" else RUNNING
    world.report(vm_id, power, pivot_request=request)
    assert world.vm(vm_id).disks.pivot is None
