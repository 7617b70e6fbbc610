"""Counts how many more VMs of one kind fit, now and after the loss of nodes.

They are counted at once from each node's figures. Only VMs that decide by groups where the next one
may go are placed one after the other. Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence

import numpy as np
from msgspec import Struct

from controlplane.scheduler.columns import Floats, Mask
from controlplane.scheduler.evacuation import plan_restarts, restart_order
from controlplane.scheduler.filters import capacity_codes
from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.reasons import ReasonCode
from controlplane.scheduler.request import (
    PlacementRequest,
    Ruled,
    disks_by_pool,
    is_uefi,
    memory_needed_mib,
    unruled,
)
from shared.derived.vm_properties import devices_by_name
from shared.model import Node, Vm

# VMs that are placed one after the other for one count: a tenth of a second.
PLACED_MAX = 1000
# VMs of lost nodes that are placed for one answer, and others after them: half a second each.
RESTARTS_MAX = 5000
# What runs out node by node, at the same rate with each VM.
_EVEN = frozenset(
    (
        ReasonCode.INSUFFICIENT_MEMORY,
        ReasonCode.INSUFFICIENT_CPU,
        ReasonCode.TOO_MANY_VCPUS,
        ReasonCode.INSUFFICIENT_DISK,
        ReasonCode.INSUFFICIENT_DEVICES,
    )
)
_ANY_GIB = 2.0**60
_GROUPS = frozenset((ReasonCode.AFFINITY, ReasonCode.ANTI_AFFINITY))


class Fit(Struct, frozen=True):
    """Number of additional VMs that fit; ``at_least``: the count is only a lower bound."""

    count: int
    at_least: bool = False


class LossFit(Struct, frozen=True):
    """How many more VMs fit after the worst of several losses.

    ``without_place``: VMs of the lost nodes that do not fit elsewhere themselves.
    """

    fit: Fit
    lost: tuple[Node, ...]
    without_place: int


class _Case(Struct, frozen=True):
    """Nodes that are lost together; at least ``least`` VMs still fit after that."""

    lost: tuple[Node, ...]
    waiting: tuple[tuple[Vm, Node], ...]
    least: int


def how_many(planner: Planner, request: PlacementRequest, most: int = PLACED_MAX) -> Fit:
    """Return how many more VMs fit; ``planner`` is as before then.

    ``most``: the number that may be placed one after the other, if they have to be.
    """
    fits = planner.fitting(request)
    if not fits.any():
        return Fit(0)
    if _is_even(request):
        times = _times(planner, request)
        shared = _shared_limit(planner, request, fits)
        if shared is not None:
            sharing, limit = shared
            apart = int(times[fits & ~sharing].sum())
            return Fit(apart + min(limit, int(times[fits & sharing].sum())))
    return _one_by_one(planner, request, most)


def after_worst_loss(
    planner: Planner,
    request: PlacementRequest,
    losses: Iterable[Sequence[Node]],
    vms: Mapping[str, Sequence[Vm]],
    ruled: Ruled = unruled,
) -> LossFit | None:
    """Return how many more VMs fit whichever of the losses happens; None if there are none.

    ``vms`` has those of each node that would restart elsewhere: they have their places first.
    ``planner`` is as before then.
    """
    cases = _cases(planner, request, losses, vms)
    before = planner.snapshot.copy()
    worst: LossFit | None = None
    left = RESTARTS_MAX
    for case in cases:
        if worst is not None and case.least >= worst.fit.count:
            break  # Neither this loss nor one of the others is worse.
        if worst is not None and left <= 0:
            # The others may be worse, but not by more than this.
            return LossFit(Fit(case.least, at_least=True), case.lost, 0)
        planner.lose(node.id for node in case.lost)
        restarts = plan_restarts(planner, case.waiting, ruled)
        without_place = sum(restart.placement.node is None for restart in restarts)
        fit = how_many(planner, request, max(1, min(PLACED_MAX, RESTARTS_MAX // len(cases))))
        planner.return_to(before)
        left -= len(case.waiting) + (0 if _is_even(request) else fit.count)
        if worst is None or fit.count < worst.fit.count:
            worst = LossFit(fit, case.lost, without_place)
    return worst


def _cases(
    planner: Planner,
    request: PlacementRequest,
    losses: Iterable[Sequence[Node]],
    vms: Mapping[str, Sequence[Vm]],
) -> list[_Case]:
    """Return the losses, those first after which the fewest VMs may fit."""
    now = how_many(planner, request).count if _is_even(request) else 0
    times = _times(planner, request) * planner.fitting(request)
    at = {view.id: row for row, view in enumerate(planner.views)}
    cases = []
    for lost in losses:
        waiting = [(vm, node) for node in lost for vm in vms.get(node.id, ())]
        least = 0
        if now and not capacity_codes(request) & _GROUPS:
            gone = sum(int(times[at[node.id]]) for node in lost if node.id in at)
            displaced = sum(_displaced(vm, request) for vm, _ in waiting)
            least = max(0, now - gone - displaced)
        waiting.sort(key=lambda each: restart_order(each[0]))
        cases.append(_Case(tuple(lost), tuple(waiting), least))
    return sorted(cases, key=lambda case: case.least)


def _displaced(vm: Vm, request: PlacementRequest) -> int:
    """Return the most VMs of a request that can no longer fit once a VM has its place."""
    spec = vm.spec
    needed_mib = request.memory_needed_mib
    takes_mib = memory_needed_mib(spec.memory_mib, spec.vcpus, uefi=is_uefi(spec))
    shares = [takes_mib / needed_mib, spec.vcpus / request.vcpus]
    if request.disks_gib:
        takes_gib = disks_by_pool(vm)
        shares += [takes_gib.get(name, 0) / size for name, size in request.disks_gib.items()]
    if request.devices:
        takes = devices_by_name(spec)
        shares += [takes.get(name, 0) / amount for name, amount in request.devices.items()]
    return math.ceil(max(shares))


def _is_even(request: PlacementRequest) -> bool:
    """Return whether one more VM changes nothing for the next but what is free."""
    hard = any(rule.hard for rule in (*request.affinity, *request.anti_affinity))
    return not hard and capacity_codes(request) <= _EVEN | _GROUPS


def _times(planner: Planner, request: PlacementRequest) -> Floats:
    """Return how often each node has what a VM needs, besides space in shared pools."""
    nodes = planner.nodes(request)
    needed_mib = request.memory_needed_mib
    free_mib = nodes.memory_limit_mib - nodes.memory_after_mib + needed_mib
    times = np.minimum(
        free_mib // needed_mib,
        (nodes.vcpus_limit - nodes.vcpus_after + request.vcpus) // request.vcpus,
    )
    for name, amount in request.devices.items():
        times = np.minimum(times, nodes.free_devices(name) // amount)
    for name, size_gib in request.disks_gib.items():
        free_gib = [_own_free_gib(view, name) for view in planner.views]
        times = np.minimum(times, np.array(free_gib) // size_gib)
    return np.maximum(times, 0.0)


def _own_free_gib(view: NodeView, pool: str) -> float:
    """Return the allocatable space in a node's local pool; unlimited for other pools."""
    found = view.pools.get(pool)
    if found is None or pool in view.shared_pools:
        return _ANY_GIB
    return found.allocatable_gib - found.promised_gib


