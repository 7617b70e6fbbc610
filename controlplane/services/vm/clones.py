"""Starts and plans clones of VMs. The plan makes the checks of the clone itself."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from controlplane.commands.clone.clones import (
    CLONE,
    CloneVm,
    as_clone,
    check_cloneable,
    cloned_disks,
    image_faults,
)
from controlplane.commands.upgrade import STORAGE_LEVEL, check_copy_options, require_level
from controlplane.commands.vm.snapshots import snapshot_of
from controlplane.commands.vm.vms import CreateVm
from controlplane.crypto.seeds import values_in
from controlplane.sagas.clone import CLONING
from controlplane.sagas.preflight import clone_uses_network, path_fault
from controlplane.services.context import Context, Permission, Principal, Scope
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.placement.placement import hypothetical_vm, planned
from controlplane.services.placement.plans import plan_view, planned_vm, with_network_note
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import (
    PlannedSpec,
    PlannedVm,
    PlanView,
    ReasonView,
    coded,
)
from controlplane.services.schemas.requests import CloudInit, NewVm
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import authorize, find_node, find_vm, needs
from controlplane.services.spec.cloud_init import encrypted_seed
from controlplane.services.spec.label_selection import (
    RECEIVES_TRAFFIC,
    automation_notes,
    copied_labels,
    traffic_notes,
)
from controlplane.services.spec.replaced_nics import with_links
from controlplane.services.spec.validation import new_vm_faults
from controlplane.services.spec.vm_copies import (
    NO_FAULTS,
    copied_spec,
    matching_flavor,
    without_deleted_references,
)
from shared.derived.live_changes import without_leaving_nics
from shared.derived.unpinned_vms import is_stopped
from shared.derived.vm_properties import settings_hold
from shared.errors import FieldError, NotFound, StateConflict, ValidationFailed
from shared.model import Node, Vm
from shared.parts.live.changes import Link
from shared.parts.spec_parts import MibPerS
from shared.records.cloud_init import SealedSeed
from shared.records.pools import Pool
from shared.records.spec_patch import LabelChanges
from shared.text.names import Name, Reference

_SAME_WITH_CLOUD_INIT = (
    "cloud-init gives the clone its own host name, SSH host keys and addresses at its first "
    "start, and does not run the source VM's user data again. Everything else in the guest stays "
    "the same: /etc/machine-id (which some DHCP servers use to assign addresses), certificates, "
    "passwords. A guest without cloud-init also keeps its host name, host keys and fixed addresses"
)
_SAME_WITHOUT_CLOUD_INIT = (
    "the source VM has no cloud-init data, so everything in the guest stays the same: host name, "
    "SSH host keys, fixed addresses, /etc/machine-id, certificates, passwords. Only the clone's "
    "MACs are new: change the rest at its console, or the two may conflict on the network"
)
_SAME_TPM = (
    "the clone gets a copy of the TPM, with the same keys and identity, so that BitLocker still "
    "unlocks; for an empty TPM, clone with --new-tpm"
)
_NEW_TPM = "the clone gets an empty TPM, so BitLocker asks for its recovery key"
_RUNS = (
    "the source VM is running, so the clone's disks are crash-consistent; for frozen file "
    "systems, clone a snapshot that was taken with --quiesced"
)


class CloneOrder(Struct, frozen=True, kw_only=True):
    """A new VM ``name`` with copies of all disks of a VM, taken at a single point in time.

    ``snapshot``: the disks as they were in this snapshot, by id or name. ``destination``: a node's
    id or name; by default the best node is chosen. ``pool``: the storage pool for all disks; by
    default each uses the pool of its source disk. With ``start`` false, the clone stays stopped.
    ``new_tpm``: it gets an empty TPM instead of a copy. ``labels`` is a merge patch over the
    source VM's labels. ``link`` is the link state of all its NICs; by default the source VM's.
    ``mib_per_s`` limits the copy; 0 for no limit. ``compress``: compress it on the network.
    """

    name: Name
    snapshot: Reference | None = None
    destination: Reference | None = None
    pool: Name | None = None
    start: bool = True
    new_tpm: bool = False
    labels: LabelChanges | UnsetType | None = UNSET
    link: Link | UnsetType = UNSET
    mib_per_s: MibPerS = 0
    compress: bool = False


class _Clone(Struct, frozen=True):
    """A checked order. ``vm`` is the record that the clone would have; ``principal`` acts in the
    original's tenant.
    """

    principal: Principal
    original: Vm
    snapshot_id: str
    node_id: str
    new: NewVm
    vm: Vm
    traffic_notes: tuple[str, ...]


@needs(Permission.VMS_WRITE)
async def clone_vm(
    context: Context, principal: Principal, reference: str, order: CloneOrder
) -> OperationView:
    """Start a clone; the operation's target is the new VM.

    Raises Forbidden, NotFound, ValidationFailed with all faults, NameTaken, StateConflict, also if
    no node can take it; StoreFull, Unavailable, what committing raises.
    """
    clone = _checked(context, principal, reference, order)
    if reasons := (await _planned_clone(context, principal, clone, order)).reasons:
        raise StateConflict(
            f"cannot place {order.name!r}: {'; '.join(reason.message for reason in reasons)}. "
            "Free resources, or choose another pool or node"
        )
    # Its user data has run long ago; a new instance gets its own name, keys and addresses.
    seeded = replace(clone.new, cloud_init=CloudInit())
    if clone.new.spec.container is not None:
        seeded = replace(
            seeded, env=values_in(context.state, context.encryptor, clone.original.seed)
        )
    seed = None if clone.original.seed is None else encrypted_seed(context, clone.principal, seeded)
    return await start_operation(context, _command(clone, order, seed))


@needs(Permission.VMS_WRITE)
async def plan_clone(
    context: Context, principal: Principal, reference: str, order: CloneOrder
) -> PlanView:
    """Return where a clone would be made. Raises what ``clone_vm`` raises, except for no node."""
    revision = cluster_revision(context.state)
    clone = _checked(context, principal, reference, order)
    plan = await _planned_clone(context, principal, clone, order)
    source = find_node(context, clone.original.status.node or "").record
    state, target = context.state, context.state.find(Node, plan.target or "")
    if target and clone_uses_network(state, clone.original, clone.vm, source, target):
        plan = with_network_note(context, plan, source)
        if down := await path_fault(context.ask, principal.request_id, state, source, target):
            plan = replace(plan, reasons=(ReasonView(code=down.code, message=str(down)),))
    return plan_view(CLONE, (plan,), revision)


def _checked(context: Context, principal: Principal, reference: str, order: CloneOrder) -> _Clone:
    original = find_vm(context, principal, reference).record
    require_level(context.state, STORAGE_LEVEL, "a clone")
    check_copy_options(context.state, order.mib_per_s, order.compress)
    faults: list[FieldError] = []
    snapshot_id = _snapshot_id(original, order, faults)
    node_id = _node_id(context, principal, order, faults)
    check_cloneable(original, snapshot_id)
    if why := settings_hold(original):
        raise StateConflict(f"cannot clone {original.name!r}: {why}")
    if original.spec.container and original.spec.disks[0] not in cloned_disks(
        original, snapshot_id
    ):
        raise StateConflict(
            f"{original.name!r} has got another image since that snapshot, which so has only its "
            "data: clone the VM as it is, or restore a backup"
        )
    acting = replace(principal, scope=Scope(tenant=original.tenant))
    new = _new_vm(context, original, snapshot_id, order)
    source = find_node(context, original.status.node or "").record
    pools = (stored.record for stored in context.state.all_of(Pool))
    vm = as_clone(hypothetical_vm(context, acting, new), original, source, pools)
    faults += _faults(context, new, vm, original, order)
    if faults:
        raise ValidationFailed(tuple(dict.fromkeys(faults)))
    check_capacity(context)
    notes = traffic_notes(context.state, original.tenant, new.labels)
    return _Clone(acting, original, snapshot_id, node_id, new, vm, notes)


def _snapshot_id(original: Vm, order: CloneOrder, faults: list[FieldError]) -> str:
    try:
        return "" if order.snapshot is None else snapshot_of(original, order.snapshot).id
    except NotFound as missing:
        message = f"{missing}: see novacron vm snapshot ls {original.name}"
        faults.append(FieldError("/snapshot", missing.code, message))
        return ""


def _node_id(
    context: Context, principal: Principal, order: CloneOrder, faults: list[FieldError]
) -> str:
    if order.destination is None:
        return ""
    authorize(principal, Permission.NODES_READ)
    try:
        return find_node(context, order.destination).record.id
    except NotFound as missing:
        faults.append(FieldError("/destination", missing.code, f"{missing}: see novacron node ls"))
        return ""


def _new_vm(context: Context, original: Vm, snapshot_id: str, order: CloneOrder) -> NewVm:
    spec = copied_spec(original, {disk.name for disk in cloned_disks(original, snapshot_id)})
    spec = without_deleted_references(context.state, original.tenant, with_links(spec, order.link))
    disks = tuple(replace(disk, pool=order.pool or disk.pool) for disk in spec.disks)
    return NewVm(
        name=order.name,
        description=original.description,
        labels=copied_labels(original.labels, order.labels),
        spec=replace(spec, disks=disks, guest=replace(spec.guest, hostname=None)),
        flavor=matching_flavor(context.state, original.tenant, original, spec),
    )


def _faults(
    context: Context, new: NewVm, vm: Vm, original: Vm, order: CloneOrder
) -> Iterator[FieldError]:
    """Yield the faults of a clone, with pointers into the order where that can correct them."""
    for fault in new_vm_faults(context.state, vm.tenant, new):
        if fault.pointer.startswith("/spec/disks/"):
            remedy = "" if order.pool else ", which the source VM uses: choose another one"
            yield replace(fault, pointer="/pool", message=fault.message + remedy)
        elif fault.code not in NO_FAULTS:
            yield fault
    if order.pool is not None:
        nodes = (stored.record for stored in context.state.nodes.values())
        shared = frozenset(pool for node in nodes for pool in node.shared_pools)
        for why in image_faults(vm, original, shared):
            yield FieldError("/pool", "not_allowed", why)


async def _planned_clone(
    context: Context, principal: Principal, clone: _Clone, order: CloneOrder
) -> PlannedVm:
    """Return the clone's node, or why it has none. Raises what its command raises."""
    command, vm = _command(clone, order), clone.vm
    await dry_run(context, command)
    placement = await planned(context, principal, vm, only=clone.node_id or None)
    plan = planned_vm(context, vm, "clone", placement)
    if clone.node_id and placement.node is None:
        plan = replace(plan, reasons=placement.candidates[0].reasons)
    made_as = PlannedSpec(labels=vm.labels, flavor=vm.flavor, spec=vm.spec)
    notes = (*command.notes, *automation_notes(context.state, vm.tenant, vm.labels))
    warnings = coded(RECEIVES_TRAFFIC, clone.traffic_notes)
    return replace(plan, made_as=made_as, notes=notes, coded_warnings=warnings)


