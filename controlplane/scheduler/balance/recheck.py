"""Checks a planned move again when it is to begin. Pure: no I/O, no clock, no logging."""

from __future__ import annotations

from controlplane.scheduler.balance.exclusions import WORDS, takes_part, why_excluded
from controlplane.scheduler.balance.loads import TINY, Loads, recent_use
from controlplane.scheduler.balance.plans import Situation
from controlplane.scheduler.balance.relief import CALM
from controlplane.scheduler.balance.rules import GroupRules, broken_rule, has_groups, lifted
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.place import reasons_against
from controlplane.scheduler.request import PlacementRequest, load_of_request
from shared.journals.rebalancing import MovePurpose, PlannedMove
from shared.model import Vm
from shared.parts.taints import not_tolerated


def why_dropped(situation: Situation, move: PlannedMove) -> str:
    """Return why a move is not made; empty if it may begin now. The planner is left as it was.

    A move that may begin passes the scheduler's checks, with each migrating VM counted on both of
    its nodes. A balancing move makes the cluster more even by itself, whichever of the migrations
    in progress succeed. No move depends on the gain of another, not even half an exchange. So a run
    leaves the cluster more even wherever it stops, whatever has failed or was dropped.

    The caller has to see to three things. Migrations that it has asked for must have their
    destinations in their VMs' records, or this misses them. A move that is refused while an earlier
    one of the plan has not ended may pass after it, as the second half of an exchange does: ask
    again then. And "more even" is by the ``moments`` given, which change slowly.

    Tolerance of node failures is not rechecked, since that requires placing all VMs. This function
    makes one quick pass over the VMs, and examines only the move's two nodes in detail.
    """
    vm = next((each for each in situation.vms if each.id == move.vm), None)
    destination = situation.nodes.get(move.destination)
    if vm is None:
        return "the VM was deleted"
    if vm.status.node != move.source:
        return "the VM has left its node"
    if why := why_excluded(situation, vm, move.purpose):
        return WORDS[why]
    if destination is None or not takes_part(destination):
        return "its destination was removed, is unreachable or cordoned, or cannot run guests"
    if destination.failing_parts:
        return "its destination has failing hardware"
    if destination.id in situation.copies_on.get(vm.id, ()):
        return "its destination stores the VM's standby copies"
    request = situation.ruled(vm, situation.move_request(vm))
    if not_tolerated(destination.taints, request.tolerations, avoid=True):
        return "its destination has a taint that the VM should avoid"
    if move.purpose is MovePurpose.REPAIR and not broken_rule(situation.planner, vm, request):
        return "the VM no longer violates a rule"
    return _why_unfit(situation, vm, request, move) or _why_useless(situation, vm, move)


def _why_unfit(situation: Situation, vm: Vm, request: PlacementRequest, move: PlannedMove) -> str:
    planner = situation.planner
    # Migrations that have a destination, on which the planner does not count them yet.
    admitted = [
        {claim.destination: load_of_request(move_request(each, situation.nodes[claim.source]))}
        for each in situation.vms
        if (claim := each.status.migration) is not None
        and not claim.generation
        and claim.source in situation.nodes
        and claim.destination is not None
        and claim.destination in situation.nodes
    ]
    for loads in admitted:
        planner.put_back(loads)
    try:
        with lifted(planner, vm):
            if reasons := reasons_against(planner.snapshot, request, move.destination):
                return f"it no longer fits there: {'; '.join(reason.lasting for reason in reasons)}"
            if not has_groups(vm):
                return ""
            nodes, soft = planner.nodes(request), move.purpose is not MovePurpose.REPAIR
            allowed = GroupRules(situation.vms).allowed_nodes(planner, vm, nodes, soft=soft)
            is_allowed = (allowed & nodes.are((move.destination,))).any()
            return "" if is_allowed else "it would satisfy its affinity rules less well"
    finally:
        for loads in admitted:
            planner.take_away(loads)


def _why_useless(situation: Situation, vm: Vm, move: PlannedMove) -> str:
    if move.purpose is MovePurpose.EVEN and _least_gain(situation, move) <= TINY:
        return "it would no longer improve the balance"
    if move.purpose is MovePurpose.RELIEF:
        known, most = recent_use(situation)
        views = situation.planner.snapshot.nodes
        if known[move.source] <= CALM * views[move.source].cpus:
            return "its node is no longer too busy"
        after = most[move.destination] + situation.recent_cpus[vm.id]
        if after / views[move.destination].cpus > CALM:
            return "its destination would be too busy with it"
    return ""


def _least_gain(situation: Situation, move: PlannedMove) -> float:
    """Return a move's gain under the worst outcome of each migration in progress."""
    loads = Loads(situation, only=(move.source, move.destination))
    number = loads.number_of[move.vm]
    gain = float(loads.gains(number)[loads.row_of[move.destination]])
    # By node: what the move gains more for each unit of load that is added there.
    slope = {
        node_id: 2 * sign * loads.of_vm[number] / loads.sizes[loads.row_of[node_id]]
        for node_id, sign in ((move.source, 1), (move.destination, -1))
    }
    for other, load in zip(loads.vms, loads.of_vm, strict=True):
        claim = other.status.migration
        if claim is None:
            continue
        at_source, at_destination = (
            float(slope[node_id] @ load) if node_id in slope else 0.0
            for node_id in (claim.source, claim.destination or "")
        )
        counted = at_source if claim.destination is None else at_destination
        gain += min(at_source, at_destination) - counted
    return gain
