"""Checks a VM's affinity rules: which VMs run on the node, or in its domain.

``at_once`` has the same checks for all nodes at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.reasons import Check, PlacementContext, Reason, ReasonCode
from controlplane.scheduler.request import PlacementRequest
from shared.parts.spec_parts import GroupRule


def affinity(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    """Allow a group's first VM anywhere, and all others only where one of the group runs."""
    for rule in request.affinity:
        group = context.group(request, rule.group)
        if not rule.hard or context.members(group, rule.label, node):
            continue
        elsewhere = context.snapshot.group_members.get(group, 0)
        if elsewhere:
            where = "nodes" if rule.label is None else f"nodes, with a different {rule.label}"
            vms = "VM is" if elsewhere == 1 else f"{elsewhere} VMs are"
            return Reason(
                ReasonCode.AFFINITY,
                f"the VM must run together with group {rule.group}, whose {vms} on other {where}",
            )
    return None


def anti_affinity(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Apply hard rules in both directions: a VM with one refuses others, and they refuse it."""
    for rule in request.anti_affinity:
        members = context.members(context.group(request, rule.group), rule.label, node)
        if rule.hard and rule.max_skew is None and members:
            return _repelled(rule.group, members, rule.label, node)
    for rule in (*request.affinity, *request.anti_affinity):
        group = context.group(request, rule.group)
        count = node.groups.get(group)
        if count is not None and count.repelling:
            return _repelled(rule.group, count.repelling, None, node)
        for label in context.guarded_labels(group):
            if members := context.members((*group, label), label, node):
                return _repelled(rule.group, members, label, node)
    return None


def _repelled(group: str, members: int, label: str | None, node: NodeView) -> Reason:
    vms = "a VM" if members == 1 else f"{members} VMs"
    verb = "runs" if members == 1 else "run"
    where = "here" if label is None else f"on nodes with {label}={node.labels[label]}"
    return Reason(
        ReasonCode.ANTI_AFFINITY, f"anti-affinity: {vms} of group {group} already {verb} {where}"
    )


def max_skew_among(
    others: Iterable[tuple[Check, Callable[[PlacementRequest], bool]]],
) -> Check:
    """Return the check of ``max_skew``; ``others`` tell which nodes could take a VM otherwise."""
    others = tuple(others)

    def max_skew(
        request: PlacementRequest, node: NodeView, context: PlacementContext
    ) -> Reason | None:
        checks = [check for check, concerns in others if concerns(request)]
        for rule in request.anti_affinity:
            if not rule.hard or rule.max_skew is None:
                continue
            group = context.group(request, rule.group)
            if rule not in context.least:
                context.least[rule] = min(
                    (
                        context.members(group, rule.label, each)
                        for each in context.snapshot.nodes.values()
                        if not any(check(request, each, context) for check in checks)
                    ),
                    default=None,
                )
            least = context.least[rule]
            members = context.members(group, rule.label, node)
            if least is not None and members + 1 - least > rule.max_skew:
                return _uneven(rule, members, least, node)
        return None

    return max_skew


def _uneven(rule: GroupRule, members: int, least: int, node: NodeView) -> Reason:
    label = rule.label
    where = "the node" if label is None else f"nodes with {label}={node.labels.get(label)}"
    return Reason(
        ReasonCode.MAX_SKEW,
        f"{where} would have {members + 1} VMs of group {rule.group}, {members + 1 - least} more "
        f"than the emptiest location that could host the VM; at most {rule.max_skew} are allowed",
    )
