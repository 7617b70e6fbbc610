"""Plans writes that place, move or stop VMs, without making them.

Each plan makes the write's checks and a dry run of its command, so that it fails with the same
errors.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from controlplane.commands.container_checks import NOT_MOUNTED, unmounted_volumes
from controlplane.commands.deleted.keeping import deletion_outcome
from controlplane.commands.network.migration_paths import ordinary_network_notes
from controlplane.commands.vm.vm_patch import VmPatch, at_next_start, is_resized, patched
from controlplane.commands.vm.vms import CreateVm
from controlplane.crypto.encryption import available
from controlplane.sagas.preflight import unsafe_copy_blockers
from controlplane.scheduler.moves import copied_disks, loss_blocker
from controlplane.services.clouds import CloudVms, action_command, cloud_offers
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.extensions import Extensions
from controlplane.services.operation_starts import check_capacity, start_notes
from controlplane.services.placement.lost_disks import check_disks_remain
from controlplane.services.placement.placement import hypothetical_vm, planned
from controlplane.services.pricing import month_price
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import (
    PlacementView,
    PlannedSpec,
    PlannedVm,
    PlanView,
    ReasonView,
    coded,
)
from controlplane.services.schemas.requests import NewVm
from controlplane.services.scope import find_any_vm, needs
from controlplane.services.spec.growth import check_growth
from controlplane.services.spec.validation import check_new_vm, new_vm_faults
from controlplane.services.spec.vm_changes import change_command, check_change
from shared.derived.standby_rules import same_node_notes, usable_copies
from shared.derived.states import VmAction
from shared.derived.unpinned_vms import is_stopped
from shared.derived.vm_properties import with_next_settings
from shared.model import Node, Power, Vm
from shared.records.images import Image

# The action for a VM that is migrated live.
MOVE = "migrate"
# A message lists at most so many nodes; the placement has them all.
NODES_LISTED_MAX = 8
_STOPS = (VmAction.SHUTDOWN, VmAction.STOP, VmAction.DELETE)


@needs(Permission.VMS_WRITE)
async def plan_create(context: Context, principal: Principal, new: NewVm) -> PlanView:
    """Return the plan for creating a VM. Raises what ``create_vm`` raises."""
    if new.cloud is not None:
        return await _plan_at_cloud(context, principal, new)
    check_new_vm(context.state, principal.scope.tenant, new, by=principal)
    if new.spec.hardware.tpm:
        available(context.encryptor, "TPM states")
    check_capacity(context)
    revision = cluster_revision(context.state)
    command = CreateVm(
        name=new.name,
        tenant=principal.scope.tenant,
        description=new.description,
        labels=new.labels,
        spec=new.spec,
        by=principal.author,
        flavor=None if new.flavor is None else new.flavor.id,
        template=None if new.template is None else new.template.id,
        expiry=new.expiry,
    )
    await dry_run(context, command)
    vm = hypothetical_vm(context, principal, new)
    # A VM that is created stopped is placed when it is started.
    placement = None if new.spec.power is Power.STOPPED else await planned(context, principal, vm)
    node = None if placement is None else context.state.find(Node, placement.node or "")
    made_as = PlannedSpec(
        labels=vm.labels, flavor=vm.flavor, spec=vm.spec, on_node_loss=_after_loss(vm, node)
    )
    price = month_price(context, vm)
    offers = cloud_offers(context, vm.tenant, new)
    planned_one = replace(
        planned_vm(context, vm, "create", placement), made_as=made_as, price=price, clouds=offers
    )
    return plan_view("vm.create", (planned_one,), revision)


async def _plan_at_cloud(context: Context, principal: Principal, new: NewVm) -> PlanView:
    """Plan a creation at a cloud; placement and price are those of the same VM on the nodes."""
    state, tenant, clouds = context.state, principal.scope.tenant, context.ports[CloudVms]
    revision = cluster_revision(state)
    await dry_run(context, clouds.creation(context, principal, new))
    vm = hypothetical_vm(context, principal, new)
    planned_one = replace(
        planned_vm(context, vm, "create", None),
        made_as=PlannedSpec(labels=vm.labels, flavor=vm.flavor, spec=vm.spec),
        clouds=clouds.offers(context, tenant, new),
        notes=("the provider can read its cloud-init data", "NovaCron does not back it up"),
    )
    if not new_vm_faults(state, tenant, new):
        price = month_price(context, vm)
        here = await planned(context, principal, vm)
        planned_one = replace(planned_one, placement=here, price=price)
    return plan_view("vm.create", (planned_one,), revision)


def _after_loss(new: Vm, node: Node | None) -> str:
    """Return what the loss of its planned node would mean for a new VM once it has run."""
    if node is None:
        return "has no node yet"
    if why := loss_blocker(replace(new, status=replace(new.status, has_run=True)), node):
        return f"waits for {node.name}: {why}"
    return "restarts on another node, if one can run it then"


@needs(Permission.VMS_WRITE)
async def plan_action(
    context: Context,
    principal: Principal,
    reference: str,
    action: VmAction,
    deadline_s: float = 60.0,
) -> PlanView:
    """Return the plan for a power action. Raises what ``act_on_vm`` raises."""
    vm = find_any_vm(context, principal, reference).record
    revision = cluster_revision(context.state)
    await dry_run(context, action_command(context, principal, vm, action, deadline_s))
    if action is VmAction.START and vm.cloud is None:
        start = await _planned_start(context, principal, vm)
        warnings = start_notes(context, vm, action)
        start = replace(start, notes=(*start.notes, *warnings))
        start = replace(start, coded_warnings=coded("member_may_be_deleted", warnings))
        return plan_view("vm.start", (start,), revision)
    planned_one = planned_vm(context, vm, action, None)
    return plan_view(
        f"vm.{action}", with_stop_warnings(context, principal, [planned_one]), revision
    )


def with_stop_warnings(
    context: Context, principal: Principal, plans: Sequence[PlannedVm]
) -> tuple[PlannedVm, ...]:
    """Return plans with the warnings for stopping their VMs together, instead of each alone."""
    found = (context.state.find(Vm, plan.vm or "") for plan in plans if plan.action in _STOPS)
    vms = list(filter(None, found))
    warnings: dict[str | None, list[ReasonView]] = {}
    for source in context.ports[Extensions].stop_warnings:
        for vm_id, warning in source(context, principal, vms):
            warnings.setdefault(vm_id, []).append(warning)

    def warned(plan: PlannedVm) -> PlannedVm:
        new = warnings.get(plan.vm, [])
        codes = {warning.code for warning in new}
        old = {warning.message for warning in plan.coded_warnings if warning.code in codes}
        return replace(
            plan,
            notes=(*(w.message for w in new), *(note for note in plan.notes if note not in old)),
            coded_warnings=(*new, *(w for w in plan.coded_warnings if w.message not in old)),
        )

    return tuple(map(warned, plans))


@needs(Permission.VMS_WRITE)
async def plan_change(
    context: Context, principal: Principal, reference: str, patch: VmPatch
) -> PlanView:
    """Return the plan for changing a VM. Raises what ``change_vm`` raises."""
    vm = find_any_vm(context, principal, reference).record
    revision = cluster_revision(context.state)
    check_change(context, principal, vm, patch)
    await check_growth(context, principal, vm, patch)
    await dry_run(context, change_command(context, principal, vm, patch))
    changed, _ = patched(context.state, vm, patch)
    notes = []
    warnings: tuple[str, ...] = ()
    if is_resized(vm, changed):
        notes.append(f"it is resized to {_size_of(changed)}")
    if changed.next_size is not None:
        notes.append(f"it is resized to {_size_of(at_next_start(changed))} at its next start")
    elif vm.next_size is not None:
        notes.append(f"its pending resize to {_size_of(at_next_start(vm))} is cancelled")
    if changed.next_image is not None:
        notes.append(f"it gets the image {changed.next_image.name} at its next start")
        image = context.state.find(Image, changed.next_image.id)
        warnings = unmounted_volumes(image, with_next_settings(changed).spec)
    planned_one = replace(planned_vm(context, vm, "change", None), notes=(*notes, *warnings))
    planned_one = replace(planned_one, coded_warnings=coded(NOT_MOUNTED, warnings))
    return plan_view("vm.change", (planned_one,), revision)


async def _planned_start(context: Context, principal: Principal, vm: Vm) -> PlannedVm:
    """Plan a start; like a permit, use the VM's next size if that fits on its node."""
    notes: tuple[str, ...] = ()
    if vm.next_size is not None and vm.spec.power is Power.STOPPED and is_stopped(vm):
        resized = at_next_start(vm)
        placement = await planned(context, principal, resized)
        if placement.node is not None and placement.node == vm.status.node:
            notes = (f"it starts with its pending size, {_size_of(resized)}",)
            return replace(planned_vm(context, vm, VmAction.START, placement), notes=notes)
        notes = (f"its current node lacks the capacity for its pending size, {_size_of(resized)}",)
    placement = await planned(context, principal, vm)
    return replace(planned_vm(context, vm, VmAction.START, placement), notes=notes)


