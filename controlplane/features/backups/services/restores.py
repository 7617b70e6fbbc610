"""Restores backups of VMs: as a new VM, over the stopped VM itself, or one disk as a volume.

Each restore can be planned first, with the checks and the errors of the restore itself.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from msgspec import UNSET, Struct
from msgspec.structs import replace

from controlplane.commands.upgrade import REVIEW_LEVEL, check_spec, require_level
from controlplane.commands.vm.vms import CreateVm
from controlplane.crypto.encryption import encrypt_tpm
from controlplane.features.backups.commands.backup_index import Source
from controlplane.features.backups.commands.restore_over import RestoreOver, check_same_disks
from controlplane.features.backups.commands.restores import (
    RESTORE,
    RESTORE_VOLUME,
    AsBackedUp,
    Course,
    RestoreAsVm,
    RestoreDisk,
)
from controlplane.features.backups.sagas.restore import RESTORING
from controlplane.features.backups.schemas import RestoreInto, RestoreOrder
from controlplane.features.backups.services.backup_list import find_backup, read_archived
from controlplane.features.backups.services.restored_firmware import (
    check_same_firmware,
    new_vm_notes,
    variables_for,
)
from controlplane.scheduler.volume_home import volume_home
from controlplane.services.context import Context, Permission, Principal, Scope, write_permission
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import check_capacity as check_store
from controlplane.services.operation_starts import start_operation
from controlplane.services.placement.placement import hypothetical_vm, planned, snapshot_now
from controlplane.services.placement.plans import plan_view, planned_vm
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
from controlplane.services.scope import authorize, find_vm, needs
from controlplane.services.spec.cloud_init import encrypted_seed
from controlplane.services.spec.containers import given_env
from controlplane.services.spec.label_selection import (
    RECEIVES_TRAFFIC,
    automation_notes,
    copied_labels,
    traffic_notes,
)
from controlplane.services.spec.replaced_nics import with_inherited_groups, with_links
from controlplane.services.spec.requested_addresses import (
    requested_address_faults,
    trusted_overlays,
)
from controlplane.services.spec.validation import name_faults, new_vm_faults, pool_faults
from controlplane.services.spec.vm_copies import (
    NO_FAULTS,
    copied_spec,
    exposed_nics,
    matching_flavor,
    without_deleted_references,
)
from controlplane.services.vm.disks import check_capacity
from controlplane.state.cluster_state import ClusterState
from shared.derived.container_settings import differing_settings, has_same_image, stays_stopped
from shared.derived.live_changes import without_leaving_nics
from shared.derived.vm_properties import ports_of, settings_hold
from shared.errors import FieldError, NotFound, StateConflict, ValidationFailed
from shared.model import Node, NodeState, Power, Vm, VmSpec
from shared.parts.nic_places import NicPlaces
from shared.parts.tpm import EncryptedTpm
from shared.records.backups import Backup, BackupSeries, lack_of
from shared.records.cloud_init import SealedSeed
from shared.records.imports import Import, is_import_id
from shared.records.spec_patch import merged
from shared.records.volumes import Volume

NAME_MAX = 63
# Names that a new VM may get if that of the backed-up one is taken.
NAMES_TRIED = 20
# The fields of an order that each kind of restore has, besides the common ones.
_FIELDS: dict[RestoreInto, frozenset[str]] = {
    RestoreInto.NEW_VM: frozenset(
        {"name", "spec", "labels", "pool", "keep_addresses", "start", "at_once"}
        | {"groups", "unfiltered", "link"}
    ),
    RestoreInto.SAME_VM: frozenset({"disks", "start", "at_once", "link"}),
    RestoreInto.VOLUME: frozenset({"name", "pool", "disk", "attach_to"}),
}
_COMMON_FIELDS = ("into", "allow_damaged")
_SETTINGS_UNKNOWN = "that image's settings were unknown when the backup was made"
_BY_POOL = "/spec/disks/"
_OF_FILTER = re.compile(r"/spec/nics/[0-9]+(/groups.*|/unfiltered)")


class _Found(Struct, frozen=True):
    """A backup with the VM that it contains; ``principal`` acts in that VM's tenant."""

    principal: Principal
    series: BackupSeries
    backup: Backup
    archived: Vm
    tpm: EncryptedTpm | None
    env: dict[str, str]

    @property
    def source(self) -> Source:
        return Source(series=self.series.id, backup=self.backup.id)


