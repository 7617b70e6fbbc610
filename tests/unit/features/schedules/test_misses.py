"""Tests that a run tries a snapshot again, and reports the VMs that it has missed."""

import pytest
from msgspec.structs import replace

from controlplane.features.schedules.reconcilers import RunSchedules
from controlplane.features.schedules.services.misses import schedule_figures
from shared.derived.problems import problem
from shared.journals.backups import BackupClaim
from shared.model import DiskSpec, NodeState, ObservedPower
from shared.parts.attachments import DiskFiles, VmSnapshot
from shared.records.vm_schedules import VmSchedule
from tests.worlds.cli.fixtures import cell
from tests.worlds.features.office import HOURLY, office

__all__ = ["cell", "office"]


def with_disks(office, *names):
    for name in names:
        office.add(name, disks=(DiskSpec(name="root", size_gib=1),))
    office.does(HOURLY)


def refuse(office, name):
    office.report(name, disk_fault=problem("hypervisor", "the pool is full"))
    office.report(name)


def claim(office, name, holder):
    vm = office.vm(name)
    office.put(replace(vm, status=replace(vm.status, backup=holder)))


def missed(office):
    (rows,) = schedule_figures(office.world.state, office.world.clock.now()).values()
    return {cause: count for (_, _, cause), count in rows.items() if count}


def test_restarting_vm_gets_its_snapshot_once_it_runs(office):
    with_disks(office, "a")
    office.report("a", ObservedPower.CRASHED)
    assert office.at("13:00") == []
    office.boot("a")
    assert office.at("13:01") == ["snapshot a"]


def test_refused_snapshot_and_refused_deletion_are_tried_again_after_a_pause(office):
    with_disks(office, "a")
    for hour in ("13", "14"):
        office.at(f"{hour}:00")
        office.report("a")
    for minute, step in ((0, "snapshot a"), (6, "delete_snapshot a")):
        assert office.at(f"15:{minute:02}") == [step]
        refuse(office, "a")
        assert office.at(f"15:{minute + 3:02}") == []
        assert "the pool is full" in office.findings()["schedule_delayed"]["detail"]
        assert office.at(f"15:{minute + 6:02}") == [step]
        office.report("a")
    assert [snapshot.name[-5:] for snapshot in office.vm("a").disks.snapshots] == ["1400z", "1500z"]


def test_snapshot_that_hangs_does_not_hold_up_its_node(office):
    with_disks(office, "a", "b")
    assert office.at("13:00") == ["snapshot a"]
    assert office.at("13:02") == ["snapshot b"]
    office.report("b")
    for hour in ("14", "15"):
        office.at(f"{hour}:00")
        office.report("b")
    assert missed(office) == {"VM busy or at a limit": 1}


@pytest.mark.parametrize(
    "cause", ["node unreachable", "VM busy or at a limit", "refused by the node"]
)
@pytest.mark.parametrize("end", ["snapshot", "stop", "skip"])
def test_two_missed_runs_are_reported_with_their_cause_until_they_end(office, cause, end):
    with_disks(office, "a")
    if cause == "node unreachable":
        office.set_node(NodeState.SILENT)
    elif cause != "refused by the node":
        claim(office, "a", BackupClaim(operation="op-1"))
    for hour, expected in (("13", {}), ("14", {}), ("15", {cause: 1})):
        office.loop = RunSchedules(office.loop._term)
        if office.at(f"{hour}:00"):
            refuse(office, "a")
            office.at(f"{hour}:01")
        assert missed(office) == expected
    assert "a has missed 2 in a row: " in office.findings()["schedule_delayed"]["detail"]

    office.loop = RunSchedules(office.loop._term)
    office.set_node(NodeState.READY)
    claim(office, "a", None)
    if end == "snapshot":
        assert office.at("15:10") == ["snapshot a"]
        assert missed(office), "its node has not taken it yet"
        office.report("a")
    elif end == "stop":
        office.power_off("a")
    else:
        office.does("schedule skip hourly a")
    office.at("16:00" if end == "skip" else "15:11")
    assert missed(office) == {}


def test_stopped_vm_and_excepted_days_are_no_misses(office):
    with_disks(office, "off", "busy")
    office.power_off("off")
    claim(office, "busy", BackupClaim(operation="op-1"))
    office.does("schedule set hourly --except 2026-11-02")
    for clock, day in (("23:00", 1), ("01:00", 2), ("02:00", 2), ("03:00", 2), ("00:00", 3)):
        office.at(clock, day)
    run = office.world.state.named(VmSchedule, "hourly", "default").run
    assert run.missed == {office.vm("busy").id: 1}


def test_misses_are_not_recorded_before_the_upgrade_is_finalized(office):
    with_disks(office, "a")
    office.put(replace(office.world.state.cluster(), schema_level=6))
    for hour in ("13", "14", "15"):
        assert office.at(f"{hour}:00") == ["snapshot a"]
        refuse(office, "a")
    assert office.vm("a").scheduled.refusal is None
    assert missed(office) == {}


def test_files_at_which_snapshots_branch_do_not_stop_a_schedule(office):
    with_disks(office, "a")
    vm, files = office.vm("a"), tuple(f"file-{number}" for number in range(22))
    branches = tuple(
        VmSnapshot(
            id=f"s{fork}",
            name=f"s{fork}",
            created_at=vm.created_at,
            files=(DiskFiles(disk="root", files=(*files[:fork], f"branch-{fork}")),),
        )
        for fork in range(2, 22, 2)
    )
    chain = DiskFiles(disk="root", files=files)
    office.put(replace(vm, disks=replace(vm.disks, files=(chain,), snapshots=branches)))
    assert office.at("13:00") == ["snapshot a"]
