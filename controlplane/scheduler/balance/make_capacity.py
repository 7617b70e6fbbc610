"""Finds the cheapest moves after which a waiting VM fits on a node.

Nodes are tried in order of their shortfall. On each, the cheapest VMs are chosen that free enough,
and each of them gets a node that has capacity for it now. So the moves fit in any order, and also
all at once. Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence

import numpy as np
from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.balance.exclusions import takes_part, why_excluded
from controlplane.scheduler.balance.plans import Situation
from controlplane.scheduler.balance.rules import GroupRules
from controlplane.scheduler.evacuation import request_elsewhere, restarting
from controlplane.scheduler.headroom import Losses, takers_if_empty
from controlplane.scheduler.moves import cold_request, loss_blocker
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.reasons import ReasonCode
from controlplane.scheduler.request import PlacementRequest, request_of
from controlplane.scheduler.reserved_capacity import capacity_for, waits_for_capacity
from controlplane.scheduler.spare import SpareCapacity
from shared.derived.unpinned_vms import is_proven_stopped, tie_to_node
from shared.journals.rebalancing import MOVES_MAX, MovePurpose, PlannedMove
from shared.model import Vm
from shared.parts.placement_policies import SpareNodes

# Nodes whose VMs could free enough, and for which destinations are sought.
NODES_TRIED_MAX = 32
# Number of plans checked against the failure of each node: that check scans all VMs.
PLANS_CHECKED_MAX = 4
# Sets of one node's VMs that are compared; the first one is the greedy choice.
STEPS_MAX = 2000
# What a move costs besides its GiB: of two plans that copy about as much, the shorter one wins.
MOVE_PRICE_GIB = 1.0

_CAPACITY_REASONS = frozenset(
    (
        ReasonCode.INSUFFICIENT_MEMORY,
        ReasonCode.INSUFFICIENT_CPU,
        ReasonCode.INSUFFICIENT_DISK,
        ReasonCode.INSUFFICIENT_HUGEPAGES,
    )
)
# MiB of memory, vCPUs, MiB of huge pages, and then GiB in each pool that the waiting VM needs.
_Amounts = tuple[float, ...]


class CapacityPlan(Struct, frozen=True):
    """The VM fits on ``node`` after the ``moves``; without a node, ``why_not`` is a sentence."""

    node: str = ""
    moves: tuple[PlannedMove, ...] = ()
    why_not: str = ""


class _Target(Struct, frozen=True):
    """A node that refuses the waiting VM's ``request`` for nothing but what it ``lacks``."""

    node: str
    request: PlacementRequest
    lacks: _Amounts


class _Leaver(Struct, frozen=True):
    """A VM that may leave a target."""

    vm: Vm
    request: PlacementRequest
    frees: _Amounts
    copy_gib: float


def plan_capacity(situation: Situation) -> CapacityPlan:
    """Return the moves that free capacity for the order's VM; none if it fits without any.

    The situation's planner stays as it is.
    """
    vm = next((each for each in situation.vms if each.id == situation.order.for_vm), None)
    if vm is None or not waits_for_capacity(vm, situation.nodes.get(vm.status.node or "")):
        return CapacityPlan(why_not="the VM is not waiting for capacity")
    return _Search(situation, vm).best()