def _size_of(vm: Vm) -> str:
    return f"{vm.spec.vcpus} vCPUs and {vm.spec.memory_mib} MiB of memory"


@needs(Permission.VMS_WRITE)
async def plan_delete(
    context: Context, principal: Principal, reference: str, *, purge: bool = False
) -> PlanView:
    """Return the plan for deleting a VM. Raises what ``delete_vm`` raises."""
    vm = find_any_vm(context, principal, reference).record
    revision = cluster_revision(context.state)
    await dry_run(context, action_command(context, principal, vm, VmAction.DELETE, purge=purge))
    if not purge:
        await check_disks_remain(context, vm)
    planned_one = planned_vm(context, vm, VmAction.DELETE, None)
    keep_s, note = deletion_outcome(context.state, vm, purge=purge)
    notes = (*planned_one.notes, note)
    if usable_copies(context.state.standby_series_of(vm.id)):
        notes += ("its standby copies are deleted with it",)
    planned_one = replace(planned_one, notes=notes, keep_s=keep_s)
    return plan_view("vm.delete", with_stop_warnings(context, principal, [planned_one]), revision)


def planned_vm(context: Context, vm: Vm, action: str, placement: PlacementView | None) -> PlannedVm:
    """Return one VM's part of a plan; ``placement`` gives its target, or the reasons for none."""
    node_id = vm.status.node
    node = None if node_id is None else context.state.nodes.get(node_id)
    blocked = placement is not None and placement.node is None
    refusals = refusals_elsewhere if action == MOVE else _refusals
    return PlannedVm(
        vm=vm.id or None,
        vm_name=vm.name,
        action=action,
        node=node_id,
        node_name=None if node is None else node.record.name,
        target=None if placement is None else placement.node,
        target_name=None if placement is None else placement.node_name,
        reasons=refusals(vm, placement) if placement is not None and blocked else (),
        placement=placement,
        notes=() if vm.cloud is None else context.ports[CloudVms].notes(context, vm, action),
    )


