"""Defines what a drain does next with one VM, and how VMs that must run together leave a node."""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.drains import DRAIN
from controlplane.commands.vm.migration_requests import MOVABLE_PHASES
from controlplane.scheduler.companions import companions, place_companions
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import Ruled
from controlplane.state.cluster_state import ClusterState
from shared.derived.disk_claims import backup_tie
from shared.derived.states import vm_phase
from shared.derived.vm_properties import device_tie, migration_blocker
from shared.model import Node, Vm


class DrainActionKind(enum.Enum):
    """MOVE: migrate live. RELEASE: rebind while stopped. WAIT: may leave later. STAY: cannot."""

    MOVE = "move"
    RELEASE = "release"
    WAIT = "wait"
    STAY = "stay"


class DrainAction(Struct, frozen=True):
    """Action of the drain for one VM.

    ``new_node``: the node that a released VM with disks is bound to, or to which one moves with
    others. ``reason`` says why a VM stays, or what it waits for when that may take long.
    ``companions`` move with it, each to its new node.
    """

    kind: DrainActionKind
    reason: str = ""
    new_node: str | None = None
    companions: Mapping[str, str] = {}


class Grouped(Struct, frozen=True):
    """The records that decide how VMs leave a node together."""

    vms: Sequence[Vm]
    nodes: Mapping[str, Node]
    leaving: Collection[str]


def grouped(state: ClusterState, node: Node, vms: Iterable[Vm]) -> Grouped | None:
    """Return what ``move_together`` needs; None if none of a node's VMs has rules for groups.

    VMs of other nodes that are drained, too, leave with those of this one: so a whole rack can be
    emptied whose VMs must share one.
    """
    if not any(vm.spec.placement.affinity or vm.spec.placement.anti_affinity for vm in vms):
        return None
    leaving = {
        operation.record.target
        for operation in state.operations.values()
        if operation.record.kind == DRAIN and not operation.record.undoing
    }
    return Grouped(
        vms=[stored.record for stored in state.vms.values()],
        nodes={stored.record.id: stored.record for stored in state.nodes.values()},
        leaving={node.id, *leaving},
    )


def move_together(
    chosen: Sequence[tuple[Vm, DrainAction]], found: Grouped, planner: Planner, ruled: Ruled
) -> list[tuple[Vm, DrainAction]]:
    """Return the actions of a drain by which VMs that must run together leave together, or not."""
    companies = companions(found.vms)
    here = {vm.id: action for vm, action in chosen}
    planned: dict[str, DrainAction] = {}
    for vm, action in chosen:
        company = companies.get(vm.id, ())
        if action.kind is not DrainActionKind.MOVE or len(company) < 2 or vm.id in planned:
            continue
        fixed = {
            each.id
            for each in company
            if not (
                here[each.id].kind is DrainActionKind.MOVE if each.id in here else can_move(each)
            )
        }
        places = place_companions(planner, vm, company, found.nodes, found.leaving, fixed, ruled)
        others = {vm_id: node_id for vm_id, node_id in places.items() if vm_id != vm.id}
        if others:
            planned[vm.id] = replace(action, new_node=places[vm.id], companions=others)
            comes = DrainAction(DrainActionKind.WAIT)
            planned |= {vm_id: comes for vm_id in others if vm_id in here}
        elif not places:
            planned[vm.id] = _held_back(vm, company, here)
    return [(vm, planned.get(vm.id, action)) for vm, action in chosen]


def can_move(vm: Vm) -> bool:
    """Return whether a VM can migrate now, as far as its record tells."""
    ties = (migration_blocker(vm), device_tie(vm), backup_tie(vm))
    return vm.status.migration is None and vm_phase(vm) in MOVABLE_PHASES and not any(ties)


def _held_back(vm: Vm, company: Sequence[Vm], here: Mapping[str, DrainAction]) -> DrainAction:
    """Return why a VM stays with the others of its group."""
    for kind in (DrainActionKind.WAIT, DrainActionKind.STAY):
        for other in company:
            action = here.get(other.id)
            if action is not None and action.kind is kind:
                why = f"it must run together with {other.name}"
                return DrainAction(kind, f"{why}: {action.reason}" if action.reason else "")
    names = ", ".join(sorted(each.name for each in company if each.id != vm.id))
    why = f"it must run together with {names}, and no other location has capacity for all of them"
    return DrainAction(DrainActionKind.STAY, why)
