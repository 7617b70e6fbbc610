"""Starts and plans the test of a recovery plan, and the clone of a standby VM."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator
from typing import Annotated, Any

from msgspec import Meta, field
from msgspec.structs import replace

from controlplane.commands.expiry import DURATION_MAX, DURATION_MIN
from controlplane.commands.transaction import Transaction
from controlplane.features.peers.services.migrations import NameMap
from controlplane.features.recovery.commands.drills import (
    BeginDrill,
    drill_vms,
    kept_standby,
    make_clone,
)
from controlplane.features.recovery.rules import chosen_copy, every
from controlplane.features.recovery.sagas.drill import CLONING_COPY, TESTING
from controlplane.features.recovery.services.failovers import RecoveryMigrationOrder
from controlplane.features.recovery.services.plans import RECOVERY_PLANS
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.issue import some
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.placement.placement import planned
from controlplane.services.placement.plans import plan_view, planned_vm
from controlplane.services.resources.named_resources import find_item
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import PlannedVm, PlanView, ReasonView
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_vm, needs
from shared.errors import NovacronError, QuotaExceeded, StateConflict
from shared.journals.recovery import CLONE, TEST, CopyClone, RecoveryJournal
from shared.model import Power, Vm
from shared.parts.attachments import bare_address
from shared.records.peering.recovery import TEST_LABEL
from shared.text.names import Name

Duration = Annotated[
    int, Meta(ge=int(DURATION_MIN.total_seconds()), le=int(DURATION_MAX.total_seconds()))
]
NO_COPY = "no_copy"


class DrillOrder(RecoveryMigrationOrder, frozen=True, kw_only=True):
    """The test VMs are deleted ``for_s`` seconds after the test. ``networks`` maps networks of the
    standby VMs to overlay networks without a router; NICs in other networks are left out.
    """

    for_s: Duration = 3600
    networks: NameMap = field(default_factory=dict)


class CopyCloneOrder(RecoveryMigrationOrder, frozen=True, kw_only=True):
    """A new VM ``name`` from a standby VM's newest copy of ``copy_at`` or earlier."""

    name: Name


@needs(Permission.NODES_WRITE, Permission.VMS_WRITE)
async def start_test(
    context: Context, principal: Principal, reference: str, order: DrillOrder
) -> OperationView:
    """Raises Forbidden, NotFound, StateConflict, ValidationFailed, QuotaExceeded."""
    return await _start(context, principal, _test(context, principal, reference, order))


@needs(Permission.NODES_WRITE, Permission.VMS_WRITE)
async def plan_test(
    context: Context, principal: Principal, reference: str, order: DrillOrder
) -> PlanView:
    """Raises Forbidden, NotFound, StateConflict, ValidationFailed."""
    return await _plan(context, principal, _test(context, principal, reference, order))


@needs(Permission.NODES_WRITE, Permission.VMS_WRITE)
async def start_clone(
    context: Context, principal: Principal, reference: str, order: CopyCloneOrder
) -> OperationView:
    """Raises Forbidden, NotFound, StateConflict, QuotaExceeded."""
    return await _start(context, principal, _clone(context, principal, reference, order))


@needs(Permission.NODES_WRITE, Permission.VMS_WRITE)
async def plan_clone(
    context: Context, principal: Principal, reference: str, order: CopyCloneOrder
) -> PlanView:
    """Raises Forbidden, NotFound, StateConflict."""
    return await _plan(context, principal, _clone(context, principal, reference, order))


def _test(context: Context, principal: Principal, reference: str, order: DrillOrder) -> BeginDrill:
    plan = find_item(context, principal, RECOVERY_PLANS, reference).record
    left = [] if context.state.operation_ids_on(plan.id) else every(context.state, Vm)
    if names := sorted(vm.name for vm in drill_vms(plan, left)):
        raise StateConflict(
            f"the VMs of the last test still exist ({some(names)}): delete them first (novacron vm "
            f"rm $(novacron vm ls -l {TEST_LABEL}={plan.name} -o name))"
        )
    return BeginDrill(
        target=plan.id,
        for_s=order.for_s,
        networks=order.networks,
        copy_at=order.copy_at,
        steps=TESTING.names,
        by=principal.author,
    )