def with_copy_note(context: Context, vm: Vm, planned: PlannedVm, source: Node) -> PlannedVm:
    """Return a planned migration with what it copies, and its risks for the VM's data."""
    target = context.state.nodes.get(planned.target or "")
    if planned.action != MOVE or target is None:
        return planned
    exposed = same_node_notes(context.state.standby_series_of(vm.id), target.record)
    copied = copied_disks(vm, source, target.record)
    copy_gib = sum(disk.size_gib for disk in vm.spec.disks if disk.name in copied)
    if copied or not is_stopped(vm):
        planned = with_network_note(context, planned, source)
    planned = replace(planned, notes=(*planned.notes, *exposed), copy_gib=copy_gib)
    if is_stopped(vm) or not copied or planned.reasons:
        return planned
    unsafe = unsafe_copy_blockers(source)
    reasons = tuple(ReasonView(code=blocker.code, message=blocker.message) for blocker in unsafe)
    return replace(planned, reasons=reasons)


def with_network_note(context: Context, planned: PlannedVm, source: Node) -> PlannedVm:
    """Return a planned copy with a note if it cannot use the migration network."""
    if (target := context.state.find(Node, planned.target or "")) is None:
        return planned
    notes = ordinary_network_notes(context.state, source, target)
    return replace(planned, notes=(*planned.notes, *notes))


def plan_view(kind: str, vms: tuple[PlannedVm, ...], revision: str) -> PlanView:
    blocked = sum(bool(vm.reasons) for vm in vms)
    return PlanView(kind=kind, vms=vms, blocked=blocked, revision=revision)


def _refusals(vm: Vm, placement: PlacementView) -> tuple[ReasonView, ...]:
    """Return why no node fits: the reasons of the VM's own node, or the count of each reason."""
    for candidate in placement.candidates:
        if candidate.node == vm.status.node:
            return candidate.reasons
    return (_counted(placement),)


def refusals_elsewhere(vm: Vm, placement: PlacementView) -> tuple[ReasonView, ...]:
    """Return why no other node fits: each node's reasons, or their numbers if there are many nodes.
    The VM's own node is left out.
    """
    elsewhere = [
        candidate for candidate in placement.candidates if candidate.node != vm.status.node
    ]
    if not 0 < len(elsewhere) <= NODES_LISTED_MAX:
        return (_counted(placement),)
    return tuple(
        ReasonView(code=reason.code, message=f"{each.node_name}: {reason.message}")
        for each in elsewhere
        for reason in each.reasons
    )


def _counted(placement: PlacementView) -> ReasonView:
    counts = sorted(placement.refusals.items(), key=lambda item: (-item[1], item[0]))
    counted = ", ".join(f"{count} {code}" for code, count in counts) or "the cluster has no nodes"
    return ReasonView(code="unschedulable", message=f"no node can run it at the moment: {counted}")
