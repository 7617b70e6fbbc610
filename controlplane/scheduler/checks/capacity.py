"""Checks what changes with each VM that is placed.

``at_once`` has the same checks for all nodes at once.
"""

from __future__ import annotations

from controlplane.scheduler.node_view import NodeView
from controlplane.scheduler.reasons import PlacementContext, Reason, ReasonCode
from controlplane.scheduler.request import PlacementRequest


def bound_elsewhere(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Refuse other nodes for a VM that is bound: it starts where it was, mostly for its disks."""
    if request.bound_to is None or request.bound_to == node.id:
        return None
    holder = context.snapshot.nodes.get(request.bound_to)
    where = request.bound_to if holder is None else f"node {holder.name}"
    shared = frozenset[str]() if holder is None else holder.shared_pools
    has_files = any(pool not in shared for pool in request.disks_in)
    what = "the VM's disks are on" if has_files else "the VM restarts on"
    return Reason(ReasonCode.BOUND_ELSEWHERE, f"{what} {where}")


def runs_here(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if request.move is None or request.move.source != node.id:
        return None
    return Reason(ReasonCode.RUNS_HERE, "the VM already runs on this node")


def left_behind(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    if node.id not in request.left_behind:
        return None
    return Reason(
        ReasonCode.LEFT_BEHIND,
        "the node still has leftover files of the VM: wait until it has deleted them, or delete "
        "the volumes that were salvaged there",
    )


def memory(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    needed_mib = context.memory_needed_mib
    if not node.known or needed_mib <= node.free_memory_mib:
        return None
    overhead_mib = needed_mib - request.memory_mib
    return Reason(
        ReasonCode.INSUFFICIENT_MEMORY,
        f"the VM needs {needed_mib} MiB of memory ({request.memory_mib} and {overhead_mib} of "
        f"overhead), but only {max(node.free_memory_mib, 0)} of {node.memory_limit_mib} MiB are "
        f"free{_held_note(node, context)}",
        needed_mib,
        node.free_memory_mib,
        "MiB of memory",
    )


def vcpu_count(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Refuse more vCPUs than the node has CPUs: they would wait for each other's locks."""
    if not node.known or request.vcpus <= node.cpus:
        return None
    return Reason(
        ReasonCode.TOO_MANY_VCPUS,
        f"the VM has {request.vcpus} vCPUs, but the node has only {node.cpus} CPUs",
        request.vcpus,
        node.cpus,
        "CPUs",
    )


def cpu(request: PlacementRequest, node: NodeView, context: PlacementContext) -> Reason | None:
    if not node.known or request.vcpus <= node.free_vcpus:
        return None
    overcommit = context.snapshot.settings.on(node.labels).cpu_overcommit
    return Reason(
        ReasonCode.INSUFFICIENT_CPU,
        f"the VM needs {request.vcpus} vCPUs, but only {max(node.free_vcpus, 0)} of "
        f"{node.vcpus_limit} are free ({node.cpus} CPUs, {overcommit:g} vCPUs per "
        f"CPU){_held_note(node, context)}",
        request.vcpus,
        node.free_vcpus,
        "vCPUs",
    )


def _held_note(node: NodeView, context: PlacementContext) -> str:
    is_held = node.id in context.snapshot.held_loads()
    return ", while a rebalancing reserves capacity there for another VM" if is_held else ""


def disk_space(
    request: PlacementRequest, node: NodeView, context: PlacementContext
) -> Reason | None:
    """Return the first pool that is too small; another filter covers missing pools."""
    for name, needed_gib in sorted(request.disks_gib.items()):
        if name not in node.pools:
            continue
        free_gib = context.snapshot.free_gib(node, name)
        if needed_gib <= free_gib:
            continue
        which = "shared pool" if name in node.shared_pools else "pool"
        return Reason(
            ReasonCode.INSUFFICIENT_DISK,
            node.pools[name].fault
            or (
                f"the VM needs {needed_gib} GiB in {which} {name}, but "
                f"{context.snapshot.shortage(node, name)}"
            ),
            needed_gib,
            free_gib,
            "GiB",
        )
    return None
