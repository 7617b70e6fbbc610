"""Serves volumes: create, protect, attach, detach."""

from __future__ import annotations

from datetime import datetime
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.deleted.keeping import deletion_outcome
from controlplane.commands.resources.volumes import CreateVolume, DeleteVolume, ProtectVolume
from controlplane.commands.transaction import Author
from controlplane.commands.upgrade import IMAGES_LEVEL, require_level
from controlplane.commands.vm.disks import AttachVolume, DetachVolume, reaches
from controlplane.services.context import (
    Context,
    Permission,
    Principal,
    read_permission,
    write_permission,
)
from controlplane.services.operation_starts import start_operation
from controlplane.services.resources.named_resources import (
    ResourceKind,
    delete_item,
    find_item,
    find_seen,
    item_after,
)
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.requests import DeletionQuery
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import authorize_purge, find_vm, needs
from controlplane.services.spec.validation import name_faults, pool_faults
from controlplane.services.vm.disks import check_capacity
from controlplane.state.cluster_state import ClusterState, Versioned
from shared.errors import StateConflict, ValidationFailed
from shared.journals.standby_starts import Salvage
from shared.model import Node, Vm
from shared.parts.spec_parts import DiskGib
from shared.records.volumes import Volume
from shared.text.names import Name, Reference


class NewVolume(Struct, frozen=True, kw_only=True):
    """A disk that outlives its VM. Its file is created on the node where it is first attached."""

    name: Name
    size_gib: DiskGib
    pool: Name = "default"
    protected: bool = False


class VolumePatch(Struct, frozen=True, kw_only=True):
    protected: bool


class AttachOrder(Struct, frozen=True, kw_only=True):
    """``disk``: the volume's name among the VM's disks; by default the volume's own name.

    ``accept_outdated`` confirms a volume that may lack its newest data, because another tool had
    changed the disks of its deleted VM.
    """

    vm: Reference
    disk: Name | None = None
    accept_outdated: bool = False


class SalvageView(Struct, frozen=True, kw_only=True):
    """A volume was the disk ``disk`` of a VM until that started from a standby. ``waits``: its
    node has not returned yet. ``vm_name`` is null once the VM is deleted.
    """

    vm: str
    vm_name: str | None
    disk: str
    waits: bool


class VolumeView(Struct, frozen=True, kw_only=True):
    """``vm`` is the VM that has the volume attached, as its disk ``disk``; ``node`` has the files
    of a detached volume. ``outdated``: why it may lack its newest data; empty if it does not.
    ``encrypted`` is what its headers say; until it has a file, whether that will be encrypted.
    """

    id: str
    name: str
    tenant: str
    created_at: datetime
    updated_at: datetime
    size_gib: int
    pool: str
    node: str | None
    vm: str | None
    vm_name: str | None
    disk: str
    protected: bool
    deleting: bool
    salvage: SalvageView | None
    outdated: str = ""
    encrypted: bool = False


class VolumeDeletionView(Struct, frozen=True, kw_only=True):
    """After a deletion the volume can be undeleted for ``keep_s``; 0 if the deletion is final.

    ``note`` says that in words, or why it is final.
    """

    keep_s: int
    note: str


class VolumeList(Struct, frozen=True, kw_only=True):
    items: tuple[VolumeView, ...]
    next_cursor: str | None
    revision: str


@needs(write_permission(Volume))
async def create_volume(context: Context, principal: Principal, new: NewVolume) -> VolumeView:
    """Create a volume and return it.

    Raises Forbidden, ValidationFailed, NameTaken, UpgradeUnfinished, and what committing raises.
    """
    require_level(context.state, IMAGES_LEVEL, "volumes")
    _check_new(context.state, principal.scope.tenant, new)
    command = CreateVolume(
        name=new.name,
        tenant=principal.scope.tenant,
        size_gib=new.size_gib,
        pool=new.pool,
        protected=new.protected,
        by=principal.author,
    )
    return item_after(context, VOLUMES, await context.execute(command))


@needs(write_permission(Volume))
async def change_volume(
    context: Context, principal: Principal, reference: str, patch: VolumePatch
) -> VolumeView:
    """Protect a volume from deletion, or end the protection. Raises Forbidden, NotFound."""
    volume = find_item(context, principal, VOLUMES, reference).record
    command = ProtectVolume(volume_id=volume.id, protected=patch.protected, by=principal.author)
    return item_after(context, VOLUMES, await context.execute(command))


