"""Scores how well a VM fits on each node, from 0 to 1.

A score is a function ``(request, nodes) -> array``; the tuple SCORES gives each its weight and a
description, for some policies or for all. A node's total is the weighted mean of the scores that
apply to the request, so it is also from 0 to 1. Pure.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from controlplane.scheduler.columns import ONE, ZERO, Columns, Floats, Measure, Nodes
from controlplane.scheduler.request import PlacementRequest
from controlplane.scheduler.vm_mix import VmMix
from shared.parts.placement_policies import PlacementPolicy

# Sums of floats differ in their last digits by the order of their terms. Such a difference must not
# decide, so scores are compared to nine digits.
SCORE_DIGITS = 9
HARDWARE = "hardware"


class Score(NamedTuple):
    """A measure, its weight, the requests that it applies to, and a description.

    ``is_used``: whether it can tell any nodes of the cluster apart.
    """

    name: str
    weight: float
    measure: Measure
    concerns: Callable[[PlacementRequest], bool]
    meaning: str
    is_used: Callable[[Columns], bool] = lambda columns: True


def spread(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer the node whose scarcer resource stays freest: VMs spread, and each keeps headroom."""
    return ONE - np.maximum(nodes.cpu_used, nodes.memory_used)


def evenness(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer CPU and memory filled alike: the rest of one is useless without the other."""
    return ONE - np.abs(nodes.cpu_used - nodes.memory_used)


def idle(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer the node that is least busy at present."""
    return ONE - nodes.busy()


def fullness(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer the fullest node: few are in use, and the others can take a large VM."""
    return (nodes.cpu_used + nodes.memory_used) / 2


def in_use(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer nodes where VMs run already: each has a vCPU at least."""
    return (nodes.vcpus_after > request.vcpus).astype(np.float64)


def usable_room(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer the node where the least free capacity becomes too fragmented for typical VMs.

    A neutral placement scores 0.5: some placements strand capacity, and others use capacity that
    was stranded before.
    """
    if request.mix is None:
        return np.full_like(nodes.vcpus_after, 0.5)
    free, whole = _free(request, request.mix, nodes)
    useless = request.mix.without_capacity(free) * (free / whole[:, None]).sum(axis=0)
    return (ONE - (useless[0] - useless[1]) / len(free)) / 2


def no_spare_devices(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer nodes without the devices that other VMs need and this one does not."""
    names = () if request.mix is None else request.mix.devices
    spare = [nodes.all_devices(name) > 0 for name in names if name not in request.devices]
    return (ONE - np.logical_or.reduce(spare)) if spare else np.ones_like(nodes.vcpus_after)


def _free(request: PlacementRequest, mix: VmMix, nodes: Nodes) -> tuple[Floats, Floats]:
    """Return what is free of each amount of the mix, first with the VM and then without it, and all
    that nodes have.
    """
    amounts = [request.devices.get(name, 0) for name in mix.devices]
    needs = np.array([request.vcpus, request.memory_needed_mib, *amounts], dtype=np.float64)
    after, whole = nodes.limits - nodes.allocated_after, nodes.limits
    if mix.devices:
        pairs = zip(mix.devices, amounts, strict=True)
        after = np.vstack((after, *(nodes.free_devices(name) - amount for name, amount in pairs)))
        devices = (np.maximum(nodes.all_devices(name), ONE) for name in mix.devices)
        whole = np.vstack((whole, *devices))
    # One array for both: on few nodes, the number of steps is what costs.
    free = np.empty((len(needs), 2, after.shape[1]))
    free[:, 0] = after
    np.add(after, needs[:, None], out=free[:, 1])
    return free, whole


def groups(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Follow the soft rules: towards the VMs of one group, away from those of another."""
    terms = []
    for rule in request.affinity:
        if not rule.hard:
            terms.append(np.minimum(nodes.members(rule.group, rule.label), ONE))
    for rule in request.anti_affinity:
        if not rule.hard:
            too_many = nodes.members(rule.group, rule.label)
            if rule.max_skew is not None:
                allowed = nodes.least_members(rule.group, rule.label) + rule.max_skew - 1
                too_many = np.maximum(too_many - allowed, ZERO)
            terms.append(nodes.is_in_domain(rule.label) / (ONE + too_many))
    return terms[0] if len(terms) == 1 else functools.reduce(np.add, terms) / len(terms)


def taints(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Leave nodes that VMs should avoid to those that tolerate it."""
    return ONE / (ONE + nodes.avoided())


def hardware(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer nodes without failing hardware."""
    return ONE - nodes.failing()


def pool_room(request: PlacementRequest, nodes: Nodes) -> Floats:
    """Prefer free space in the fullest pool of the VM's disks."""
    return np.maximum(
        functools.reduce(np.minimum, map(nodes.free_fraction, request.disks_gib)), ZERO
    )


def scores_for(request: PlacementRequest, columns: Columns) -> list[Score]:
    return [score for score in SCORES if score.concerns(request) and score.is_used(columns)]


def soft_scores(request: PlacementRequest, columns: Columns) -> list[Score]:
    """Return the scores that outrank every policy, the weightiest first."""
    soft = (s for s in reversed(SCORES) if s.measure in (hardware, taints, groups))
    return [score for score in soft if score.concerns(request) and score.is_used(columns)]


class Total:
    """The weighted mean of some scores, as a whole number of the last digit that counts."""

    def __init__(self, scores: list[Score]) -> None:
        scale = 10**SCORE_DIGITS / sum(score.weight for score in scores)
        # numpy takes an array without dimensions faster than a number.
        self._first, *self._others = [
            (score.measure, np.array(score.weight * scale)) for score in scores
        ]

    def of(self, request: PlacementRequest, nodes: Nodes) -> Floats:
        measure, weight = self._first
        found = weight * measure(request, nodes)
        for measure, weight in self._others:
            found += weight * measure(request, nodes)
        return np.rint(found, found)


def _always(request: PlacementRequest) -> bool:
    return True


def _under(policy: PlacementPolicy) -> Callable[[PlacementRequest], bool]:
    """Return whether a request is placed under a policy."""
    return lambda request: request.policy is policy


def _has_soft_rules(request: PlacementRequest) -> bool:
    return any(not rule.hard for rule in (*request.affinity, *request.anti_affinity))


def _has_disks(request: PlacementRequest) -> bool:
    return bool(request.disks_gib)


def _is_tight(request: PlacementRequest) -> bool:
    return request.policy in (PlacementPolicy.PACK, PlacementPolicy.FIT)


_POOL_SPACE = "free share of the fullest affected storage pool after the placement"
_SPREAD = "share of the node's scarcer resource (CPU or memory) free after the placement"
_IN_USE = "whether VMs run on the node"
_USABLE_CAPACITY = "how little of the node's free capacity becomes too fragmented for typical VMs"
_FULLNESS = "mean share of the node's CPU and memory allocated after the placement"
_EVENNESS = "how evenly the node's CPU and memory are allocated after the placement"

# A soft rule is a user's preference and outranks every policy: the first VM of another group on a
# node costs it half of the weight, as much as all scores of a policy have together. Disk space runs
# out slowest, and a filter catches its shortage, so it only breaks ties. A node to avoid is a worse
# choice than any other, whatever the policy.
SCORES: tuple[Score, ...] = (
    Score("spread", 1.0, spread, _under(PlacementPolicy.SPREAD), _SPREAD),
    Score("evenness", 0.5, evenness, _under(PlacementPolicy.SPREAD), _EVENNESS),
    # An empty node must lose against any other, whatever the scores below say.
    Score("in_use", 1.0, in_use, _under(PlacementPolicy.PACK), _IN_USE),
    Score("usable_room", 0.4, usable_room, _under(PlacementPolicy.PACK), _USABLE_CAPACITY),
    Score("fullness", 0.002, fullness, _under(PlacementPolicy.PACK), _FULLNESS),
    # A VM without a GPU takes an empty node without GPUs before one in use that has some.
    Score(
        "no_spare_devices",
        0.5,
        no_spare_devices,
        _under(PlacementPolicy.FIT),
        "whether the node has no devices that other VMs need and this one does not",
    ),
    Score("in_use", 0.3, in_use, _under(PlacementPolicy.FIT), _IN_USE),
    Score("usable_room", 0.6, usable_room, _under(PlacementPolicy.FIT), _USABLE_CAPACITY),
    Score("fullness", 0.003, fullness, _under(PlacementPolicy.FIT), _FULLNESS),
    Score("in_use", 1.0, in_use, _under(PlacementPolicy.KEEP_EMPTY), _IN_USE),
    Score("spread", 0.3, spread, _under(PlacementPolicy.KEEP_EMPTY), _SPREAD),
    Score("evenness", 0.1, evenness, _under(PlacementPolicy.KEEP_EMPTY), _EVENNESS),
    Score(
        "idle",
        1.0,
        idle,
        _under(PlacementPolicy.LOAD),
        "how little CPU, memory and I/O pressure the node currently has",
    ),
    # VMs that were placed since the last figures are not in these.
    Score("spread", 0.4, spread, _under(PlacementPolicy.LOAD), _SPREAD),
    Score("evenness", 0.1, evenness, _under(PlacementPolicy.LOAD), _EVENNESS),
    Score(
        "groups",
        3.0,
        groups,
        _has_soft_rules,
        "how well the soft affinity and anti-affinity rules are satisfied",
    ),
    Score(
        "taints",
        4.0,
        taints,
        _always,
        "how few taints the node has that the VM should avoid",
        is_used=lambda columns: bool(columns.avoided(()).any()),
    ),
    # Outweighs all other scores together: a failing node gets only VMs that fit nowhere else.
    Score(
        HARDWARE,
        10.0,
        hardware,
        _always,
        "whether the node has no failing hardware",
        is_used=lambda columns: bool(columns.failing.any()),
    ),
    Score("pool_room", 0.1, pool_room, lambda r: _has_disks(r) and not _is_tight(r), _POOL_SPACE),
    # Some policies differ by little from node to node, which no pool may outweigh.
    Score("pool_room", 1e-4, pool_room, lambda r: _has_disks(r) and _is_tight(r), _POOL_SPACE),
)
