"""Tests batches of reports: the same result as one by one, within a group's size."""

from __future__ import annotations

import random
from typing import Any
from unittest.mock import patch

from msgspec import to_builtins

from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.reports import (
    TOGETHER_WRITES_MAX,
    AppliedReports,
    ObserveVm,
    ObserveVms,
)
from controlplane.store.applier import GROUP_WRITES_MAX
from shared.errors import IllegalTransition
from shared.messages.protocol import VmReport
from shared.model import ObservedPower
from tests.worlds.core.world import CoreWorld

AGENT = Author("agent:n1")


def world_of(count: int) -> tuple[CoreWorld, list[str]]:
    world = CoreWorld()
    return world, [world.running(f"web-{n}") for n in range(count)]


def a_report(vm_id: str, power: ObservedPower, generation: int = 1) -> VmReport:
    return VmReport(
        vm_id=vm_id, generation=generation, power=power, permit_used=True, highest_used=generation
    )


def together(world: CoreWorld, reports: list[VmReport]) -> AppliedReports:
    return world.apply(ObserveVms(node_id=world.node_id, reports=tuple(reports), by=AGENT))


def outcome_of(world: CoreWorld) -> Any:
    """Return records and history without what differs in two runs: ids of events, and dates."""
    history = [
        {k: v for k, v in to_builtins(each).items() if k not in ("id", "at")}
        for each in world.state.history.values()
    ]
    return [world.vm(vm_id).status.power_seen for vm_id in sorted(world.state.vms)], history


def test_batched_vm_reports_give_the_same_result_as_single_ones() -> None:
    powers = (ObservedPower.RUNNING, ObservedPower.PAUSED, ObservedPower.SHUT_OFF)
    for seed in range(20):
        rng = random.Random(seed)
        (one, vm_ids), (other, same_ids) = world_of(6), world_of(6)
        assert len(vm_ids) == len(same_ids)
        choices = [(rng.randrange(6), rng.choice(powers), rng.randrange(3)) for _ in range(8)]
        reports = [a_report(vm_ids[n], power, generation) for n, power, generation in choices]
        rest = list(reports)
        while rest:
            rest = rest[together(one, rest).count :]
        for n, power, generation in choices:
            report = a_report(same_ids[n], power, generation)
            other.apply(ObserveVm(node_id=other.node_id, report=report, by=AGENT))
        assert [h["kind"] for h in outcome_of(one)[1] if "kind" in h] == [
            h["kind"] for h in outcome_of(other)[1] if "kind" in h
        ]
        assert outcome_of(one)[0] == outcome_of(other)[0]


def test_vm_reports_without_news_write_nothing() -> None:
    world, vm_ids = world_of(50)
    transaction = Transaction(world.state, world.ids, world.clock.now())
    reports = tuple(a_report(vm_id, ObservedPower.RUNNING) for vm_id in vm_ids)
    taken = ObserveVms(node_id=world.node_id, reports=reports, by=AGENT).decide(transaction)
    assert taken == AppliedReports(50, ())
    assert transaction.size() == 0


def test_vm_reports_beyond_the_size_of_a_group_are_left_for_the_next() -> None:
    world, vm_ids = world_of(100)
    rest = [a_report(vm_id, ObservedPower.PAUSED) for vm_id in vm_ids]
    rounds = 0
    while rest:
        transaction = Transaction(world.state, world.ids, world.clock.now())
        command = ObserveVms(node_id=world.node_id, reports=tuple(rest), by=AGENT)
        assert command.decide(transaction).count > 0
        assert transaction.size() <= GROUP_WRITES_MAX
        rest = rest[together(world, rest).count :]
        rounds += 1
    assert rounds > 100 * 2 / (2 * TOGETHER_WRITES_MAX)
    assert {world.vm(vm_id).status.power_seen for vm_id in vm_ids} == {ObservedPower.PAUSED}


def test_failing_vm_report_leaves_no_trace_and_does_not_stop_the_others() -> None:
    world, vm_ids = world_of(3)
    decide = ObserveVm.decide

    def refuse_one(self: ObserveVm, transaction: Transaction) -> None:
        decide(self, transaction)
        if self.report.vm_id == vm_ids[1]:
            raise IllegalTransition("no such row")

    with patch.object(ObserveVm, "decide", refuse_one):
        reports = [a_report(vm_id, ObservedPower.PAUSED) for vm_id in vm_ids]
        taken = together(world, reports)
    assert taken == AppliedReports(3, ((vm_ids[1], "no such row"),))
    assert [world.vm(vm_id).status.power_seen for vm_id in vm_ids] == [
        ObservedPower.PAUSED,
        ObservedPower.RUNNING,
        ObservedPower.PAUSED,
    ]
    assert world.events().count("vm.paused") == 2