def _command(clone: _Clone, order: CloneOrder, seed: SealedSeed | None = None) -> CloneVm:
    new, tpm_note = clone.new, _NEW_TPM if order.new_tpm else _SAME_TPM
    return CloneVm(
        original_id=clone.original.id,
        snapshot_id=clone.snapshot_id,
        vm=CreateVm(
            name=new.name,
            tenant=clone.original.tenant,
            description=new.description,
            labels=new.labels,
            spec=new.spec,
            by=clone.principal.author,
            seed=seed,
            nic_places=without_leaving_nics(clone.original).nic_places,
            flavor=None if new.flavor is None else new.flavor.id,
        ),
        node_id=clone.node_id,
        power_on=order.start,
        new_tpm=order.new_tpm,
        mib_per_s=order.mib_per_s,
        compress=order.compress,
        notes=(
            *_notes(clone),
            *([tpm_note] if new.spec.hardware.tpm else []),
            *clone.traffic_notes,
        ),
        steps=CLONING.names,
        no_return=CLONING.no_return,
    )


def _notes(clone: _Clone) -> Iterator[str]:
    """Yield what the user has to know about the inside of a clone."""
    original = clone.original
    if original.spec.container is not None:
        yield "the clone has the same environment, including its passwords"
    else:
        yield _SAME_WITHOUT_CLOUD_INIT if original.seed is None else _SAME_WITH_CLOUD_INIT
    if not clone.snapshot_id and not is_stopped(original):
        yield _RUNS
    cloned = {disk.name for disk in clone.new.spec.disks}
    for disk in original.spec.disks:
        if disk.name not in cloned:
            yield f"the clone lacks disk {disk.name!r}, which was attached after the snapshot"
        elif disk.volume is not None:
            yield (
                f"disk {disk.name!r} becomes a regular disk of the clone, not a volume, and is "
                "deleted with it"
            )
