"""Finds new places for a VM and those that must run together with it, when a user moves them."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.rules.masks import PlacementRules
from controlplane.sagas.drain_action import can_move
from controlplane.scheduler.companions import companions, place_companions
from controlplane.scheduler.planner import Planner
from controlplane.services.context import Context
from controlplane.services.placement.placement import snapshot_now
from shared.errors import StateConflict
from shared.model import Vm


async def with_companions(context: Context, vm: Vm, request: RequestMigration) -> RequestMigration:
    """Return the request with the VMs that have to move, too. Raises StateConflict if they cannot.

    A VM that needs nobody, or can join its group, moves alone.
    """
    state = context.state
    company = companions(stored.record for stored in state.vms.values()).get(vm.id, ())
    if len(company) < 2 or vm.status.node is None:
        return request
    nodes = {stored.record.id: stored.record for stored in state.nodes.values()}
    fixed = {each.id for each in company if each.id != vm.id and not can_move(each)}
    leaving, rules = {vm.status.node}, PlacementRules(state)
    snapshot = await snapshot_now(context)
    places = await context.offload(
        lambda: place_companions(
            Planner(snapshot),
            vm,
            company,
            nodes,
            leaving,
            fixed,
            rules.applied,
            request.destination,
        )
    )
    if not places:
        names = ", ".join(sorted(each.name for each in company if each.id != vm.id))
        cannot = ", ".join(sorted(each.name for each in company if each.id in fixed))
        why = (
            f"{cannot} cannot migrate now"
            if cannot
            else ("no other location has capacity for all of them")
        )
        raise StateConflict(f"{vm.name!r} must run together with {names}, and {why}")
    if len(places) == 1:
        return request
    others = {vm_id: node_id for vm_id, node_id in places.items() if vm_id != vm.id}
    return replace(request, destination=places[vm.id], companions=others)
