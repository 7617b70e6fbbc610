"""Explains which nodes could run a VM, and why the others could not.

Planning scans all nodes (0.4 s for 10,000) and so never runs on the event loop.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.rules.masks import PlacementRules
from controlplane.scheduler.moves import cold_request
from controlplane.scheduler.place import Candidate, Plan, plan, reasons_against
from controlplane.scheduler.reasons import Reason, ReasonCode
from controlplane.scheduler.request import PlacementRequest, request_of
from controlplane.scheduler.snapshot import Snapshot
from controlplane.services.clouds import cloud_offers
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.placement.capacity_moves import room_moves
from controlplane.services.pricing import month_price
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import CandidateView, PlacementView, ReasonView
from controlplane.services.schemas.requests import NewVm
from controlplane.services.scope import find_vm, needs
from controlplane.services.spec.validation import check_new_vm, planned_parts
from shared.derived.unpinned_vms import is_proven_stopped, is_stopped, tie_to_node
from shared.derived.vm_properties import is_displaced, may_run_elsewhere, unknown_node
from shared.model import Vm
from shared.records.flavors import Flavor

# Rules that count when a VM gets a place, and may change afterwards.
_RULES = frozenset(
    {
        ReasonCode.AFFINITY,
        ReasonCode.ANTI_AFFINITY,
        ReasonCode.MAX_SKEW,
        ReasonCode.NODE_LABELS,
    }
)


@needs(Permission.VMS_READ)
async def plan_new_vm(context: Context, principal: Principal, new: NewVm) -> PlacementView:
    """Return the node that a new VM would get now. Raises Forbidden, ValidationFailed."""
    check_new_vm(context.state, principal.scope.tenant, new)
    return await planned(context, principal, hypothetical_vm(context, principal, new))


@needs(Permission.VMS_READ)
async def explain_vm(context: Context, principal: Principal, reference: str) -> PlacementView:
    """Return the node that a VM would get if it were placed now, without its current allocation.

    A VM that runs, or is tied to its node, fits only there; the other nodes report this as their
    reason. Raises Forbidden, NotFound.
    """
    vm = find_vm(context, principal, reference).record
    view = await planned(context, principal, vm)
    if is_displaced(vm):
        held = (ReasonView(code=ReasonCode.BOUND_ELSEWHERE.value, message=unknown_node(vm)),)
        nodes = tuple(replace(node, fits=False, reasons=held) for node in view.candidates)
        refusals = {held[0].code: len(context.state.nodes)}
        return replace(view, node=None, node_name=None, candidates=nodes, refusals=refusals)
    if view.node is not None:
        return view
    flavor = context.state.named(Flavor, vm.flavor or "")
    same = NewVm(name=vm.name, spec=vm.spec, flavor=flavor)
    offers = cloud_offers(context, vm.tenant, same)
    price = month_price(context, vm)
    moves = await room_moves(context, principal, vm)
    return replace(view, fits_after=moves, clouds=offers, price=price)


def hypothetical_vm(context: Context, principal: Principal, new: NewVm) -> Vm:
    """Return the record that a new VM would have, without an id; only for planning."""
    now = context.clock.now()
    parts = planned_parts(context.state, principal.scope.tenant, new)
    return Vm(
        id="",
        name=new.name,
        tenant=principal.scope.tenant,
        labels=new.labels,
        created_at=now,
        updated_at=now,
        spec=replace(new.spec, cdroms=parts.cdroms),
        domain_name="",
        domain_uuid="",
        ports=parts.ports,
        origins=parts.origins,
        flavor=None if new.flavor is None else new.flavor.name,
    )


async def planned(
    context: Context, principal: Principal, vm: Vm, only: str | None = None
) -> PlacementView:
    """Return the node that a VM would get if it were placed now. Does not check permissions.

    ``only`` is the one node that it may get.
    """
    cluster = await snapshot_now(context)
    revision, rules = cluster_revision(context.state), PlacementRules(context.state)
    asked = _request(context, vm)

    def compute() -> tuple[Plan, tuple[Reason, ...]]:
        request = rules.applied(vm, asked)
        snapshot = cluster.without(vm) if vm.id else cluster
        return plan(snapshot, request), _at_odds(snapshot, request)

    decision, at_odds = await context.offload(compute)
    if only is not None:
        decision = only_node(decision, only)
    return replace(placement_view(principal, decision, revision), at_odds=_reasons(at_odds))


def only_node(decision: Plan, node_id: str) -> Plan:
    """Return a plan reduced to one node."""
    candidates = tuple(candidate for candidate in decision.candidates if candidate.node == node_id)
    chosen: Candidate | None = next((candidate for candidate in candidates if candidate.fits), None)
    return replace(
        decision,
        node=None if chosen is None else chosen.node,
        node_name=None if chosen is None else chosen.node_name,
        candidates=candidates,
    )


def _at_odds(snapshot: Snapshot, request: PlacementRequest) -> tuple[Reason, ...]:
    """Return the rules by which a VM would not get the place again that it has."""
    here = request.bound_to
    if here not in snapshot.nodes or not request.keeps_reservation:
        return ()
    unbound = replace(request, bound_to=None, keeps_reservation=False)
    return tuple(each for each in reasons_against(snapshot, unbound, here) if each.code in _RULES)


def _request(context: Context, vm: Vm) -> PlacementRequest:
    """Return what a VM asks of the nodes; one that can leave its own asks all of them."""
    stored = context.state.nodes.get(vm.status.node or "")
    if stored is None or not is_stopped(vm) or may_run_elsewhere(vm):
        return request_of(vm)
    node = stored.record
    is_free = node.unreachable_since is None or is_proven_stopped(vm)
    if not is_free or tie_to_node(vm, node, context.clock.now()):
        return request_of(vm)
    return cold_request(vm, node, stays=True)


async def snapshot_now(context: Context) -> Snapshot:
    """Return the scheduler's snapshot of the cluster as it is now."""
    return await context.snapshots.now(context.offload)


def placement_view(principal: Principal, planned: Plan, revision: str) -> PlacementView:
    """Return a plan as the principal may see it: by node, or only the number of each reason."""
    if not principal.sees_cell:
        planned = replace(planned.for_tenant(), candidates=())
    return PlacementView(
        node=planned.node,
        node_name=planned.node_name,
        at_odds=(),
        candidates=tuple(_candidate(candidate) for candidate in planned.candidates),
        refusals={code.value: count for code, count in planned.refusals.items()},
        policy=planned.policy,
        revision=revision,
    )


def _candidate(candidate: Candidate) -> CandidateView:
    return CandidateView(
        node=candidate.node,
        node_name=candidate.node_name,
        fits=candidate.fits,
        score=candidate.score,
        reasons=_reasons(candidate.reasons),
        scores={term.name: term.value for term in candidate.scores},
    )


def _reasons(reasons: tuple[Reason, ...]) -> tuple[ReasonView, ...]:
    return tuple(ReasonView(code=reason.code.value, message=reason.message) for reason in reasons)