@needs(write_permission(Volume))
async def delete_volume(
    context: Context, principal: Principal, reference: str, query: DeletionQuery
) -> VolumeView:
    """Delete a volume and return it; a dry run commits nothing. Raises Forbidden, NotFound."""
    if query.purge:
        volume = find_seen(context, principal, VOLUMES, reference).record
        authorize_purge(context, principal, volume)
    kind = replace(VOLUMES, delete=partial(_deletion, purge=query.purge))
    return await delete_item(context, principal, kind, reference)


@needs(read_permission(Volume))
async def get_deletion(
    context: Context, principal: Principal, reference: str
) -> VolumeDeletionView:
    """Return whether a deletion would keep a volume's data. Raises Forbidden, NotFound."""
    volume = find_seen(context, principal, VOLUMES, reference).record
    keep_s, note = deletion_outcome(context.state, volume, purge=False)
    return VolumeDeletionView(keep_s=keep_s, note=note)


@needs(write_permission(Volume), Permission.VMS_WRITE)
async def attach_volume(
    context: Context, principal: Principal, reference: str, order: AttachOrder
) -> OperationView:
    """Start attaching a volume to a VM, running or not.

    Raises Forbidden, NotFound, NameTaken, StateConflict, and what committing raises.
    """
    volume = find_item(context, principal, VOLUMES, reference).record
    vm = find_vm(context, principal, order.vm).record
    await check_capacity(
        context, principal, vm, volume.pool, volume.size_gib, exists=bool(volume.files)
    )
    _check_reach(context, principal, vm, volume)
    command = AttachVolume(
        vm_id=vm.id,
        volume_id=volume.id,
        disk=order.disk or volume.name,
        by=principal.author,
        accept_outdated=order.accept_outdated,
    )
    return await start_operation(context, command)


@needs(write_permission(Volume), Permission.VMS_WRITE)
async def detach_volume(context: Context, principal: Principal, reference: str) -> OperationView:
    """Start detaching a volume from its VM.

    Raises Forbidden, NotFound, StateConflict, and what committing raises.
    """
    volume = find_item(context, principal, VOLUMES, reference).record
    command = DetachVolume(volume_id=volume.id, by=principal.author)
    return await start_operation(context, command)


def _check_reach(context: Context, principal: Principal, vm: Vm, volume: Volume) -> None:
    """Raise StateConflict with the nodes of a VM and a volume that are apart.

    Only for callers with cluster-wide access: the command rejects others without naming nodes.
    """
    is_busy = volume.vm is not None or vm.status.migration is not None
    if not principal.sees_cell or is_busy or reaches(context.state, vm, volume):
        return
    here, there = (context.state.find(Node, each or "") for each in (vm.status.node, volume.node))
    if here is None or there is None:
        return
    remedy = f"migrate the VM there first (novacron vm migrate {vm.name} --to {there.name})"
    if any(each.node == there.id for each in vm.status.salvaged):
        remedy = (
            "attach it to another VM there, since this VM cannot move to a node that has its "
            "salvaged disks"
        )
    raise StateConflict(
        f"{vm.name!r} is on node {here.name}, but volume {volume.name!r} is on {there.name}: "
        f"{remedy}"
    )


def _check_new(state: ClusterState, tenant: str, new: NewVolume) -> None:
    faults = (*name_faults(new.name), *pool_faults(state, tenant, new.pool, "/pool"))
    if faults:
        raise ValidationFailed(faults)


def _view(context: Context, versioned: Versioned[Volume]) -> VolumeView:
    state, volume = context.state, versioned.record
    vm = None if volume.vm is None else state.vms.get(volume.vm)
    has_file = volume.files or (vm is not None and vm.record.status.has_run)
    return view_from(
        VolumeView,
        volume,
        node=volume.node if vm is None else vm.record.status.node,
        vm_name=None if vm is None else vm.record.name,
        salvage=None if volume.salvage is None else _salvage_view(state, volume.salvage),
        outdated=volume.outdated,
        encrypted=volume.is_encrypted or bool(volume.key and not has_file),
    )


def _salvage_view(state: ClusterState, salvage: Salvage) -> SalvageView:
    vm = state.find(Vm, salvage.vm)
    name = None if vm is None else vm.name
    return SalvageView(vm=salvage.vm, vm_name=name, disk=salvage.disk, waits=bool(salvage.tops))


def _deletion(volume_id: str, by: Author, *, purge: bool = False) -> DeleteVolume:
    return DeleteVolume(volume_id=volume_id, by=by, purge=purge)


VOLUMES = ResourceKind(
    record=Volume,
    item=VolumeView,
    listing=VolumeList,
    view=_view,
    delete=_deletion,
    deletes="Delete a detached volume; without purge, its data is kept for an undelete",
    create=create_volume,
    creates="Create a volume: a disk that outlives the VM it is attached to",
)
