"""Checks what a guest that moves needs to run on."""

from __future__ import annotations

from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.reasons import PlacementContext, Reason, ReasonCode, listed
from controlplane.scheduler.request import PlacementRequest
from shared.parts.cpu_models import PASSTHROUGH, offers
from shared.parts.virtualization import KVM


def can_migrate(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Require an agent that can migrate on both nodes, and the same use of encryption."""
    move = request.move
    if move is None or move.cold or not node.known or move.source == node.id:
        return None
    if not move.able:
        return Reason(
            ReasonCode.CANNOT_MIGRATE,
            "the agent on the VM's current node is too old for migrations: upgrade it",
        )
    if node.migration is None:
        return Reason(
            ReasonCode.CANNOT_MIGRATE, "the node's agent is too old for migrations: upgrade it"
        )
    if node.migration.tls is not move.tls:
        which = "this node's" if move.tls else "the source node's"
        return Reason(
            ReasonCode.CANNOT_MIGRATE, f"{which} QEMU has no certificates to encrypt migrations"
        )
    return None


def acknowledged_boot(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Keep a replicated VM from a node that could not start it; ``check_acknowledged`` decides."""
    if request.bound_to is not None or request.recovery_site in ("", *node.acknowledged_by):
        return None
    message = "the VM's recovery site has not acknowledged the node's boot yet"
    return Reason(ReasonCode.UNACKNOWLEDGED_BOOT, message)


def virtualization(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Require KVM for a guest that runs under KVM; an emulated guest can continue anywhere."""
    move = request.move
    if move is None or not node.known or move.virtualization != KVM or node.virtualization == KVM:
        return None
    return Reason(
        ReasonCode.OTHER_VIRTUALIZATION, "the VM runs under KVM, but the node emulates its guests"
    )


def same_cpu(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    """Require the CPU of a guest that runs under KVM; an emulated CPU is the same anywhere."""
    move = request.move
    if move is None or move.virtualization != KVM or node.virtualization != KVM:
        return None
    ours, theirs = move.node_cpu, node.cpu
    if ours is None or theirs is None:
        return None
    if ours.vendor and theirs.vendor and ours.vendor != theirs.vendor:
        return Reason(
            ReasonCode.OTHER_CPU, f"the VM runs on a CPU from {ours.vendor}, not {theirs.vendor}"
        )
    if move.cpu == PASSTHROUGH:
        if (ours.model, set(ours.flags)) == (theirs.model, set(theirs.flags)):
            return None
        return Reason(
            ReasonCode.OTHER_CPU,
            "the VM uses its node's exact CPU (host-passthrough), and this node has a different "
            "one",
        )
    if offers(move.cpu, node.virtualization, theirs.models):
        return None
    return Reason(
        ReasonCode.CPU_MODEL, f"the VM's CPU is {move.cpu}, which the node does not support"
    )


def qemu_version(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Refuse an older QEMU: it cannot read a newer one's state."""
    move = request.move
    if move is None or not node.known or version_numbers(node.qemu) >= version_numbers(move.qemu):
        return None
    return Reason(
        ReasonCode.OLDER_QEMU,
        f"the VM runs in QEMU {move.qemu}, but the node has the older {node.qemu}",
    )


def shared_pools(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if request.move is None or not node.known:
        return None
    for name in request.move.shared_pools:
        if name in node.unavailable_pools:
            fault = node.pools[name].fault or f"storage pool {name!r} does not respond"
            return Reason(ReasonCode.POOL_NOT_SHARED, fault)
    missing = [name for name in request.move.shared_pools if name not in node.shared_pools]
    if not missing:
        return None
    return Reason(
        ReasonCode.POOL_NOT_SHARED,
        f"the node does not share the VM's {listed('storage pool', missing)}",
    )


def version_numbers(text: str) -> tuple[int, ...]:
    """Return a version's numbers; 0 for other parts."""
    return tuple(int(part) if part.isdigit() else 0 for part in text.split(".")[:2])
