"""Adopts libvirt domains that NovaCron did not create: list, adopt, manage, release."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Command
from controlplane.commands.vm.adoption import AdoptDomain, ManageVm, plugged
from controlplane.commands.vm.releases import ReleaseVm, release_notes
from controlplane.services.clouds import CloudVms
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.placement.plans import plan_view, planned_vm
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import PlanView
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.requests import AdoptOrder
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import authorize, find_any_vm, find_node, find_vm, needs, shown
from controlplane.services.vm.vm_recovery import OrderCollector, unrecorded_vms
from shared.derived.adoption_ties import data_ties
from shared.derived.standby_rules import usable_copies
from shared.errors import NotFound, StateConflict
from shared.messages.foreign_domains import ForeignDomain, ForeignDomains
from shared.messages.queries import Query, QueryKind
from shared.model import ObservedPower, Vm, VmSpec
from shared.records.networks import Network
from shared.records.standbys import Standby
from shared.runtime.codec import unpack


class ForeignDomainView(Struct, frozen=True, kw_only=True):
    """A libvirt domain without a record. ``spec`` is the spec it would have as a VM, without its
    NICs.

    ``ties`` are reasons why it could not leave its node, ``no_backup`` those of them that also keep
    it from being backed up, and ``no_deletion`` from being deleted with its data. ``refused`` is
    the reason why it cannot be adopted. ``notes`` describe where ``spec`` exceeds what the domain
    currently has.
    """

    name: str
    uuid: str
    power: ObservedPower
    autostart: bool
    spec: VmSpec | None
    ties: tuple[str, ...]
    notes: tuple[str, ...]
    refused: str
    no_backup: tuple[str, ...] = ()
    no_deletion: tuple[str, ...] = ()


class ForeignDomainList(Struct, frozen=True, kw_only=True):
    items: tuple[ForeignDomainView, ...]


@needs(Permission.NODES_READ)
async def list_foreign_domains(
    context: Context, principal: Principal, reference: str
) -> ForeignDomainList:
    """Ask a node for its domains that have no record, and return them.

    Raises Forbidden, NotFound, NodeUnreachable, Overloaded.
    """
    node_id = find_node(context, reference).record.id
    networks = [stored.record for stored in context.state.all_of(Network)]
    return ForeignDomainList(
        items=tuple(
            view_from(
                ForeignDomainView,
                domain,
                ties=(*domain.ties, *plugged(networks, domain)[1]),
                no_backup=_no_backup(domain),
                no_deletion=data_ties(domain.ties),
            )
            for domain in await _unrecorded(context, principal, node_id)
        )
    )


def _no_backup(domain: ForeignDomain) -> tuple[str, ...]:
    disks = () if domain.spec is None else domain.spec.disks
    missing = () if disks or domain.spec is None else ("it has no disk in a storage pool",)
    return (*data_ties(domain.ties, {disk.name for disk in disks}), *missing)


@needs(Permission.NODES_WRITE, Permission.VMS_WRITE)
async def adopt_domain(
    context: Context, principal: Principal, reference: str, order: AdoptOrder
) -> OperationView:
    """Start adopting a node's domain as a VM; one with a record copy is recovered instead.

    Raises Forbidden, NotFound, StateConflict, NodeUnreachable, and what committing raises.
    """
    node = find_node(context, reference).record
    check_capacity(context)
    found = await _unrecorded(context, principal, node.id)
    domain = next((each for each in found if order.domain in (each.name, each.uuid)), None)
    if domain is None:
        raise NotFound(f"{node.name} has no domain {shown(order.domain)} that can be adopted")
    own = (vm for vm in unrecorded_vms(context.state) if vm.id == domain.vm_id and vm.has_copy)
    if (vm := next(own, None)) is not None:
        if not order.manage:
            raise StateConflict(
                f"domain {domain.name!r} is VM {vm.name!r}, which is newer than the restored "
                "backup: recover it (novacron cluster restore-review --recover)"
            )
        # It may be another tenant's.
        authorize(principal, Permission.CLUSTER_WRITE)
        collector = OrderCollector(context, principal)
        return await start_operation(context, await collector.order_for(vm))
    command = AdoptDomain(
        node_id=node.id,
        tenant=principal.scope.tenant,
        domain=domain,
        manage=order.manage,
        by=principal.author,
    )
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def manage_vm(context: Context, principal: Principal, reference: str) -> OperationView:
    """Start managing a watched VM. Raises Forbidden, NotFound, StateConflict."""
    vm_id = find_vm(context, principal, reference).record.id
    return await start_operation(context, ManageVm(vm_id=vm_id, by=principal.author))


@needs(Permission.VMS_WRITE)
async def release_vm(context: Context, principal: Principal, reference: str) -> OperationView:
    """Start releasing a VM to its node. Raises Forbidden, NotFound, StateConflict."""
    vm = find_any_vm(context, principal, reference).record
    return await start_operation(context, _release(context, principal, vm))


@needs(Permission.VMS_WRITE)
async def plan_release(context: Context, principal: Principal, reference: str) -> PlanView:
    """Return what a release changes, without it. Raises what ``release_vm`` raises."""
    vm = find_any_vm(context, principal, reference).record
    revision = cluster_revision(context.state)
    await dry_run(context, _release(context, principal, vm))
    planned = planned_vm(context, vm, "release", None)
    if vm.cloud is None:
        notes = (*release_notes(context.state, vm), *_standby_notes(context, vm))
        planned = replace(planned, notes=notes)
    return plan_view("vm.release", (planned,), revision)


def _standby_notes(context: Context, vm: Vm) -> list[str]:
    """Return what the release of a VM does to its standby."""
    own = (each.record for each in context.state.all_of(Standby) if each.record.vm == vm.id)
    notes = [f"its standby {standby.name} is deleted" for standby in own]
    if usable_copies(context.state.standby_series_of(vm.id)):
        notes.append("the copies of its disks on other nodes are deleted")
    return notes


def _release(context: Context, principal: Principal, vm: Vm) -> Command[str]:
    """Return the command that releases a VM, if the caller may do that.

    It takes its node's resources past all quotas and costs from then on, so that needs the right
    to change nodes, as an adoption does.
    """
    if vm.cloud is not None:
        return context.ports[CloudVms].release(principal, vm)
    authorize(principal, Permission.NODES_WRITE)
    return ReleaseVm(vm_id=vm.id, by=principal.author)


async def _unrecorded(
    context: Context, principal: Principal, node_id: str
) -> tuple[ForeignDomain, ...]:
    """Ask a node for its domains, and return those without a record."""
    question = Query(
        id=f"{principal.request_id}-domains",
        kind=QueryKind.FOREIGN_DOMAINS,
        vm_id="",
        domain_name="",
    )
    answer = unpack(await context.ask(node_id, question), ForeignDomains)
    return tuple(domain for domain in answer.domains if not _is_recorded(context, domain, node_id))


def _is_recorded(context: Context, domain: ForeignDomain, node_id: str) -> bool:
    """Return whether a domain belongs to a VM. A domain that was adopted on another node does not
    count: it may have been moved here, and its record can follow.
    """
    known = context.state.vms.get(context.state.vm_id_by_domain(domain.uuid) or "")
    here = known is not None and known.record.status.node == node_id
    return here or domain.vm_id in context.state.vms
