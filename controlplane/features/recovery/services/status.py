"""Tells how recent the copies of a plan's VMs are, and which VMs have none."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from datetime import datetime

from msgspec import Struct

from controlplane.features.recovery.rules import (
    ON_HOLD,
    data_as_of,
    every,
    is_on_hold,
    members_of,
    operations_on,
    order_of,
    source_of,
    standby_of,
    standbys_of,
)
from controlplane.features.recovery.services.fit import unfit
from controlplane.features.recovery.services.plans import RECOVERY_PLANS, no_match
from controlplane.features.recovery.states import RecoveryState, state_of
from controlplane.services.context import Context, Permission, Principal, read_permission
from controlplane.services.issue import some
from controlplane.services.resources.named_resources import find_seen
from controlplane.services.schemas.relations import Relation
from controlplane.services.scope import needs
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import has_migrated
from shared.model import Node, Vm
from shared.records.peering.recovery import (
    ORDER_LABEL,
    Drill,
    RecoveryMember,
    RecoveryPlan,
    member_id,
)
from shared.records.standbys import StandbySeries


class RecoveryVmView(Struct, frozen=True, kw_only=True):
    """The source's VM ``name``, and its standby VM ``vm``. ``detail`` has all that is wrong.

    ``current``: it could start from a recent copy now, together with the plan's other VMs.
    ``no_copies``: this plan cannot replicate it. ``overdue``: its data is older than four
    intervals. ``outdated``: its newest copy lacks a disk. ``failing``: the last ``failures``
    attempts have failed. ``kept``: it has left the plan, and its copies can only be cloned.

    ``copies`` has their times, oldest first. The newest lacks the writes of at most ``missing_s``.
    """

    name: str
    state: RecoveryState
    detail: str
    vm: str | None = None
    node_name: str | None = None
    order: int | None = None
    copies: tuple[datetime, ...] = ()
    missing_s: float | None = None
    copying_since: datetime | None = None
    failures: int = 0


class RecoveryStatus(Struct, frozen=True, kw_only=True):
    """``state`` is the worst one of the ``vms``, which are in their start order.

    The source has not answered since ``silent_since``. ``operation`` is in progress.
    ``networks`` are those of the standby VMs. ``passed_at`` is the date of the last passed test.
    """

    state: RecoveryState
    silent_since: datetime | None
    operation: str | None
    warnings: tuple[str, ...]
    vms: tuple[RecoveryVmView, ...]
    networks: tuple[str, ...]
    passed_at: datetime | None
    last_test: Drill | None


@needs(read_permission(RecoveryPlan), Permission.VMS_READ)
async def get_status(context: Context, principal: Principal, reference: str) -> RecoveryStatus:
    """Raises Forbidden, NotFound."""
    plan, state = find_seen(context, principal, RECOVERY_PLANS, reference).record, context.state
    refused = await unfit(context, plan.id, sees_nodes=principal.sees_cell)
    members = members_of(state, plan.id)
    vms = [_of_member(context, plan, member, refused.get(member.vm, "")) for member in members]
    vms.sort(key=lambda vm: (vm.order is None, vm.order))
    states = [vm.state for vm in vms] or [RecoveryState.NO_COPIES]
    return RecoveryStatus(
        state=min(states, key=list(RecoveryState).index),
        silent_since=source_of(state, plan.cell).silent_since,
        operation=next((operation.id for operation in operations_on(state, plan.id)), None),
        warnings=tuple(filter(None, _warnings(state, plan, members))),
        vms=(*vms, *others_of(state, plan)),
        networks=tuple(
            sorted({p.network for s in standbys_of(state, plan.id) for p in s.vm.ports})
        ),
        passed_at=plan.passed_at,
        last_test=plan.last_test,
    )


def others_of(state: ClusterState, plan: RecoveryPlan) -> Iterator[RecoveryVmView]:
    """Yield the VMs that a plan selects but another one has, and those that have left it."""
    for member in every(state, RecoveryMember):
        if plan.id in member.also and member.failover is None:
            other = state.find(RecoveryPlan, member.plan)
            why = f"it is in the plan {other.name if other else member.plan}"
            yield RecoveryVmView(name=member.name, state=RecoveryState.NO_COPIES, detail=why)
    for vm, series in kept_vms(state):
        if series.standby == plan.id:
            yield RecoveryVmView(
                name=vm.name,
                state=RecoveryState.KEPT,
                detail=f"{plan.peer} has deleted it, or it no longer has the labels",
                vm=vm.id,
                copies=tuple(copy.at for copy in series.copies),
            )


def kept_vms(state: ClusterState) -> Iterator[tuple[Vm, StandbySeries]]:
    """Yield the standby VMs that have left their plans."""
    for series in every(state, StandbySeries):
        vm = state.find(Vm, series.vm) if series.foreign and not series.deleting else None
        arrival = vm.transit.arrival if vm and vm.transit and not vm.deleting else None
        if vm and arrival and not arrival.plan:
            yield vm, series


async def relations_of(context: Context, principal: Principal, vm: Vm) -> AsyncIterator[Relation]:
    """Yield the peer that replicates a VM, or the plan of a standby VM."""
    state, transit = context.state, vm.transit
    if vm.replicated_to is not None and not has_migrated(vm):
        detail = f"replicated to the recovery site {vm.replicated_to.peer}"
        yield Relation(kind="standby", detail=detail)
    if transit is None or not transit.is_standby:
        return
    member = state.find(RecoveryMember, member_id(transit.other.cell, transit.other.vm))
    plan = state.find(RecoveryPlan, member.plan) if member and member.vm == vm.id else None
    if member is None or plan is None:
        detail = "it has left its plan: clone a copy, or delete the VM"
        yield Relation(kind="recovery-plan", detail=detail, warning=True)
        return
    seen = _of_member(context, plan, member, (await unfit(context, plan.id)).get(vm.id, ""))
    words = f"standby of {member.name} in {plan.peer}, {seen.state.replace('_', ' ')}"
    yield Relation(
        kind="recovery-plan",
        id=plan.id,
        name=plan.name,
        detail=f"{words}: {seen.detail}" if seen.detail else words,
        at=seen.copies[-1] if seen.copies else None,
        warning=seen.state not in (RecoveryState.CURRENT, RecoveryState.FIRST_COPY),
    )


def _of_member(
    context: Context, plan: RecoveryPlan, member: RecoveryMember, refused: str
) -> RecoveryVmView:
    state, now = context.state, context.clock.now()
    standby, vm = standby_of(state, member), state.find(Vm, member.vm)
    found, detail = state_of(state, plan, member, now, refused)
    node = vm and state.find(Node, vm.status.node or "")
    missing_s = None
    if standby is not None and standby.newest is not None:
        as_of = data_as_of(standby, standby.newest, source_of(state, plan.cell), now)
        missing_s = max(0.0, (now - as_of).total_seconds())
    return RecoveryVmView(
        name=member.name,
        state=found,
        detail=detail,
        vm=None if vm is None else vm.id,
        node_name=node.name if node else None,
        order=None if vm is None else order_of(vm),
        copies=tuple(copy.at for copy in standby.series.copies) if standby else (),
        missing_s=missing_s,
        copying_since=None if member.pending is None else member.pending.began_at,
        failures=member.failures,
    )


def _warnings(
    state: ClusterState, plan: RecoveryPlan, members: list[RecoveryMember]
) -> Iterator[str]:
    source = source_of(state, plan.cell)
    yield ON_HOLD if is_on_hold(state) else ""
    yield source.refusal and f"{plan.peer} refuses this cluster: {source.refusal}"
    yield source.problem and f"{plan.peer} does not answer: {source.problem}"
    yield plan.problem and f"{plan.peer}: {plan.problem}"
    is_listed = not (source.refusal or source.problem or plan.problem or is_on_hold(state))
    if (
        is_listed
        and not members
        and not any(plan.id in m.also for m in every(state, RecoveryMember))
    ):
        yield no_match(plan)
    yield from (f"{member.name}: {text}" for member in members for text in member.warnings)
    vms = filter(None, (state.find(Vm, member.vm) for member in members if not member.failover))
    if bad := [vm.name for vm in vms if ORDER_LABEL in vm.labels and order_of(vm) is None]:
        yield f"the label {ORDER_LABEL} is no whole number, so these VMs start last: {some(bad)}"