class _Search:
    def __init__(self, situation: Situation, vm: Vm) -> None:
        self._situation, self._vm = situation, vm
        self._own = situation.nodes.get(vm.status.node or "")
        self._planner = situation.planner.copy()
        self._planner.release(vm.id)
        views = self._planner.views
        self._row_of = {view.id: row for row, view in enumerate(views)}
        nodes = [situation.nodes.get(view.id) for view in views]
        self._take_part = np.array([n is not None and takes_part(n) for n in nodes], np.bool_)
        self._vms_on: dict[str | None, list[Vm]] = defaultdict(list)
        for each in situation.vms:
            self._vms_on[each.status.node].append(each)
        self._rules = GroupRules(situation.vms)
        self._losses = Losses()
        self._cannot_lose: int | None = None

    def best(self) -> CapacityPlan:
        targets = sorted(self._targets(), key=lambda each: (each.lacks, self._row_of[each.node]))
        if not targets:
            return CapacityPlan(
                why_not="no node could host the VM, even after moving other VMs away"
            )
        plans = self._plans(targets)
        if not plans:
            return CapacityPlan(why_not=_no_moves(self._situation))
        why_not = ""
        for plan in plans[:PLANS_CHECKED_MAX]:
            if not (why_not := self._risk(plan)):
                return plan
        return CapacityPlan(why_not=why_not)

    def _requests(self) -> Iterator[PlacementRequest]:
        """Yield what the leader's loops ask of nodes for the VM."""
        vm, own, ruled = self._vm, self._own, self._situation.ruled
        if own is not None and own.is_off:
            if not loss_blocker(vm, own):
                yield request_elsewhere(vm, own, ruled)
            return
        yield ruled(vm, request_of(vm))
        if own is None or tie_to_node(vm, own, self._situation.now):
            return
        if own.unreachable_since is None or is_proven_stopped(vm):
            yield ruled(vm, cold_request(vm, own))

    def _targets(self) -> Iterator[_Target]:
        planner = self._planner
        for request in self._requests():
            nodes = planner.nodes(request)
            able = takers_if_empty(planner, request) & self._take_part
            able &= nodes.are((request.bound_to,)) if request.bound_to else nodes.avoided() == 0
            size_mib = request.hugepages_mib
            lacks = np.array(
                [
                    nodes.memory_after_mib - nodes.memory_limit_mib,
                    nodes.vcpus_after - nodes.vcpus_limit,
                    (request.memory_mib if size_mib else 0) - nodes.free_devices(size_mib),
                    *(gib - nodes.free_gib(pool) for pool, gib in request.disks_gib.items()),
                ]
            )
            # ``max_skew`` is checked later, with the moves, because it scans all nodes.
            rules = tuple(rule for rule in request.anti_affinity if rule.max_skew is None)
            quick = replace(request, anti_affinity=rules)
            for row in np.flatnonzero(able).tolist():
                node_id = planner.views[row].id
                if all(
                    r.code in _CAPACITY_REASONS
                    for r in reasons_against(planner.snapshot, quick, node_id)
                ):
                    yield _Target(node_id, request, tuple(np.maximum(lacks[:, row], 0).tolist()))

    def _plans(self, targets: Sequence[_Target]) -> list[CapacityPlan]:
        """Return plans for the nodes that lack least, the cheapest one first."""
        plans: list[CapacityPlan] = []
        tried = 0
        for target in targets:
            is_enough = len(plans) >= PLANS_CHECKED_MAX
            if is_enough and _price(plans[0]) <= target.lacks[0] / 1024:
                break
            leavers = self._leavers(target)
            if not _is_covered(target.lacks, leavers):
                continue
            if (moves := self._clear(target, leavers)) is not None:
                plans = sorted((*plans, CapacityPlan(target.node, moves)), key=_price)
            tried += 1
            if tried == NODES_TRIED_MAX:
                break
        return plans

    def _leavers(self, target: _Target) -> list[_Leaver]:
        """Return the VMs that may leave a node, and for which another one has the memory."""
        situation, wanted = self._situation, target.request
        found = []
        for vm in self._vms_on[target.node]:
            if why_excluded(situation, vm, MovePurpose.ROOM) is not None:
                continue
            request = situation.move_request(vm)
            is_same_pages = wanted.hugepages_mib and request.hugepages_mib == wanted.hugepages_mib
            frees = (
                request.memory_needed_mib,
                request.vcpus,
                request.memory_mib if is_same_pages else 0,
                *(request.disks_gib.get(pool, 0) for pool in wanted.disks_gib),
            )
            copy_gib = request.memory_mib / 1024 + sum(request.disks_gib.values())
            found.append(_Leaver(vm, request, frees, copy_gib))
        nodes = self._planner.nodes(wanted)
        others = self._take_part & ~nodes.are((target.node,))
        free_mib = nodes.memory_limit_mib - nodes.memory_after_mib + wanted.memory_needed_mib
        most_mib = free_mib[others].max(initial=0)
        return [each for each in found if each.frees[0] <= most_mib]

    def _clear(self, target: _Target, leavers: list[_Leaver]) -> tuple[PlannedMove, ...] | None:
        """Return the moves that make a node take the VM; a VM that finds no place is left out."""
        planner, before = self._planner, self._planner.snapshot.copy()
        while (chosen := _cheapest(target.lacks, leavers)) is not None:
            chosen.sort(key=lambda each: (-each.frees[0], each.vm.id))
            for is_tight in (False, True):
                planner.hold(capacity_for(self._vm, self._own, target.node))
                moves = tuple(self._moves(target, chosen, is_tight=is_tight))
                planner.hold(None)
                fits = planner.fitting(target.request)[self._row_of[target.node]]
                planner.undo(before)
                if len(moves) == len(chosen):
                    return moves if fits and len(moves) <= MOVES_MAX else None
            leavers = [leaver for leaver in leavers if leaver is not chosen[len(moves)]]
        return None

    def _moves(
        self, target: _Target, chosen: Sequence[_Leaver], *, is_tight: bool
    ) -> Iterator[PlannedMove]:
        """Move VMs in the planner until one finds no node: each to the emptiest one that takes
        it, or with ``is_tight`` to the fullest.
        """
        planner = self._planner
        for each in chosen:
            vm, request = each.vm, self._situation.ruled(each.vm, each.request)
            planner.remove(vm)
            nodes = planner.nodes(request)
            able = planner.fitting(request) & self._take_part & nodes.not_avoided()
            able &= self._rules.allowed_nodes(planner, vm, nodes)
            if not able.any():
                return
            used = np.maximum(nodes.cpu_used, nodes.memory_used)
            row = int(np.where(able, -used if is_tight else used, np.inf).argmin())
            planner.add(request, planner.views[row].id)
            yield PlannedMove(
                vm=vm.id,
                name=vm.name,
                source=target.node,
                destination=planner.views[row].id,
                purpose=MovePurpose.ROOM,
                copy_gib=each.copy_gib,
            )

    def _risk(self, plan: CapacityPlan) -> str:
        """Describe the spare capacity for HA that a plan would use up; empty if none."""
        situation, planner = self._situation, self._planner.copy()
        moved = {move.vm: move.destination for move in plan.moves}
        vms = [vm for vm in situation.vms if vm.id not in moved]
        for vm in self._vms_on[plan.node]:
            if vm.id in moved:
                vms.append(_moved_to(vm, moved[vm.id]))
                planner.put_vm(vm, vms[-1])
        is_checked = moved and not situation.order.use_spare_capacity
        if is_checked and (after := self._count_losses(planner, vms)):
            if self._cannot_lose is None:
                self._cannot_lose = self._count_losses(self._planner, situation.vms)
            if after > self._cannot_lose:
                return (
                    "the moves that free capacity would reduce failover capacity; "
                    "--use-spare-capacity allows that"
                )
        if self._own is not None or planner.snapshot.settings.spare_nodes is not SpareNodes.REFUSE:
            return ""
        nodes = list(situation.nodes.values())
        (placement,) = SpareCapacity().place(planner, [self._vm], nodes, vms, situation.ruled)
        return "" if placement.node is not None else placement.reason()

    def _count_losses(self, planner: Planner, vms: Sequence[Vm]) -> int:
        """Return the number of nodes whose VMs would lack capacity elsewhere."""
        situation = self._situation
        here = restarting(vm for vm in vms if vm is not self._vm)
        losses = self._losses.of_each(planner, situation.nodes.values(), here, situation.ruled)
        return sum(any(each.lacks_room for each in loss.stranded) for loss in losses)