@needs(Permission.VMS_WRITE)
async def restore_backup(
    context: Context, principal: Principal, reference: str, order: RestoreOrder
) -> OperationView:
    """Start a restore.

    Raises Forbidden, NotFound, ValidationFailed with all faults, NameTaken, StateConflict,
    StoreFull, Unavailable, what committing raises.
    """
    found = await _load_backup(context, principal, reference, order)
    check_store(context)
    if order.into is RestoreInto.NEW_VM:
        new = _new_vm(context.state, found, order)
        # Its user data has run long ago; the guest needs its new addresses.
        has_seed = found.archived.seed is not None and not order.keep_addresses
        has_seed |= new.spec.container is not None
        env = {**found.env, **given_env(order.spec)}
        new = replace(new, cloud_init=CloudInit() if has_seed else None, env=env)
        seed = encrypted_seed(context, found.principal, new) if has_seed else None
        return await start_operation(context, _as_vm(context.state, found, order, new, seed))
    if order.into is RestoreInto.SAME_VM:
        return await start_operation(context, await _restore_in_place(context, found, order))
    return await start_operation(context, await _as_volume(context, found, order))


@needs(Permission.VMS_WRITE)
async def plan_restore(
    context: Context, principal: Principal, reference: str, order: RestoreOrder
) -> PlanView:
    """Return where a restore would bring what. Raises what ``restore_backup`` raises."""
    found = await _load_backup(context, principal, reference, order)
    check_store(context)
    revision = cluster_revision(context.state)
    notes: tuple[str, ...] = (
        (lack_of(found.backup.missing_disks),) if found.backup.missing_disks else ()
    )
    if order.into is RestoreInto.NEW_VM:
        new = _new_vm(context.state, found, order)
        as_vm = _as_vm(context.state, found, order, new)
        await dry_run(context, as_vm)
        notes += as_vm.course.notes
        notes += automation_notes(context.state, found.series.tenant, new.labels)
        vm = hypothetical_vm(context, found.principal, new)
        placement = await planned(context, principal, vm)
        made_as = PlannedSpec(labels=vm.labels, flavor=vm.flavor, spec=vm.spec)
        plan = replace(planned_vm(context, vm, "restore", placement), made_as=made_as, notes=notes)
        traffic = traffic_notes(context.state, found.series.tenant, new.labels)
        plan = replace(plan, coded_warnings=coded(RECEIVES_TRAFFIC, traffic))
        return plan_view(RESTORE, (plan,), revision)
    if order.into is RestoreInto.SAME_VM:
        in_place = await _restore_in_place(context, found, order)
        await dry_run(context, in_place)
        notes += in_place.course.notes
        vm = context.state.vms[found.series.vm].record
        plan = replace(planned_vm(context, vm, "restore", None), notes=notes)
        return plan_view(RESTORE, (plan,), revision)
    command = await _as_volume(context, found, order)
    await dry_run(context, command)
    return plan_view(RESTORE_VOLUME, (await _planned_volume(context, command),), revision)


async def _load_backup(
    context: Context, principal: Principal, reference: str, order: RestoreOrder
) -> _Found:
    if order.into is RestoreInto.VOLUME:
        authorize(principal, write_permission(Volume))
    if faults := tuple(_foreign_fields(order)):
        raise ValidationFailed(faults)
    if order.link == "down":
        require_level(context.state, REVIEW_LEVEL, "a NIC's link state")
    series, backup = await find_backup(context, principal, reference)
    archived = await read_archived(context, series, backup)
    acting = replace(principal, scope=Scope(tenant=series.tenant))
    tpm = encrypt_tpm(context.encryptor, archived.tpm_state) if archived.tpm_state else None
    return _Found(acting, series, backup, without_leaving_nics(archived.vm), tpm, archived.env)


def _foreign_fields(order: RestoreOrder) -> Iterator[FieldError]:
    """Yield a fault for each field that this kind of restore does not have."""
    usual = RestoreOrder(into=order.into)
    for name in order.__struct_fields__:
        given = getattr(order, name)
        if name not in (*_FIELDS[order.into], *_COMMON_FIELDS) and given != getattr(usual, name):
            into = " or ".join(kind.value for kind, names in _FIELDS.items() if name in names)
            message = f"applies only to a restore into {into}"
            yield FieldError(f"/{name}", "not_allowed", message)
    if order.into is RestoreInto.SAME_VM and order.link == "up":
        message = "a restore in place connects no NIC: use novacron vm nic set --link up"
        yield FieldError("/link", "not_allowed", message)
    if order.at_once and not order.start:
        yield FieldError("/at_once", "not_allowed", "requires the VM to be started (start)")


