"""Plans a rebalancing once an hour, and records it in short if somebody should know.

The findings of all replicas read that one record, so they agree and plan nothing. A cluster that
is well has no such record, and writes none.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from controlplane.features.rebalance.commands.automatic import RecordAdvice
from controlplane.features.rebalance.reconcilers.planning import (
    balanced_cluster,
    open_run,
    situation_now,
)
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.term_parts import TermParts
from controlplane.scheduler.balance.exclusions import why_excluded
from controlplane.scheduler.balance.plan import plan_balance
from controlplane.scheduler.balance.plans import BalancePlan, BrokenRule, Situation, StayReason
from shared.journals.rebalancing import MovePurpose, RebalanceOrder
from shared.parts.cluster.balancer_status import BUSY_ABOVE, RebalanceAdvice
from shared.parts.cluster.rebalance_settings import RebalanceMode

EVERY_S = 3600.0
NAMED_MAX = 3
# Bounds the cluster's record, whatever the rules say.
WORDS_MAX = 400

# A later night moves a VM that stays for one of these reasons.
_PASSING = frozenset({StayReason.RESTING, StayReason.AT_WORK})
_ORDERS = {
    RebalanceMode.RECOMMEND: RebalanceOrder(),
    RebalanceMode.AUTO: RebalanceOrder(rules_only=True, automatic=True),
}


class AdviseRebalancing:
    """Plans sooner after a run or a change of the mode, which have removed the advice."""

    name = "advice to rebalance"
    period_s = 60.0

    def __init__(self, term: TermParts, capacity: Capacity) -> None:
        self._term = term
        self._capacity = capacity
        # A new leader has more urgent work, and the advice of the one before still stands.
        self._due_s = term.clock.boottime_s() + EVERY_S
        cluster = term.state.cluster()
        self._generation = 0 if cluster is None else cluster.balancer.generation

    async def reconcile(self) -> None:
        term = self._term
        cluster = balanced_cluster(term)
        if cluster is None or cluster.rebalance.mode not in _ORDERS:
            return
        status, now_s = cluster.balancer, term.clock.boottime_s()
        is_due = now_s >= self._due_s or status.generation != self._generation
        if not is_due or open_run(term.state) is not None:
            return
        self._due_s, self._generation = now_s + EVERY_S, status.generation
        advice = await self._advice(_ORDERS[cluster.rebalance.mode]) if term.state.vms else None
        if advice != status.advice:
            await term.applier.submit(RecordAdvice(advice=advice, generation=status.generation))

    async def _advice(self, order: RebalanceOrder) -> RebalanceAdvice | None:
        situation = await situation_now(self._term, self._capacity, order)
        summed_up = _left_to_people if order.automatic else _recommended
        return await self._term.offload(lambda: summed_up(situation, plan_balance(situation)))


def _recommended(situation: Situation, plan: BalancePlan) -> RebalanceAdvice | None:
    """Return a plan in short, if a rule is broken or a node is busy."""
    nodes = [node for node in plan.nodes if node.takes_part]
    busy = [node for node in nodes if (node.cpu_before or 0.0) > BUSY_ABOVE]
    if not busy and not plan.broken:
        return None
    named = sorted(busy, key=lambda node: (-(node.cpu_before or 0.0), node.name))[:NAMED_MAX]
    return replace(
        _of_rules(situation, plan.broken),
        busy=tuple(f"{each.name}: {100 * (each.cpu_before or 0.0):.0f} %" for each in named),
        busy_count=len(busy),
        busy_after=sum((node.cpu_after or 0.0) > BUSY_ABOVE for node in nodes),
        moves=len(plan.moves),
        copy_gib=sum(move.copy_gib for move in plan.moves),
    )


def _left_to_people(situation: Situation, plan: BalancePlan) -> RebalanceAdvice | None:
    """Return the broken rules that no night will repair."""
    blocked = {each.vm: each for each in plan.broken if each.kept_by}
    left = [
        blocked[vm.id]
        for vm in situation.vms
        if vm.id in blocked and why_excluded(situation, vm, MovePurpose.REPAIR) not in _PASSING
    ]
    return _of_rules(situation, left) if left else None


def _of_rules(situation: Situation, broken: Sequence[BrokenRule]) -> RebalanceAdvice:
    named = sorted(broken, key=lambda each: (not each.kept_by, each.name))[:NAMED_MAX]
    return RebalanceAdvice(
        at=situation.now,
        broken=tuple(_in_words(situation, each)[:WORDS_MAX] for each in named),
        broken_count=len(broken),
        broken_after=sum(bool(each.kept_by) for each in broken),
    )


def _in_words(situation: Situation, broken: BrokenRule) -> str:
    stays = f", and cannot move: {broken.kept_by}" if broken.kept_by else ""
    return f"{broken.name} on {situation.nodes[broken.node].name}: {broken.reason}{stays}"