def _no_moves(situation: Situation) -> str:
    why = (
        "no moves were found that free enough capacity: too few VMs may move, or they fit on no "
        "other node"
    )
    hint = "; --copy-disks lets VMs with local disks move"
    return why if situation.order.copy_disks else why + hint


def _moved_to(vm: Vm, node_id: str) -> Vm:
    attempt = vm.status.attempt
    assert attempt is not None, "only guests that run are moved"
    return replace(
        vm, status=replace(vm.status, node=node_id, attempt=replace(attempt, node=node_id))
    )


def _price(plan: CapacityPlan) -> float:
    return sum(move.copy_gib + MOVE_PRICE_GIB for move in plan.moves)


def _is_covered(lacks: _Amounts, leavers: Sequence[_Leaver]) -> bool:
    return all(sum(leaver.frees[i] for leaver in leavers) >= lack for i, lack in enumerate(lacks))


def _cheapest(lacks: _Amounts, leavers: Sequence[_Leaver]) -> list[_Leaver] | None:
    """Return the cheapest VMs that free what a node lacks; None if all of them do not.

    A search in depth, over those first that free most for their price. It leaves a branch that
    cannot free enough, or not for less than the best set so far.
    """

    def use(each: _Leaver) -> float:
        parts = (
            min(free / lack, 1.0) for free, lack in zip(each.frees, lacks, strict=True) if lack
        )
        return sum(parts) / (each.copy_gib + MOVE_PRICE_GIB)

    useful = [each for each in leavers if use(each)]
    useful.sort(key=lambda each: (-use(each), each.frees, each.copy_gib, each.vm.id))
    # By position: what the VMs from there on free, and the next VM of another size.
    rest, unlike = [(0.0,) * len(lacks)], [len(useful)]
    for at in reversed(range(len(useful))):
        each, is_last = useful[at], at + 1 == len(useful)
        is_like = not is_last and _size(useful[at + 1]) == _size(each)
        rest.insert(0, tuple(a + b for a, b in zip(rest[0], each.frees, strict=True)))
        unlike.insert(0, unlike[0] if is_like else at + 1)
    best: tuple[_Leaver, ...] | None = None
    least, steps = math.inf, 0
    branches: list[tuple[int, _Amounts, float, tuple[_Leaver, ...]]] = [(0, lacks, 0.0, ())]
    while branches and (best is None or steps < STEPS_MAX):
        at, left, price, chosen = branches.pop()
        steps += 1
        if price >= least or any(a > b for a, b in zip(left, rest[at], strict=True)):
            continue
        if max(left) <= 0:
            best, least = chosen, price
            continue
        each = useful[at]
        branches.append((unlike[at], left, price, chosen))
        if any(a > 0 and b > 0 for a, b in zip(left, each.frees, strict=True)):
            left = tuple(a - b for a, b in zip(left, each.frees, strict=True))
            branches.append((at + 1, left, price + each.copy_gib + MOVE_PRICE_GIB, (*chosen, each)))
    return None if best is None else list(best)


def _size(leaver: _Leaver) -> tuple[_Amounts, float]:
    return leaver.frees, leaver.copy_gib