# A new VM.


def _as_vm(
    state: ClusterState,
    found: _Found,
    order: RestoreOrder,
    new: NewVm,
    seed: SealedSeed | None = None,
) -> RestoreAsVm:
    vm = CreateVm(
        name=new.name,
        tenant=found.series.tenant,
        description=new.description,
        labels=new.labels,
        spec=new.spec,
        by=found.principal.author,
        seed=seed,
        flavor=None if new.flavor is None else new.flavor.id,
        nic_places=found.archived.nic_places if _keeps_nics(order) else NicPlaces(),
        overlays=trusted_overlays(state, found.series.tenant, new.spec.nics),
    )
    notes = new_vm_notes(new.spec, has_state=found.tpm is not None)
    notes += traffic_notes(state, found.series.tenant, new.labels)
    if settings_hold(found.archived):
        order = replace(order, start=False, at_once=False)
        notes += (stays_stopped(new.name, _SETTINGS_UNKNOWN),)
    if order.start and any(nic.link != "down" for nic in new.spec.nics):
        _check_original(state, found.series)
    return RestoreAsVm(
        source=found.source,
        vm=vm,
        course=_course(order, notes),
        uefi_variables=variables_for(new.spec, found.archived),
        tpm=found.tpm,
        as_backed_up=_as_backed_up(state, found, order, new),
    )


def _check_original(state: ClusterState, series: BackupSeries) -> None:
    """Refuse to start a copy in place of a VM that only seems to be gone. Raises StateConflict."""
    vm = state.find(Vm, series.vm)
    if vm is None or vm.deleting or vm.spec.power is Power.STOPPED:
        return
    node = state.find(Node, vm.status.node or "")
    if node is not None and node.state is not NodeState.READY:
        raise StateConflict(
            f"the node of {vm.name!r} is unreachable, and the VM would run beside its copy when "
            f"the node returns: stop it first (novacron vm stop {vm.name} --no-wait), or restore "
            "with --stopped or --link down"
        )


def _as_backed_up(
    state: ClusterState, found: _Found, order: RestoreOrder, new: NewVm
) -> AsBackedUp | None:
    archived, spec = found.archived, _backed_up_spec(state, found, order)
    # A name that the restore chooses is no change by the request.
    name = archived.name if order.name else new.name
    if (name, archived.labels, spec) == (new.name, new.labels, new.spec):
        return None
    flavor = matching_flavor(state, found.series.tenant, archived, spec)
    return AsBackedUp(
        name=name,
        labels=archived.labels,
        spec=spec,
        flavor=None if flavor is None else flavor.name,
        ports=archived.ports,
        expiry=archived.expiry,
    )


def _backed_up_spec(state: ClusterState, found: _Found, order: RestoreOrder) -> VmSpec:
    spec = copied_spec(found.archived, found.backup.disks, keep_addresses=order.keep_addresses)
    return without_deleted_references(state, found.series.tenant, spec)


def _keeps_nics(order: RestoreOrder) -> bool:
    return order.spec is None or order.spec.nics is UNSET


