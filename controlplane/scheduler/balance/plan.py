"""Plans a rebalancing, whatever its order. Pure: the same situation gives the same plan."""

from __future__ import annotations

from collections.abc import Collection, Iterator

import numpy as np
from msgspec import Struct

from controlplane.scheduler.balance.draft import Draft, Step
from controlplane.scheduler.balance.exclusions import has_cpu_figures, summed_up, why_excluded
from controlplane.scheduler.balance.leveling import Evening
from controlplane.scheduler.balance.make_capacity import plan_capacity
from controlplane.scheduler.balance.plans import BalancePlan, NodeBalance, Situation, StayReason
from controlplane.scheduler.balance.relief import relieve
from controlplane.scheduler.balance.repairs import described, find_broken, repair, why_unrepaired
from controlplane.scheduler.balance.rules import has_groups
from controlplane.scheduler.balance.spare_capacity import SpareCheck
from shared.journals.rebalancing import MOVES_MAX, MovePurpose
from shared.model import Vm

ONLY_MEMORY = "Only memory is considered: there is less than a day of CPU usage data."
KEEPS_SPARE_CAPACITY = (
    "Some moves are skipped because they would reduce failover capacity (novacron capacity show)."
)
REPAIRS_COST_SPARE_CAPACITY = (
    "Fixing the rule violations reduces failover capacity (novacron capacity show)."
)
USES_SPARE_CAPACITY = "These moves reduce failover capacity (novacron capacity show)."
# The notes that say what a plan costs; a run repeats them.
WARNINGS = (REPAIRS_COST_SPARE_CAPACITY, USES_SPARE_CAPACITY)


class _Outcome(Struct, kw_only=True):
    """What a plan says besides its moves. ``purpose`` decides why the other VMs stay.

    ``held`` are the numbers of the VMs that stay for the spare capacity.
    """

    purpose: MovePurpose
    left_out: bool = False
    room_on: str = ""
    notes: list[str] = []
    held: set[int] = set()


def plan_balance(situation: Situation) -> BalancePlan:
    """Return the moves for the situation's order; its planner stays as it is.

    Each VM moves at most once. Each move fits after those before it, with its VM on both nodes,
    and each that evens out makes the cluster more even by itself.
    """
    draft, order = Draft(situation), situation.order
    before, unevenness = draft.loads.parts(), draft.loads.unevenness()
    broken = find_broken(draft)
    if order.for_vm:
        outcome = _make_capacity(draft)
    elif order.relieves:
        outcome = _relieve(draft)
    else:
        outcome = _repair_and_even_out(draft, broken)
    outcome.notes += _notes_on_spare_capacity(draft, outcome)
    loads, still = draft.loads, find_broken(draft, broken)
    nodes = tuple(
        NodeBalance(
            node=view.id,
            name=view.name,
            takes_part=bool(loads.takes_part[row]),
            memory_before=before[row][0],
            memory_after=memory,
            cpu_before=before[row][1],
            cpu_after=cpu,
        )
        for row, (view, (memory, cpu)) in enumerate(
            zip(draft.planner.views, loads.parts(), strict=True)
        )
    )
    return BalancePlan(
        moves=draft.moves(),
        nodes=nodes,
        staying=summed_up(_staying(draft, outcome, still)),
        broken=described(draft, broken, still),
        unevenness_before=unevenness,
        unevenness_after=loads.unevenness(),
        left_out=outcome.left_out,
        room_on=outcome.room_on,
        notes=(*outcome.notes, *_notes_on_figures(draft, outcome.purpose)),
    )


def _make_capacity(draft: Draft) -> _Outcome:
    capacity_plan, loads = plan_capacity(draft.situation), draft.loads
    for move in capacity_plan.moves:
        draft.make(Step(loads.number_of[move.vm], loads.row_of[move.destination], move.purpose))
    notes = (
        [f"{capacity_plan.why_not[0].upper()}{capacity_plan.why_not[1:]}."]
        if capacity_plan.why_not
        else []
    )
    return _Outcome(purpose=MovePurpose.ROOM, room_on=capacity_plan.node, notes=notes)


def _relieve(draft: Draft) -> _Outcome:
    return _Outcome(purpose=MovePurpose.RELIEF, held=relieve(draft))


