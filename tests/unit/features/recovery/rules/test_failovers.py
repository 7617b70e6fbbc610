"""Tests when the recovery site fails over, from which copy, and what it tells the source."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.features.recovery import wire
from controlplane.features.recovery.commands.failovers import refusals
from controlplane.features.recovery.commands.members import (
    AnswerSource,
    FollowListing,
    LeavePlan,
    NoteContact,
    NoteUnmarked,
)
from controlplane.features.recovery.commands.standby_vms import BeginCopy, retained
from controlplane.features.recovery.rules import chosen_copy, recovery_of
from controlplane.features.recovery.states import state_of
from shared.journals.peers import MovedVolume, TransitStage
from shared.journals.recovery import FAILOVER, MIGRATE
from shared.model import Node, NodeState, Power
from shared.parts.restores import NodeRecovery, Restored, UnrecordedVm
from shared.records.peering.recovery import RecoverySource
from shared.records.standbys import StandbySeries
from shared.records.volumes import Volume
from tests.worlds.commands.replication import MARK, PLAN, begin
from tests.worlds.commands.transit import ROME, ROOT, Automatic
from tests.worlds.core.world import BORN


def contact(**result):
    return lambda world: world.apply(NoteContact(cell=ROME.cell, **result))


def restore(world) -> None:
    restored = Restored(backup_at=BORN, at=BORN, recovering=False, awaits_review=True)
    world.put(replace(world.cluster, restored=restored))


def confirm_without_reports(world) -> None:
    world.put(replace(world.cluster, restored=Restored(backup_at=BORN, at=BORN, recovering=False)))


def report_unreadable_vm(world) -> None:
    confirm_without_reports(world)
    reported = NodeRecovery(told=world.cluster.epoch, vms=(UnrecordedVm(id="vm-unknown"),))
    for stored in list(world.state.nodes.values()):
        world.put(replace(stored.record, recovery=reported))


def reclaim_after_start(world) -> None:
    world.apply(world.decide_failover(world.standby().newest))
    member = world.member()
    listed = wire.ListedVm(
        vm="vm-web", name="web", plans=(PLAN.id,), digest="", reclaimed=member.vm
    )
    world.apply(
        FollowListing(peer=ROME.peer, cell=ROME.cell, listed=listed, mark="", before=member)
    )


def silence_node(world) -> None:
    node = world.state.find(Node, world.standby().series.node)
    world.put(replace(node, state=NodeState.SILENT))


def hand_over(world) -> None:
    vm = world.standby().vm
    world.put(replace(vm, transit=replace(vm.transit, stage=TransitStage.RECEIVED)))


def start_stages(world) -> None:
    world.put(replace(recovery_of(world.state, PLAN.id), phase="start"))


STEPS = {
    "answers": contact(epoch=1),
    "fails": contact(problem="timeout"),
    "refuses": contact(refusal="unknown credential"),
    "a minute": lambda world: world.age(minutes=1),
    "silent": lambda world: (STEPS["fails"](world), world.age(minutes=2)),
    "unmarked": lambda world: world.put(replace(world.member(), is_marked=False)),
    "no copy": lambda world: world.put(replace(world.standby().series, copies=())),
    "restored": restore,
    "unreported": confirm_without_reports,
    "node away": silence_node,
    "handover": hand_over,
    "migration": lambda world: world.apply(begin(MIGRATE)),
    "failover": lambda world: world.apply(begin(FAILOVER)),
    "stages": start_stages,
    "decided": lambda world: world.decide_failover(world.standby().newest),
    "no mark listed": lambda world: world.apply(NoteUnmarked(member_id=world.member().id)),
    "unreadable": report_unreadable_vm,
    "reclaimed": reclaim_after_start,
    "leaves": lambda world: world.apply(LeavePlan(member_id=world.member().id)),
}


def play(world, steps: str) -> None:
    world.replicated()
    for step in steps.split(", "):
        STEPS[step](world)


@pytest.mark.parametrize(
    ("kind", "steps", "refusal"),
    [
        (FAILOVER, "silent", ""),
        (FAILOVER, "fails, a minute, fails, a minute", ""),
        (FAILOVER, "silent, decided, answers", ""),
        (FAILOVER, "answers", "still answers"),
        (FAILOVER, "fails, a minute", "two minutes"),
        (FAILOVER, "silent, answers, fails, a minute", "two minutes"),
        (FAILOVER, "refuses, silent", "has refused"),
        (FAILOVER, "silent, unmarked", "usable copy"),
        (FAILOVER, "no mark listed, silent", "usable copy"),
        (FAILOVER, "handover, no mark listed, silent", ""),
        (FAILOVER, "silent, no copy", "usable copy"),
        (FAILOVER, "silent, restored", "restore-review"),
        (FAILOVER, "migration, silent", "in progress"),
        (MIGRATE, "answers", ""),
        (MIGRATE, "no copy", ""),
        (MIGRATE, "fails", "must answer"),
        (MIGRATE, "refuses", "must answer"),
        (MIGRATE, "handover", "not settled"),
        (MIGRATE, "decided", "usable copy"),
    ],
)
def test_recovery_begins_only_without_a_refusal(world, kind, steps, refusal):
    play(world, steps)

    found = "; ".join(refusals(world.state, PLAN, kind, None, world.clock.now()))

    assert (refusal in found, bool(found)) == (True, bool(refusal))
    if refusal:
        assert refusal in str(world.refused(begin(kind)))


@pytest.mark.parametrize(
    ("steps", "told"),
    [
        ("answers", "boots only"),
        ("migration", "boots only"),
        ("decided", "failover"),
        ("silent, failover, decided, stages", "failover"),
        ("leaves", "drop the mark"),
        ("decided, leaves", "failover"),
        ("handover, leaves", "boots only"),
        ("migration, leaves", "boots only"),
        ("silent, failover", "nothing"),
        ("restored", "nothing"),
        ("unreported", "nothing"),
        ("unreadable", "nothing"),
        ("reclaimed", "drop the mark"),
        ("node away, leaves", "boots only"),
    ],
)
def test_source_is_answered_only_after_a_commit(world, steps, told):
    play(world, steps)
    marks, revision = {"vm-web": MARK.operation}, world.state.revision
    answer = AnswerSource(cell=ROME.cell, listing=wire.Listing(epoch=1, marks=marks))
    if told == "nothing":
        world.refused(answer)
        return

    verdicts = world.apply(answer)

    assert any(stored.revision > revision for stored in world.state.all_of(RecoverySource))
    assert verdicts.failovers == ({"vm-web": world.member().vm} if told == "failover" else {})
    assert verdicts.dropped == (marks if told == "drop the mark" else {})


@pytest.mark.parametrize(
    ("keep", "ages", "kept"),
    [
        (1, [0], []),
        (3, [1, 0], [1, 0]),
        (3, [2, 1, 0], [1, 0]),
        (3, [2, 0.5, 0], [2, 0.5]),
        (2, [0.5, 0], [0.5]),
        (2, [3, 2, 1, 0], [0]),
    ],
)
def test_copy_that_came_before_its_time_is_struck_first(world, keep, ages, kept):
    """Ages are in intervals of the plan."""
    copy, every = world.replicated().newest, timedelta(seconds=PLAN.every_s)
    copies = {age: replace(copy, at=copy.at - age * every) for age in ages}

    found = retained(tuple(copies.values()), replace(PLAN, keep=keep))

    assert found == tuple(copies[age] for age in kept)


def test_vm_that_leaves_its_plan_keeps_its_copies_and_its_hold(world):
    before = world.replicated()

    STEPS["leaves"](world)

    assert world.member() is None
    assert world.state.find(StandbySeries, before.series.id) == before.series
    assert "standby of a VM in rome" in world.transit(before.vm.id).why_held


@pytest.mark.parametrize(
    ("after_s", "index"), [(None, 1), (-1, None), (0, 0), (59, 0), (60, 1), (999, 1)]
)
def test_chosen_copy_is_the_newest_of_that_second_or_earlier(world, after_s, index):
    world.age(seconds=0.5)
    standby = world.replicated(copies=2)
    first = standby.series.copies[0].at.replace(microsecond=0)

    found = chosen_copy(standby, None if after_s is None else first + timedelta(seconds=after_s))

    assert found == (None if index is None else standby.series.copies[index])


@pytest.mark.parametrize("steps", ["silent, failover", "decided", "restored"])
def test_no_copy_displaces_one_that_a_failover_may_use(world, steps):
    member = world.replicated(copies=2).member
    late = world.next_copy()
    for step in steps.split(", "):
        STEPS[step](world)

    world.refused(late)
    world.refused(BeginCopy(member_id=member.id, rests=""))


@pytest.mark.parametrize(
    ("index", "disks", "goes_back"),
    [(0, [("root", 1), ("old", 1)], True), (1, [("root", 2), ("new", 1)], False)],
)
def test_lifted_vm_has_the_disks_of_its_copy(world, index, disks, goes_back):
    world.replicated(disks=(ROOT, replace(ROOT, name="old")))
    world.apply(world.follow(disks=(replace(ROOT, size_gib=2), replace(ROOT, name="new"))))
    world.apply(world.next_copy(at_rest=True))
    before = world.standby()
    lift = world.decide_failover(before.series.copies[index])
    assert "another copy" in str(world.refused(replace(lift, copy=before.series.copies[1 - index])))

    world.apply(lift)

    vm = world.vm(before.vm.id)
    assert [(disk.name, disk.size_gib) for disk in vm.spec.disks] == disks
    assert (vm.transit, vm.spec.power, vm.recovered_from.vm) == (None, Power.RUNNING, "vm-web")
    assert (vm.generation_id != before.vm.generation_id) is goes_back
    assert not world.state.standby_series_of(vm.id)


@pytest.mark.parametrize("new_name", ["a", "b"])
@pytest.mark.parametrize("index", [0, 1])
def test_volume_is_made_only_of_a_copy_of_that_volume(world, index, new_name):
    def attach(volume_id: str, name: str) -> None:
        follow = world.follow(disks=(ROOT, replace(ROOT, name="vdb")))._command
        spec = follow.found.spec
        spec = replace(spec, disks=(ROOT, replace(spec.disks[1], volume=volume_id)))
        found = replace(follow.found, spec=spec, volumes=(MovedVolume(disk="vdb", name=name),))
        world.apply(Automatic(replace(follow, found=found)))

    def state() -> str:
        return state_of(world.state, PLAN, world.member(), world.clock.now())[0]

    world.replicated(copies=0)
    attach("volume-1", "a")
    world.apply(world.next_copy())
    attach("volume-2", new_name)
    before_copy = state()
    world.apply(world.next_copy())
    after_copy, standby = state(), world.standby()

    world.apply(world.decide_failover(standby.series.copies[index]))

    assert [stored.record.name for stored in world.state.all_of(Volume)] == [new_name] * index
    assert [disk.name for disk in world.vm(standby.vm.id).spec.disks] == ["root", "vdb"]
    assert (before_copy, after_copy) == ("outdated", "current")


def test_hold_is_not_lifted_without_a_failover(world):
    lift = world.decide_failover(world.replicated().newest)
    world.put(replace(world.member(), failover=None))

    world.refused(lift)
