"""Tests that no VM waits for ever, whatever others wait for and whatever fails."""

from __future__ import annotations

from typing import Any

import pytest

from controlplane.commands.transaction import Command
from controlplane.commands.vm.attempts import BindVm, PermitStart
from controlplane.reconcilers.placement import placement, starts
from shared.derived.states import VmAction
from shared.errors import Overloaded
from shared.model import Node, ObservedPower, Vm
from shared.parts.spec_parts import GroupRule, PlacementSpec
from tests.worlds.core.reconcilers import Term


async def test_a_vm_gets_its_turn_though_others_never_fit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(placement, "PLACEMENTS_PER_PASS_MAX", 3)
    term = Term()
    big = term.world.running("big", memory_mib=9000)
    for number in range(7):
        term.world.create(f"huge-{number}", memory_mib=10**6)
    last, _ = term.world.create("last", memory_mib=9000)
    for _ in range(3):
        await term.place.reconcile()
    term.world.act(big, VmAction.STOP)
    term.world.report(big, ObservedPower.STOPPED)
    for number in range(4):
        # Something that could help one of them changes before each pass.
        small = term.world.running(f"small-{number}", memory_mib=64)
        term.world.act(small, VmAction.STOP)
        term.world.report(small, ObservedPower.STOPPED)
        await term.place.reconcile()

    assert term.world.vm(last).status.node is not None


async def test_a_vm_refused_beside_another_is_tried_again_if_that_one_gets_no_place() -> None:
    term = Term()
    first, _ = term.world.create("first", memory_mib=9000)
    second, _ = term.world.create("second", memory_mib=9000)

    def too_busy(command: Command[Any]) -> None:
        if isinstance(command, BindVm):
            raise Overloaded("too many changes wait")

    term.before = too_busy
    with pytest.raises(Overloaded):
        await term.place.reconcile()
    term.before = lambda command: None
    term.world.act(first, VmAction.STOP)
    await term.place.reconcile()

    assert term.world.vm(second).status.node is not None


async def test_a_vm_is_tried_again_when_the_group_that_it_follows_is_gone() -> None:
    term = Term()
    beside = PlacementSpec(affinity=(GroupRule(group="db", hard=True),))
    term.world.running("member", memory_mib=9000, placement=beside)
    follower, _ = term.world.create("follower", memory_mib=9000, placement=beside)
    other = term.world.join("n2")
    term.sessions.connect(other)
    await term.place.reconcile()
    assert term.world.vm(follower).status.node is None

    term.state.remove(Node, term.world.node_id)
    await term.place.reconcile()
    assert term.world.vm(follower).status.node == other


async def test_a_vm_follows_its_group_as_soon_as_that_runs_where_there_is_room() -> None:
    term = Term()
    beside = PlacementSpec(affinity=(GroupRule(group="db", hard=True),))
    term.world.running("member", memory_mib=9000, placement=beside)
    follower, _ = term.world.create("follower", memory_mib=9000, placement=beside)
    other = term.world.join("n2")
    term.sessions.connect(other)
    await term.place.reconcile()
    assert term.world.vm(follower).status.node is None

    small, _ = term.world.create("small", memory_mib=64, placement=beside)
    term.world.apply(BindVm(vm_id=small, node_id=other, by=placement.Author("user"), check=_any))
    await term.place.reconcile()
    assert term.world.vm(follower).status.node == other


async def test_waiting_vm_is_not_planned_again_while_nothing_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    term = Term()
    term.world.create(memory_mib=10**6)
    await term.place.reconcile()
    await term.place.reconcile()
    monkeypatch.setattr(term.capacity, "planner", None)
    await term.place.reconcile()


def _any(*_: object) -> None:
    """Let a VM be bound wherever it is."""


async def test_a_start_that_does_not_fit_is_tried_again_once_something_has_changed() -> None:
    term = Term()
    first = term.world.running("first", memory_mib=9000)
    term.world.act(first, VmAction.STOP)
    term.world.report(first, ObservedPower.STOPPED)
    second = term.world.running("second", memory_mib=9000)
    term.world.act(first, VmAction.START)
    await term.starts.reconcile()
    tried = term.count(PermitStart)
    await term.starts.reconcile()
    assert term.count(PermitStart) == tried, "nothing has changed"

    term.world.act(second, VmAction.STOP)
    term.world.report(second, ObservedPower.STOPPED)
    await term.starts.reconcile()
    assert term.world.vm(first).status.generation == 2


async def test_a_vm_that_is_deleted_while_others_start_is_left_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(starts, "TOGETHER_MAX", 1)
    term = Term()
    first, second = (term.world.create(name)[0] for name in ("first", "second"))
    await term.place.reconcile()

    def delete_other(command: Command[Any]) -> None:
        term.state.remove(Vm, second)

    term.before = delete_other
    await term.starts.reconcile()
    assert term.world.vm(first).status.generation == 1