def _clone(
    context: Context, principal: Principal, reference: str, order: CopyCloneOrder
) -> BeginDrill:
    return BeginDrill(
        target=find_vm(context, principal, reference).record.id,
        name=order.name,
        copy_at=order.copy_at,
        steps=CLONING_COPY.names,
        by=principal.author,
    )


async def _start(context: Context, principal: Principal, command: BeginDrill) -> OperationView:
    """A VM without a copy fails the test, as it would fail a failover. Others refuse it."""
    check_capacity(context)
    vms = (await _plan(context, principal, command)).vms
    found = [(vm.vm_name, reason) for vm in vms for reason in vm.reasons]
    if any(not vm.reasons for vm in vms):
        found = [(name, reason) for name, reason in found if reason.code != NO_COPY]
    if found or not vms:
        lacks_quota = any(reason.code == QuotaExceeded.code for _, reason in found)
        why = some([f"{name}: {reason.message}" for name, reason in found]) or "the plan has no VMs"
        raise (QuotaExceeded if lacks_quota else StateConflict)(f"nothing was created: {why}")
    return await start_operation(context, command)


async def _plan(context: Context, principal: Principal, command: BeginDrill) -> PlanView:
    """Create all clones in a transaction that is never committed."""
    revision = cluster_revision(context.state)
    transaction = Transaction(context.state, _Numbers(), context.clock.now())
    _, journal = command.planned(transaction)
    rehearsed = [
        (clone, _rehearse(transaction, journal, clone, command)) for clone in journal.clones
    ]
    vms = []
    for clone, made in rehearsed:
        await asyncio.sleep(0)
        if isinstance(made, ReasonView):
            nowhere: dict[str, Any] = dict.fromkeys(
                ("vm", "node", "node_name", "target", "target_name", "placement")
            )
            vms.append(PlannedVm(vm_name=clone.name, action="clone", reasons=(made,), **nowhere))
            continue
        vm, age_s, notes = made
        status, spec = replace(vm.status, node=None), replace(vm.spec, power=Power.RUNNING)
        new = replace(vm, id="", spec=spec, status=replace(status, rests_on=None))
        placement = await planned(context, principal, new, only=vm.status.node)
        reasons = (
            () if placement.node else tuple(r for c in placement.candidates for r in c.reasons)
        )
        entry = planned_vm(context, new, "clone", placement)
        vms.append(replace(entry, reasons=reasons or entry.reasons, missing_s=age_s, notes=notes))
    return plan_view(CLONE if command.name else TEST, tuple(vms), revision)


def _rehearse(
    transaction: Transaction, journal: RecoveryJournal, clone: CopyClone, command: BeginDrill
) -> tuple[Vm, int | None, tuple[str, ...]] | ReasonView:
    before, standby = transaction.savepoint(), kept_standby(transaction, clone.standby)
    try:
        clone = make_clone(transaction, journal, clone, "", command.by, lambda *_: None)
    except NovacronError as error:
        transaction.rollback(before)
        has_copy = standby is not None and chosen_copy(standby, journal.copy_at)
        return ReasonView(code=error.code if has_copy else NO_COPY, message=str(error))
    vm = transaction.vm(clone.vm)
    return vm, clone.data_age_s, tuple(_notes(transaction.vm(clone.standby), vm, journal))


def _notes(original: Vm, vm: Vm, journal: RecoveryJournal) -> Iterator[str]:
    ports = iter(vm.ports)
    for old in original.ports:
        if journal.label and old.network not in journal.networks:
            yield f"its NIC in {old.network} is left out (--network {old.network}=NETWORK)"
        elif (new := next(ports)).address:
            was = bare_address(old.address or new.address)
            change = "" if was == bare_address(new.address) else f", instead of {was}"
            yield f"it has {bare_address(new.address)} in {new.network}{change}"
    if vm.ports and original.seed is None:
        yield "it has new MACs and no cloud-init: a guest that matches NICs by MAC has no network"


class _Numbers:
    def __init__(self) -> None:
        self._numbers = itertools.count()

    def new(self, kind: str) -> str:
        return f"{kind}-rehearsed{next(self._numbers)}"
