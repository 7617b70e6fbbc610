"""Decides whether N+1 needs a node: whether the cluster could still lose another one. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from controlplane.scheduler.evacuation import restarting
from controlplane.scheduler.headroom import Losses, Stranded
from controlplane.scheduler.moves import leaving_request
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import Ruled
from controlplane.scheduler.snapshot import Snapshot
from shared.derived.vm_properties import nodes_of
from shared.model import Node, NodeState, Power, Vm


def why_needed(
    snapshot: Snapshot,
    nodes: Sequence[Node],
    vms: Sequence[Vm],
    ruled: Ruled,
    node: Node,
    *,
    drains: bool,
) -> str:
    """Return why a node must not be cordoned, or also emptied; empty if it may."""
    others = (other for other in nodes if other.id != node.id and not other.cordoned)
    if not any(other.state is NodeState.READY for other in others):
        return "no other node could take new VMs"
    before = {one.vm.id for _, one in _stranded(Planner(snapshot), nodes, vms, ruled)}
    here = [vm for vm in vms if node.id in nodes_of(vm)]
    planner = Planner(snapshot.with_node(replace(node, cordoned=True), here))
    moved = {vm.id: _moved(planner, vm, node, ruled) for vm in here if drains}
    after = [moved.get(vm.id, vm) for vm in vms]
    for lost, one in _stranded(planner, nodes, after, ruled):
        if one.lacks_room or one.vm.id not in before:
            return f"N+1 needs it: VM {one.vm.name} could not restart if {lost.name} failed"
    return ""


def _stranded(
    planner: Planner, nodes: Sequence[Node], vms: Sequence[Vm], ruled: Ruled
) -> list[tuple[Node, Stranded]]:
    losses = Losses().of_each(planner, nodes, restarting(vms), ruled)
    return [(loss.node, one) for loss in losses for one in loss.stranded]


def _moved(planner: Planner, vm: Vm, node: Node, ruled: Ruled) -> Vm:
    """Count a VM on the node to which a drain would move it; one that fits nowhere stays."""
    if vm.spec.power is Power.STOPPED or vm.status.node != node.id:
        return vm
    loads = planner.remove(vm)
    target = planner.assign(ruled(vm, leaving_request(vm, node))).node
    if target is None:
        planner.put_back(loads)
        return vm
    attempt = vm.status.attempt and replace(vm.status.attempt, node=target)
    return replace(vm, status=replace(vm.status, node=target, attempt=attempt))
