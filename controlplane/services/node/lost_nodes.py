"""Removes lost nodes, and plans what goes with one."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.node.lost_nodes import (
    RemoveLostNode,
    has_lost_switch,
    is_lost_with,
    lost_disks,
)
from controlplane.commands.vm.moved_disks import with_lost_switch
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run, scratch_transaction
from controlplane.services.node.nodes import node_view
from controlplane.services.node.standby_copies import lost_copies
from controlplane.services.placement.plans import plan_view, planned_vm
from controlplane.services.resources.deleted_dependents import deletion_notes
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.node_views import NodeView
from controlplane.services.schemas.plan_views import LossView, PlannedVm, PlanView
from controlplane.services.scope import find_node, needs
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import data_elsewhere, is_deleted, is_standby_vm
from shared.model import DiskSpec, Node, Vm
from shared.records.volumes import Volume

REMOVE_LOST = "node.remove_lost"


@needs(Permission.NODES_WRITE)
async def remove_lost_node(context: Context, principal: Principal, reference: str) -> NodeView:
    """Shut out a node that is off for good, and return it; its records are cleared away after that.

    Raises Forbidden, NotFound, StateConflict, UpgradeUnfinished, and what committing raises.
    """
    versioned = find_node(context, reference)
    await context.execute(RemoveLostNode(node_id=versioned.record.id, by=principal.author))
    return node_view(context.state, versioned)


@needs(Permission.NODES_WRITE)
async def plan_lost_node(context: Context, principal: Principal, reference: str) -> PlanView:
    """Return what would go with a lost node. Raises what removing it raises."""
    node = find_node(context, reference).record
    revision = cluster_revision(context.state)
    await dry_run(context, RemoveLostNode(node_id=node.id, by=principal.author))
    here = [stored.record for stored in context.state.vms_on(node.id)]
    switches = {
        vm.id: vm.disks.move.disk
        for vm in here
        if vm.disks.move and vm.status.node == node.id and has_lost_switch(vm)
    }
    scratch = scratch_transaction(context)
    here = [with_lost_switch(scratch, vm, node) if vm.id in switches else vm for vm in here]
    vms = tuple(_planned(context, vm, node) for vm in here if vm.status.node == node.id)
    plan = plan_view(REMOVE_LOST, (*vms, *lost_copies(context, node)), revision)
    return replace(
        plan,
        notes=await deletion_notes(context, principal, node),
        losses=(
            *(loss for vm in here for loss in _disks(vm, node, switches.get(vm.id))),
            *_volumes(context.state, node),
        ),
    )


def _planned(context: Context, vm: Vm, node: Node) -> PlannedVm:
    action = "delete" if vm.deleting or is_lost_with(vm, node) else "move"
    return planned_vm(context, vm, action, None)


def _disks(vm: Vm, node: Node, switching: str | None) -> tuple[LossView, ...]:
    """Return the disks that a VM, or a deleted one, has only on a node, or has newer there."""
    if vm.status.node == node.id and is_standby_vm(vm):
        return tuple(_loss("standby copies", vm.name, disk) for disk in vm.spec.disks)
    if vm.status.node == node.id:
        lost = lost_disks(vm, node)
        newer = (disk for disk in vm.spec.disks if data_elsewhere(vm) or disk.name == switching)
        shared = (disk for disk in newer if disk not in lost)
        return (
            *(_loss("disk", vm.name, disk) for disk in lost),
            *(_loss("newest data", vm.name, disk) for disk in shared),
        )
    claim = vm.status.migration
    if claim is not None and claim.destination == node.id:
        disks = (disk for disk in vm.spec.disks if disk.name in claim.copied)
        return tuple(_loss("newest data", vm.name, disk) for disk in disks)
    names = {name for left in vm.status.leftovers if left.node == node.id for name in left.disks}
    kind = "deleted VM" if is_deleted(vm) else "old copy"
    return tuple(_loss(kind, vm.name, disk) for disk in vm.spec.disks if disk.name in names)


def _loss(kind: str, owner: str, disk: DiskSpec) -> LossView:
    return LossView(kind=kind, name=f"{owner}/{disk.name}", pool=disk.pool, size_gib=disk.size_gib)


def _volumes(state: ClusterState, node: Node) -> tuple[LossView, ...]:
    shared = node.shared_pools
    there = (each.record for each in state.all_of(Volume))
    return tuple(
        LossView(kind="volume", name=each.name, pool=each.pool, size_gib=each.size_gib)
        for each in sorted(there, key=lambda volume: volume.id)
        if each.node == node.id and each.vm is None and each.pool not in shared
    )
