"""Finds the hard rules that a VM breaks where it is, and where it may go without harm to any rule.

The functions ask a planner in which the VM itself counts nowhere (``lifted``).
Pure: no I/O, no clock, no logging.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import numpy as np
from msgspec.structs import replace

from controlplane.scheduler.checks import nodes as node_checks
from controlplane.scheduler.checks import vectorized
from controlplane.scheduler.columns import Mask, Nodes
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.reasons import Reason, ReasonCode, context_of
from controlplane.scheduler.request import GroupKey, PlacementRequest
from shared.model import Vm
from shared.parts.spec_parts import GroupRule

# A taint is none of these: it lets VMs stay.
_OF_GROUPS = frozenset({ReasonCode.AFFINITY, ReasonCode.ANTI_AFFINITY, ReasonCode.MAX_SKEW})


@contextmanager
def lifted(planner: Planner, vm: Vm) -> Iterator[None]:
    """Count a VM nowhere for a while."""
    loads = planner.remove(vm)
    try:
        yield
    finally:
        planner.put_back(loads)


def has_groups(vm: Vm) -> bool:
    return bool(vm.spec.placement.affinity or vm.spec.placement.anti_affinity)


def broken_rule(planner: Planner, vm: Vm, request: PlacementRequest) -> str:
    """Return the hard rules that a VM breaks on its node; empty if none. The VM counts there."""
    view = planner.snapshot.nodes[vm.status.node or ""]
    reasons: list[Reason | None] = []
    if request.node_labels or request.node_rules or request.rules or has_groups(vm):
        context = context_of(planner.snapshot, request)
        reasons.append(node_checks.node_labels(request, view, context))
        reasons.append(node_checks.placement_rules(request, view, context))
    if has_groups(vm):
        with lifted(planner, vm):
            if _may_break_groups(planner.nodes(request), request, view.id):
                assert request.move is not None, "the request is that of a move"
                staying = replace(request, move=replace(request.move, source=""))
                found = reasons_against(planner.snapshot, staying, view.id)
                reasons += [each for each in found if each.code in _OF_GROUPS]
    return "; ".join(reason.message for reason in reasons if reason is not None)


def _may_break_groups(nodes: Nodes, request: PlacementRequest, node_id: str) -> bool:
    """Return False for most VMs that break no rule, far sooner than the checks with reasons."""
    row = int(nodes.are((node_id,)).argmax())
    repelled = vectorized.anti_affinity(request, nodes)
    if vectorized.affinity(request, nodes)[row] or (repelled is not None and repelled[row]):
        return True
    return any(
        nodes.members(rule.group, rule.label)[row] - nodes.least_members(rule.group, rule.label)
        >= rule.max_skew
        for rule in request.anti_affinity
        if rule.hard and rule.max_skew is not None
    )


class GroupRules:
    """The rules that any VM has about each group: a move concerns those of its other VMs too."""

    def __init__(self, vms: Iterable[Vm]) -> None:
        # Each rule with whether it attracts.
        self._rules: dict[GroupKey, set[tuple[bool, GroupRule]]] = defaultdict(set)
        for vm in vms:
            for rule in vm.spec.placement.affinity:
                self._rules[vm.tenant, rule.group].add((True, rule))
            for rule in vm.spec.placement.anti_affinity:
                self._rules[vm.tenant, rule.group].add((False, rule))

    def allowed_nodes(self, planner: Planner, vm: Vm, nodes: Nodes, *, soft: bool = True) -> Mask:
        """Return where a lifted VM may go so that the rules about its groups are followed no less
        than before; without ``soft`` only the hard ones.
        """
        own = nodes.are((vm.status.node or "",))
        allowed = np.ones_like(own)
        for attracts, rule in self._about(vm):
            if rule.hard or soft:
                allowed &= _allowed_by_rule(
                    planner, nodes, int(own.argmax()), rule, attracts=attracts
                )
        return allowed

    def is_held(self, planner: Planner, vm: Vm) -> bool:
        """Return whether a VM, which counts on its node, must run together with another there."""
        view = planner.snapshot.nodes[vm.status.node or ""]
        return any(
            attracts and rule.hard and not rule.label and view.members((vm.tenant, rule.group)) > 1
            for attracts, rule in self._about(vm)
        )

    def _about(self, vm: Vm) -> Iterator[tuple[bool, GroupRule]]:
        for own in (*vm.spec.placement.affinity, *vm.spec.placement.anti_affinity):
            yield from self._rules[vm.tenant, own.group]


def _allowed_by_rule(
    planner: Planner, nodes: Nodes, row: int, rule: GroupRule, *, attracts: bool
) -> Mask:
    """Return where a VM may go from a node for the sake of one rule about its group."""
    members = nodes.members(rule.group, rule.label)
    if attracts and members[row]:
        # It stays with its company: one migration moves one VM, and a run may stop after each.
        if rule.label is None:
            return np.zeros(len(members), np.bool_)
        value = planner.views[row].labels[rule.label]
        return np.array([view.labels.get(rule.label) == value for view in planner.views])
    if attracts:
        return np.ones(len(members), np.bool_)
    is_inside = np.broadcast_to(nodes.is_in_domain(rule.label), members.shape)
    if rule.hard and not is_inside[row]:
        return np.ones(len(members), np.bool_)
    allowed: Mask = (is_inside >= is_inside[row]) & (members <= members[row])
    return allowed
