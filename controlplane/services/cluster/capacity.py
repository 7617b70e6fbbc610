"""Serves the cluster's free capacity, the nodes that it cannot lose, and the pending VMs."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import asdict

from controlplane.scheduler.evacuation import restart_order
from controlplane.scheduler.headroom import Loss
from controlplane.scheduler.moves import loss_blocker
from controlplane.services.cluster.capacity_totals import capacity_of, node_rows
from controlplane.services.context import Context, Permission, Principal, Scope
from controlplane.services.placement.capacity_moves import capacity_moves_of_first
from controlplane.services.placement.headroom import headroom_now
from controlplane.services.schemas.capacity_views import (
    CapacityView,
    NodeLossView,
    StrandedVmView,
    WaitingVmView,
)
from controlplane.services.schemas.plan_views import RoomMovesView
from controlplane.services.schemas.summary_views import LargestVmView
from controlplane.services.scope import needs
from controlplane.services.vms_and_nodes import VmAndNode, vms_and_nodes
from shared.derived.vm_properties import HELD_UP, PLACED, condition
from shared.model import Condition, Node, Power, Vm

# A page shows the first of them and the total.
NODES_MAX = 100
VMS_OF_NODE_MAX = 20
WAITING_MAX = 100


@needs(Permission.NODES_READ, Permission.VMS_READ)
async def get_capacity(context: Context, principal: Principal) -> CapacityView:
    """Return the cluster's capacity. It names the VMs of the caller's tenant. Raises Forbidden."""
    scope = principal.scope
    headroom = await headroom_now(context, scope.tenant)
    rows = await node_rows(context)
    vms = vms_and_nodes(context.state, scope)
    waiting = await context.offload(lambda: _waiting(vms))
    moves = await capacity_moves_of_first(context, principal, (vm for vm, _ in waiting))
    return CapacityView(
        at=headroom.at,
        room=capacity_of(context, rows),
        largest_vm=(
            None if headroom.largest is None else LargestVmView(**asdict(headroom.largest))
        ),
        cannot_lose=tuple(_loss(loss, scope) for loss in headroom.losses[:NODES_MAX]),
        cannot_lose_count=len(headroom.losses),
        waiting=tuple(
            _waiting_vm(vm, noted, moves.get(vm.id)) for vm, noted in waiting[:WAITING_MAX]
        ),
        waiting_count=len(waiting),
    )


def _loss(loss: Loss, scope: Scope) -> NodeLossView:
    seen = [each for each in loss.stranded if scope.shows(each.vm.tenant)]
    return NodeLossView(
        node=loss.node.id,
        node_name=loss.node.name,
        vms=tuple(
            StrandedVmView(
                vm=each.vm.id,
                name=each.vm.name,
                tenant=each.vm.tenant,
                reason=each.why,
                lacks_room=each.lacks_room,
            )
            for each in seen[:VMS_OF_NODE_MAX]
        ),
        vm_count=len(loss.stranded),
    )


def _waiting(vms: Iterable[VmAndNode]) -> Sequence[tuple[Vm, Condition]]:
    """Return the VMs that wait for capacity, in the order in which they get it."""
    found = [(vm, noted) for vm, node in vms if (noted := lack_of_capacity(vm, node)) is not None]
    return sorted(found, key=lambda each: restart_order(each[0]))


def lack_of_capacity(vm: Vm, node: Node | None) -> Condition | None:
    """Return the Placed condition of a VM that currently fits on no node; otherwise None.

    A VM whose node is off waits for capacity only if it may start elsewhere.
    """
    noted = condition(vm, PLACED)
    if noted is None or noted.status or vm.deleting or vm.spec.power is Power.STOPPED:
        return None
    if node is None:
        return noted
    if node.is_off:
        return None if loss_blocker(vm, node) else noted
    return None if noted.reason == HELD_UP else noted


def _waiting_vm(vm: Vm, noted: Condition, fits_after: RoomMovesView | None) -> WaitingVmView:
    return WaitingVmView(
        vm=vm.id,
        name=vm.name,
        tenant=vm.tenant,
        priority=vm.spec.ha.priority,
        vcpus=vm.spec.vcpus,
        memory_mib=vm.spec.memory_mib,
        since=noted.since,
        reason=noted.message,
        fits_after=fits_after,
    )