def _shared_limit(
    planner: Planner, request: PlacementRequest, fits: Mask
) -> tuple[Mask, int] | None:
    """Return which nodes share pools that a VM needs, and how many VMs these pools can hold.

    None if not all of these nodes share the same space: then the order of the places counts.
    """
    able = [view for view, can in zip(planner.views, fits.tolist(), strict=True) if can]
    sharing = {
        view.id: {name: view.pools[name].allocatable_gib for name in pools}
        for view in able
        if (pools := request.disks_gib.keys() & view.shared_pools)
    }
    spaces = list(sharing.values())
    if any(space != spaces[0] for space in spaces):
        return None
    allocated = planner.snapshot.shared_gib
    limits = [
        int((capacity_gib - allocated.get(name, 0)) // request.disks_gib[name])
        for space in spaces[:1]
        for name, capacity_gib in space.items()
    ]
    mask = np.array([view.id in sharing for view in planner.views], dtype=np.bool_)
    return mask, min(limits, default=0)


def _one_by_one(planner: Planner, request: PlacementRequest, most: int) -> Fit:
    before = planner.snapshot.copy()
    count = 0
    node = planner.place(request).node
    while node is not None and count < most:
        planner.add(request, node)
        count += 1
        node = planner.place(request).node
    planner.undo(before)
    return Fit(count, at_least=node is not None)
