"""Serves the failure preview: what happens if some nodes fail together."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import datetime

from msgspec.structs import replace

from controlplane.commands.network.gateways import (
    choose_gateways,
    gateway_fault,
    gateway_loads,
    uplink_name,
)
from controlplane.commands.node.drains import draining_nodes
from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.features.loss.schemas import (
    FailedNodeView,
    LossOutcome,
    LossPreview,
    LossQuery,
    LossRouterView,
    LossVmView,
    Survival,
)
from controlplane.features.loss.services.fencing import predict_control_plane, predict_fencing
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.node.loss_plan import Fate, predict_loss
from controlplane.services.node.selectors import selected_ids
from controlplane.services.scope import needs
from controlplane.state.cluster_state import ClusterState
from shared.errors import FieldError, ValidationFailed
from shared.model import Node, Power, Vm
from shared.records.network.routers import Router
from shared.text.standby_text import span

# As many as the console's map draws.
VMS_MAX = 5000
# Their VMs are planned in a few seconds.
NODES_MAX = 1000


@needs(Permission.NODES_READ, Permission.VMS_READ)
async def get_loss(context: Context, principal: Principal, query: LossQuery) -> LossPreview:
    """Return what would happen if nodes failed now. Raises Forbidden, ValidationFailed."""
    state, now, shows = context.state, context.clock.now(), principal.scope.shows
    nodes = {stored.record.id: stored.record for stored in state.nodes.values()}
    lost = _chosen_nodes(state, nodes.values(), query)
    ids = {node.id for node in lost}
    routers, migrating = _routers(state, nodes, ids), _migrating(state, nodes, ids)
    fates = await predict_loss(context, lost, sees_nodes=True)
    fencing = predict_fencing(context, lost, fates)
    etcd, replicas = await predict_control_plane(context, ids, is_place=bool(query.label))
    halt = RECOVERING if is_recovering(state.cluster()) else ""
    if Survival.FAILS in (etcd.state, replicas.state):
        halt = "the control plane fails too, and restarts nothing until it is back"

    def ranked() -> list[LossVmView]:
        order = list(LossOutcome)
        views = (
            _with_others(_vm_view(fate, nodes, ids, halt, now), () if halt else fate.others, nodes)
            for fate in fates
            if not fate.vm.deleting
        )
        return sorted((*views, *migrating), key=lambda v: (order.index(v.outcome), v.name, v.vm))

    vms = await context.offload(ranked)
    return LossPreview(
        at=now,
        nodes=tuple(FailedNodeView(node=node.id, name=node.name) for node in lost),
        outcomes=dict(Counter(vm.outcome.value for vm in vms)),
        vms=tuple(vm for vm in vms if shows(vm.tenant))[:VMS_MAX],
        routers=tuple(router for router in routers if shows(router.tenant)),
        router_count=len(routers),
        needs_person=bool(halt) or any(group.needs_person for group in fencing),
        fencing=fencing,
        etcd=etcd,
        replicas=replicas,
    )


def _chosen_nodes(state: ClusterState, nodes: Iterable[Node], query: LossQuery) -> list[Node]:
    """Return the nodes of a query, by name. Raises ValidationFailed with every error."""
    ids, errors = selected_ids(state, nodes, query.node, query.label)
    if not query.node and not query.label:
        errors.append(FieldError("/node", "required", "name a node, or a label such as rack=a"))
    if len(ids) > NODES_MAX:
        message = f"{len(ids)} nodes match, and at most {NODES_MAX} are planned: add a label"
        errors.append(FieldError("/label", "out_of_range", message))
    if errors:
        raise ValidationFailed(tuple(errors))
    return sorted((state.nodes[node_id].record for node_id in ids), key=lambda node: node.name)


def _name(nodes: Mapping[str, Node], node_id: str) -> str:
    return nodes[node_id].name if node_id in nodes else node_id


def _view(vm: Vm, own: Node, outcome: LossOutcome, detail: str) -> LossVmView:
    return LossVmView(
        vm=vm.id,
        name=vm.name,
        tenant=vm.tenant,
        node=own.id,
        node_name=own.name,
        outcome=outcome,
        detail=detail,
    )


def _vm_view(
    fate: Fate, nodes: Mapping[str, Node], lost: set[str], halt: str, now: datetime
) -> LossVmView:
    vm, own, copy = fate.vm, fate.own, fate.copy
    if vm.spec.power is Power.STOPPED:
        return _view(vm, own, LossOutcome.STOPPED, "is stopped anyway")
    claim, note = vm.status.migration, ""
    if claim and claim.destination and claim.destination not in lost:
        note = f", unless its migration to {_name(nodes, claim.destination)} switches over first"
    if why := fate.why or halt:
        return _view(vm, own, LossOutcome.STAYS_DOWN, f"stays down{note}: {why}")
    there = _name(nodes, fate.target)
    view = _view(vm, own, LossOutcome.RESTARTS, f"restarts on {there}{note}")
    view = replace(view, target=fate.target, target_name=there)
    if copy is None:
        return view
    detail = f"starts on {there} from a standby copy that is {span(copy.missing_s)} old"
    if copy.usable_until is not None:
        left = span(max(0.0, (copy.usable_until - now).total_seconds()))
        detail += f", if {own.name} is proven off within {left}"
    return replace(
        view,
        outcome=LossOutcome.FROM_STANDBY,
        missing_s=copy.missing_s,
        copy_usable_until=copy.usable_until,
        detail=detail + note,
    )


def _with_others(
    view: LossVmView, others: Collection[str], nodes: Mapping[str, Node]
) -> LossVmView:
    """Add what may happen instead if the nodes are proven off one after the other."""
    if not others:
        return view
    names = tuple(sorted(_name(nodes, node_id) for node_id in others if node_id))
    instead = [f"start on {' or '.join(names)}"] * bool(names) + ["stay down"] * ("" in others)
    detail = f"{view.detail}; depending on the order of fencing, it may {', or '.join(instead)}"
    return replace(view, other_targets=names, may_stay_down="" in others, detail=detail)


def _migrating(state: ClusterState, nodes: Mapping[str, Node], lost: set[str]) -> list[LossVmView]:
    """Return the VMs of other nodes whose live migration has a failed node at its other end."""
    found = []
    for vm in (stored.record for node_id in lost for stored in state.vms_on(node_id)):
        claim, own = vm.status.migration, nodes.get(vm.status.node or "")
        if claim is None or own is None or own.id in lost:
            continue
        if claim.destination in lost:
            there = _name(nodes, claim.destination or "")
            effect = (
                f"its migration to {there} is rolled back. During the switchover, it pauses until "
                f"{there} is proven off"
            )
        elif claim.source in lost:
            effect = f"it has already migrated from {_name(nodes, claim.source)}"
        else:
            continue
        detail = f"keeps running on {own.name}: {effect}"
        found.append(_view(vm, own, LossOutcome.KEEPS_RUNNING, detail))
    return found


def _routers(
    state: ClusterState, nodes: Mapping[str, Node], lost: set[str]
) -> list[LossRouterView]:
    """Return the routers whose active gateway fails; those without another one come first."""
    found = []
    for router, target in _new_gateways(state, nodes, lost):
        there = None if target is None else nodes[target].name
        detail = (
            f"moves to {there}; connections through SNAT and load balancers may break"
            if there
            else "loses its last gateway, so all its outside traffic stops"
        )
        found.append(
            LossRouterView(
                router=router.id,
                name=router.name,
                tenant=router.tenant,
                target=target,
                target_name=there,
                detail=detail,
            )
        )
    return sorted(found, key=lambda view: (view.target is not None, view.name, view.router))


def _new_gateways(
    state: ClusterState, nodes: Mapping[str, Node], lost: set[str]
) -> Iterator[tuple[Router, str | None]]:
    routers = sorted((stored.record for stored in state.all_of(Router)), key=lambda r: r.id)
    loads, draining = gateway_loads(routers), draining_nodes(state)
    left = [n for n in nodes.values() if n.id not in lost and n.unreachable_since is None]
    working: dict[str, list[Node]] = {}
    for router in (router for router in routers if not lost.isdisjoint(router.gateways)):
        if (uplink := uplink_name(state, router)) not in working:
            working[uplink] = [node for node in left if not gateway_fault(node, uplink)]
        chosen = choose_gateways(router.gateways, working[uplink], draining, loads)
        loads.update(chosen)
        if router.gateways[0] in lost:
            yield router, next(iter(chosen), None)
