"""Checks for all nodes at once what changes with each VM that is placed.

Each function refuses the same nodes as the check of its name, which also has the reasons. None
stands for no node.
"""

from __future__ import annotations

import functools

import numpy as np

from controlplane.scheduler.columns import FITS, ONE, ZERO, Mask, Nodes
from controlplane.scheduler.request import PlacementRequest


def bound_elsewhere(request: PlacementRequest, nodes: Nodes) -> Mask:
    return ~nodes.are((request.bound_to or "",))


def runs_here(request: PlacementRequest, nodes: Nodes) -> Mask:
    return nodes.are(() if request.move is None else (request.move.source,))


def left_behind(request: PlacementRequest, nodes: Nodes) -> Mask:
    return nodes.are(request.left_behind)


def memory(request: PlacementRequest, nodes: Nodes) -> Mask:
    return nodes.memory_after_mib > nodes.memory_limit_mib


def cpu(request: PlacementRequest, nodes: Nodes) -> Mask:
    return nodes.vcpus_after > nodes.vcpus_limit


def vcpu_count(request: PlacementRequest, nodes: Nodes) -> Mask:
    return nodes.cpus < request.vcpus


def disk_space(request: PlacementRequest, nodes: Nodes) -> Mask:
    return functools.reduce(np.minimum, map(nodes.left_gib, request.disks_gib)) < ZERO


def devices(request: PlacementRequest, nodes: Nodes) -> Mask:
    refused = [amount > nodes.free_devices(name) for name, amount in request.devices.items()]
    return functools.reduce(np.logical_or, refused)


def hugepages(request: PlacementRequest, nodes: Nodes) -> Mask:
    return request.memory_mib > nodes.free_devices(request.hugepages_mib)


def affinity(request: PlacementRequest, nodes: Nodes) -> Mask:
    refused = nodes.are(())
    for rule in request.affinity:
        if rule.hard and nodes.has_members(rule.group):
            refused |= nodes.members(rule.group, rule.label) == 0
    return refused


def anti_affinity(request: PlacementRequest, nodes: Nodes) -> Mask | None:
    refused = []
    for rule in request.anti_affinity:
        if rule.hard and rule.max_skew is None:
            refused.append(nodes.members(rule.group, rule.label) > ZERO)
    for rule in request.affinity + request.anti_affinity:
        if nodes.has_repelling(rule.group):
            refused.append(nodes.repelling(rule.group) > ZERO)
        for label in nodes.guarded_labels:
            refused.append(nodes.guarded(rule.group, label) > ZERO)
    return functools.reduce(np.logical_or, refused) if refused else None


def max_skew(request: PlacementRequest, nodes: Nodes) -> Mask | None:
    """Refuse nodes by those that no other check refuses, so that this one comes last."""
    able = nodes.first == FITS
    if not able.any():
        return None
    refused = nodes.are(())
    for rule in request.anti_affinity:
        if rule.hard and rule.max_skew is not None:
            members = nodes.members(rule.group, rule.label)
            refused |= members + ONE - members[able].min() > rule.max_skew
    return refused