def _new_vm(state: ClusterState, found: _Found, order: RestoreOrder) -> NewVm:
    """Return the complete new VM. Raises ValidationFailed with every fault and its remedy."""
    tenant, archived = found.series.tenant, found.archived
    spec = _backed_up_spec(state, found, order)
    faults: list[FieldError] = []
    if order.keep_addresses and _has_old_guest(state, found.series, spec):
        message = (
            "the VM was imported, and its source VM may still use them: see novacron import ls"
        )
        faults.append(FieldError("/keep_addresses", "not_allowed", message))
    if order.spec is not None:
        if order.spec.disks is not UNSET:
            message = "the disks come from the backup: use pool to choose another storage pool"
            faults.append(FieldError("/spec/disks", "not_allowed", message))
        replaced = spec.nics
        spec = merged(spec, replace(order.spec, disks=UNSET))
        spec = replace(spec, nics=with_inherited_groups(spec.nics, replaced))
        if (spec.container is None) != (archived.spec.container is None):
            message = "cannot be added or removed: the root disk comes from the backup"
            faults.append(FieldError("/spec/container", "not_allowed", message))
    if order.groups or order.unfiltered:
        nics = (replace(nic, groups=order.groups, unfiltered=order.unfiltered) for nic in spec.nics)
        spec = replace(spec, nics=tuple(nics))
    if order.groups and not spec.nics:
        faults.append(FieldError("/groups", "not_allowed", "the VM has no NIC to filter"))
    if order.pool is not None:
        spec = replace(spec, disks=tuple(replace(disk, pool=order.pool) for disk in spec.disks))
    new = NewVm(
        name=order.name or _free_name(state, tenant, archived.name),
        description=archived.description,
        spec=with_links(spec, order.link),
        labels=copied_labels(archived.labels, order.labels),
        flavor=matching_flavor(state, tenant, archived, spec),
    )
    check_spec(state, new.spec)
    keeps_nics = _keeps_nics(order)
    gone = {nic.pointer: nic for nic in exposed_nics(state, tenant, archived) if keeps_nics}
    others = (fault for fault in new_vm_faults(state, tenant, new) if fault.pointer not in gone)
    faults += (_with_remedy(each, order) for each in (*gone.values(), *others))
    had = ports_of(archived.id, archived.spec, archived.ports)
    faults += requested_address_faults(state, found.principal, tenant, spec.nics, had)
    faults = [fault for fault in dict.fromkeys(faults) if fault.code not in NO_FAULTS]
    if faults:
        raise ValidationFailed(tuple(faults))
    return new


def _has_old_guest(state: ClusterState, series: BackupSeries, spec: VmSpec) -> bool:
    """Return whether a backup is an import's copy, or has a MAC of a VM whose import goes on."""
    macs = {nic.mac for nic in spec.nics if nic.mac}
    specs = (stored.record.blueprint.spec for stored in state.all_of(Import))
    return is_import_id(series.vm) or any(nic.mac in macs for old in specs for nic in old.nics)


def _free_name(state: ClusterState, tenant: str, name: str) -> str:
    """Return the name of the backed-up VM, or a similar one if it is taken."""
    second = f"{name[: NAME_MAX - len('-restored-99')]}-restored"
    names = (name, second, *(f"{second}-{number}" for number in range(2, NAMES_TRIED)))
    return next((each for each in names if state.vm_id_by_name(tenant, each) is None), name)


def _with_remedy(fault: FieldError, order: RestoreOrder) -> FieldError:
    """Return a fault of a value from the backup with the field that replaces it."""
    if fault.pointer.startswith(_BY_POOL):
        if order.pool is not None:
            return replace(fault, pointer="/pool")
        message = f"{fault.message}, which the backed-up VM used: specify another one"
        return replace(fault, pointer="/pool", message=message)
    if of_filter := _OF_FILTER.fullmatch(fault.pointer):
        if order.groups:
            return replace(fault, pointer=of_filter[1])
        message = f"{fault.message}; or restore with other groups (--group), or --unfiltered"
        return replace(fault, message=message)
    field = fault.pointer.split("/")[2] if fault.pointer.startswith("/spec/") else ""
    if not field or (order.spec is not None and getattr(order.spec, field, UNSET) is not UNSET):
        return fault
    message = f"{fault.message}; this setting comes from the backup: override it in spec.{field}"
    return replace(fault, message=message)


# Over the VM itself.


