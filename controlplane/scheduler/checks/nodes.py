"""Checks whether a node may take a VM at all: its state, its owners, its labels."""

from __future__ import annotations

from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.reasons import PlacementContext, Reason, ReasonCode, listed
from controlplane.scheduler.request import PlacementRequest, domain_labels
from shared.derived.sharing import may_use, pool_id
from shared.model import NodeState
from shared.parts.node_faults import NodeFaultKind
from shared.parts.node_rules import refusal
from shared.parts.taints import not_tolerated


def node_state(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if node.state is NodeState.READY:
        return None
    if node.state is NodeState.SILENT:
        return Reason(ReasonCode.NODE_SILENT, "the node's agent is not connected")
    return Reason(ReasonCode.NODE_STATE_UNKNOWN, "the node's state is unknown to this release")


def runs_guests(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Refuse nodes that cannot run guests.

    A VM may start again on its own node after libvirt has refused the test guest, which may be
    wrong about it; not while libvirt answers nothing.
    """
    faults = [
        fault.why
        for fault in node.faults
        if request.resident_on != node.id or fault.kind is NodeFaultKind.LIBVIRT_SILENT
    ]
    return Reason(ReasonCode.CANNOT_RUN_GUESTS, "; ".join(faults)) if faults else None


def reserved(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    """Refuse nodes and pools that are for other tenants.

    A VM whose disks are on such a node or in such a pool may start there again, and its disks may
    move within their pool: otherwise a share could keep a VM from running.
    """
    shares = context.snapshot.shares
    if not shares:
        return None
    if request.resident_on != node.id and not may_use(request.tenant, "", shares.get(node.id)):
        return Reason(ReasonCode.OTHER_TENANTS, "the node is reserved for other tenants")
    if request.move is not None:
        return None
    forbidden = [
        name
        for name in sorted(request.disks_gib)
        if not may_use(request.tenant, "", shares.get(pool_id(name)))
    ]
    if not forbidden:
        return None
    verb = "are" if len(forbidden) > 1 else "is"
    return Reason(
        ReasonCode.OTHER_TENANTS,
        f"{listed('storage pool', forbidden)} {verb} reserved for other tenants",
    )


def cordoned(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    """Refuse new VMs on a cordoned node; a VM that is bound to it may start again."""
    if not node.cordoned or request.bound_to == node.id:
        return None
    why = f": {node.cordon_reason}" if node.cordon_reason else ""
    return Reason(ReasonCode.CORDONED, f"the node is cordoned{why}")


def tainted(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    """Refuse VMs that do not tolerate a taint; one that is bound to the node may start again."""
    if not node.taints or request.resident_on == node.id:
        return None
    found = not_tolerated(node.taints, request.tolerations, avoid=False)
    if not found:
        return None
    taints = listed("taint", list(map(str, found)))
    return Reason(ReasonCode.TAINTED, f"the node has the {taints}, which the VM does not tolerate")


def inventory(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Refuse a node without a report; the filters about its resources then return nothing."""
    if node.known:
        return None
    return Reason(ReasonCode.NO_INVENTORY, "the node has not reported its resources yet")


def node_labels(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    missing = [
        f"{k}={v}" for k, v in sorted(request.node_labels.items()) if node.labels.get(k) != v
    ]
    faults = [f"the node lacks the {listed('label', missing)}"] if missing else []
    refusals = (refusal(rule, node.labels) for rule in request.node_rules)
    faults += [each for each in refusals if each is not None]
    faults += [
        f"the node has no label {label}, which an affinity rule of the VM uses to group nodes"
        for label in domain_labels(request)
        if label not in node.labels
    ]
    return Reason(ReasonCode.NODE_LABELS, "; ".join(faults)) if faults else None


def placement_rules(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Refuse what the administrators' rules do; a VM may start again where it has its disks."""
    if request.rules is None or request.resident_on is not None:
        return None
    message = request.rules.messages.get(node.id)
    return None if message is None else Reason(ReasonCode.PLACEMENT_RULE, message)