def _repair_and_even_out(draft: Draft, broken: Collection[int]) -> _Outcome:
    order = draft.situation.order
    outcome = _Outcome(purpose=MovePurpose.REPAIR if order.rules_only else MovePurpose.EVEN)
    repair(draft, broken, MOVES_MAX)
    if draft.steps and not order.use_spare_capacity and not SpareCheck(draft, 0).holds():
        outcome.notes.append(REPAIRS_COST_SPARE_CAPACITY)
    if not order.rules_only:
        evening = Evening(draft, 0)
        evening.run()
        outcome.held = evening.held
    if planned := len(draft.steps):
        # The next plan is begun, and dropped: nothing else proves that it is empty.
        spread = (n for n, vm in enumerate(draft.vms) if _is_spread_evenly(vm))
        repair(draft, find_broken(draft, sorted({*broken, *spread})), planned + 1)
        if not order.rules_only and len(draft.steps) == planned:
            Evening(draft, planned, until_any=True).run()
        outcome.left_out = bool(draft.take_back(planned))
    return outcome


def _notes_on_spare_capacity(draft: Draft, outcome: _Outcome) -> Iterator[str]:
    if outcome.held - {step.number for step in draft.steps}:
        yield KEEPS_SPARE_CAPACITY
    may_use = draft.situation.order.use_spare_capacity
    if may_use and draft.steps and not SpareCheck(draft, 0).holds():
        yield USES_SPARE_CAPACITY


def _is_spread_evenly(vm: Vm) -> bool:
    """Return whether capacity on other nodes can make a VM break its rule: see ``max_skew``."""
    rules = vm.spec.placement.anti_affinity
    return bool(rules) and any(rule.hard and rule.max_skew is not None for rule in rules)


def _staying(
    draft: Draft, outcome: _Outcome, broken: Collection[int]
) -> Iterator[tuple[Vm, StayReason]]:
    situation, loads, purpose = draft.situation, draft.loads, outcome.purpose
    moved, stays = {step.number for step in draft.steps}, draft.stays(purpose)
    views = draft.planner.views
    free = np.array([(v.free_memory_mib, v.free_vcpus) for v in views], np.float64).reshape(-1, 2).T
    roomy: dict[tuple[int, float, int], list[int]] = {}

    def has_other_node(number: int) -> bool:
        able, vcpus = draft.able(number), draft.vms[number].spec.vcpus
        key = id(able), loads.memory_mib[number], vcpus
        if key not in roomy:
            # More than the VM's own node and those of its standby copies.
            roomy[key] = np.flatnonzero(able & (free[0] >= key[1]) & (free[1] >= vcpus))[
                :8
            ].tolist()
        barred = situation.copies_on.get(draft.vms[number].id, ())
        return any(row != loads.seats[number] and views[row].id not in barred for row in roomy[key])

    for vm in situation.vms:
        number = loads.number_of.get(vm.id)
        if number is None:
            yield vm, why_excluded(situation, vm, purpose) or StayReason.NOT_RUNNING
        elif number in moved:
            continue
        elif why := stays[number] or (number in broken and why_unrepaired(draft, number)):
            yield vm, why
        elif number in outcome.held:
            yield vm, StayReason.SPARE_CAPACITY
        elif purpose is not MovePurpose.EVEN:
            yield vm, StayReason.NOT_ASKED
        elif has_groups(vm) and draft.groups.is_held(draft.planner, vm):
            yield vm, StayReason.TOGETHER
        elif len(moved) == MOVES_MAX:
            yield vm, StayReason.LEFT_OUT
        elif not has_other_node(number):
            yield vm, StayReason.NO_OTHER_NODE
        else:
            yield vm, StayReason.NOT_WORTH_IT


def _notes_on_figures(draft: Draft, purpose: MovePurpose) -> Iterator[str]:
    if purpose is not MovePurpose.EVEN:
        return
    moments = draft.situation.moments
    if moments.unanswered:
        names = ", ".join(moments.unanswered)
        yield f"CPU usage data is missing because these replicas are unreachable: {names}."
    if not has_cpu_figures(draft.situation):
        yield "Only memory is considered." if moments.unanswered else ONLY_MEMORY
    elif unknown := sum(vm.id not in moments.cpus for vm in draft.vms):
        yield (
            f"VMs without CPU usage data ({unknown}) are not moved, and are assumed to be as busy "
            "as the others."
        )