async def _restore_in_place(context: Context, found: _Found, order: RestoreOrder) -> RestoreOver:
    """Return the command. Raises NotFound, ValidationFailed, StateConflict if out of space."""
    stored = context.state.vms.get(found.series.vm)
    if stored is None or stored.record.deleting:
        raise NotFound(_deleted(context.state, found.series))
    then = {each.name: each for each in found.archived.spec.disks}
    names = order.disks or found.backup.disks
    if faults := tuple(
        _no_such_disk(found.backup, f"/disks/{index}")
        for index, name in enumerate(names)
        if name not in found.backup.disks or name not in then
    ):
        raise ValidationFailed(faults)
    vm = stored.record
    volumes = {name: volume for name in names if (volume := then[name].volume) is not None}
    # A leader of an earlier release does not check this.
    check_same_disks(vm, names, volumes, lambda found: context.state.find(Volume, found))
    boots = vm.spec.disks[0].name in names
    notes = check_same_firmware(vm, found.archived, has_state=bool(found.tpm)) if boots else ()
    container = found.archived.spec.container
    if boots and settings_hold(found.archived):
        order = replace(order, start=False, at_once=False)
        notes += (stays_stopped(vm.name, _SETTINGS_UNKNOWN),)
    elif container and (changed := differing_settings(container, found.archived.seed, vm)):
        why = f"these settings differ from the backup's: {', '.join(changed)}"
        if boots and not has_same_image(found.archived, vm):
            order = replace(order, start=False, at_once=False)
            notes += (stays_stopped(vm.name, why),)
        else:
            notes += (f"the VM keeps its present settings, but {why}",)
    needed: dict[str, int] = {}
    for disk in vm.spec.disks:
        if disk.name in names:
            needed[disk.pool] = needed.get(disk.pool, 0) + then[disk.name].size_gib
    for pool, size_gib in needed.items():
        await check_capacity(context, found.principal, vm, pool, size_gib)
    return RestoreOver(
        source=found.source,
        sizes_gib={name: then[name].size_gib for name in names},
        volumes=volumes,
        uefi_variables=found.archived.uefi_variables,
        tpm=found.tpm,
        disconnects=order.link == "down",
        course=_course(order, notes),
        by=found.principal.author,
    )


def _deleted(state: ClusterState, series: BackupSeries) -> str:
    """Return that the VM of a backup was deleted, also if another one has its name."""
    name = series.vm_name
    hint = "restore it as a new VM (--name NEW), or one disk as a volume (--volume NAME)"
    if state.vm_id_by_name(series.tenant, name) is None:
        return f"the VM {name!r} of this backup was deleted: {hint}"
    return (
        f"this is a backup of an earlier VM {name!r}, not of the current VM with that name: {hint}"
    )


# One disk as a volume.


async def _as_volume(context: Context, found: _Found, order: RestoreOrder) -> RestoreDisk:
    """Return the command. Raises NotFound, ValidationFailed, StateConflict if out of space."""
    state, disks = context.state, found.backup.disks
    wanted = order.disk or (disks[0] if len(disks) == 1 else "")
    spec = next((disk for disk in found.archived.spec.disks if disk.name == wanted), None)
    name = order.name or f"{found.series.vm_name}-{wanted}"[:NAME_MAX]
    pool = order.pool or ("default" if spec is None else spec.pool)
    faults = [*name_faults(name), *pool_faults(state, found.series.tenant, pool, "/pool")]
    if spec is None or wanted not in disks:
        faults.insert(0, _no_such_disk(found.backup, "/disk"))
    if spec is None or faults:
        raise ValidationFailed(tuple(faults))
    vm = None if order.attach_to is None else find_vm(context, found.principal, order.attach_to)
    if vm is not None:
        await check_capacity(context, found.principal, vm.record, pool, spec.size_gib)
    return RestoreDisk(
        source=found.source,
        disk=wanted,
        name=name,
        pool=pool,
        size_gib=spec.size_gib,
        attach_to="" if vm is None else vm.record.id,
        course=_course(order),
        by=found.principal.author,
    )


async def _planned_volume(context: Context, command: RestoreDisk) -> PlannedVm:
    """Return the node that the volume gets, or why none can take it."""
    state = context.state
    vm = state.vms.get(command.attach_to)
    home = None if vm is None else vm.record.status.node
    if home is None:
        home = volume_home(await snapshot_now(context), command.pool, command.size_gib)
    why = f"no node has {command.size_gib} GiB free in pool {command.pool!r}"
    return PlannedVm(
        vm=None if vm is None else vm.record.id,
        vm_name=command.name if vm is None else vm.record.name,
        action="restore-volume",
        node=None,
        node_name=None,
        target=home,
        target_name=None if home is None else state.nodes[home].record.name,
        reasons=() if home is not None else (ReasonView(code="unschedulable", message=why),),
        placement=None,
    )


def _no_such_disk(backup: Backup, pointer: str) -> FieldError:
    message = f"must be a disk of the backup: {', '.join(backup.disks)}"
    return FieldError(pointer, "not_found", message)


def _course(order: RestoreOrder, notes: tuple[str, ...] = ()) -> Course:
    return Course(
        steps=RESTORING.names,
        no_return=RESTORING.no_return,
        power_on=order.start,
        follows=order.at_once,
        allow_damaged=order.allow_damaged,
        notes=notes,
    )
