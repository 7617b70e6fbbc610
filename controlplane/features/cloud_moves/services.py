"""Starts and plans moves to clouds. A request is refused with all its errors, before any change."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct

from controlplane.commands.resources.returning_records import unused_name
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.backups.services.backup_list import ask_vault, find_backup, read_archived
from controlplane.features.backups.services.backup_requests import backup_command
from controlplane.features.cloud_moves import rules
from controlplane.features.cloud_moves.commands.departures import RequestMove, checked_vm, disks_of
from controlplane.features.cloud_moves.commands.returns import RequestReturn, unstartable
from controlplane.features.cloud_moves.sagas.departure import MIGRATING, RESTORING
from controlplane.features.cloud_moves.sagas.returns import RETURNING
from controlplane.features.cloud_moves.schemas import (
    CloudMigrationOrder,
    CloudMovePlan,
    CloudPlace,
    CloudRestoreOrder,
    CloudReturnOrder,
    CloudReturnPlan,
)
from controlplane.features.clouds.billing import NOT_INCLUDED, instance_of
from controlplane.features.clouds.commands.progress import cost_note
from controlplane.features.clouds.secret import account_of
from controlplane.features.clouds.services.calls import billing_now, calling
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run, scratch_transaction
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.placement.placement import planned
from controlplane.services.placement.plans import planned_vm
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_any_vm, find_vm, needs, shown
from controlplane.services.spec.label_selection import copied_labels
from controlplane.services.spec.validation import name_faults
from shared.derived.vm_properties import group_names
from shared.errors import (
    CloudRefused,
    CloudUnreachable,
    Conflict,
    FieldError,
    SourceFailed,
    SourceUnreachable,
    StateConflict,
    ValidationFailed,
)
from shared.journals.cloud_moves import CloudMoveJournal, Destination
from shared.messages.vault import Accepted, CheckCloud
from shared.model import Power, Vm
from shared.parts.cloud_instance import InstanceState
from shared.parts.spec_parts import Firmware
from shared.records.backups import lack_of
from shared.records.clouds import Cloud
from shared.text.units import GIB, MIB

# No upload has been measured at a real provider.
UPLOAD_BYTES_PER_S = 50 * MIB
PREVIEW = "this is a preview: no boot at a real provider has been tested"


class _Move(Struct, frozen=True):
    """``vm`` is the original, or the VM in the backup."""

    command: RequestMove
    vm: Vm
    notes: tuple[str, ...]


@needs(Permission.VMS_WRITE, Permission.VMS_EXPORT)
async def restore_to_cloud(
    context: Context, principal: Principal, reference: str, order: CloudRestoreOrder
) -> OperationView:
    """Raises Forbidden, NotFound, ValidationFailed, Unavailable, and what committing raises."""
    move = await _restore(context, principal, reference, order)
    return await start_operation(context, move.command)


@needs(Permission.VMS_WRITE, Permission.VMS_EXPORT)
async def plan_restore(
    context: Context, principal: Principal, reference: str, order: CloudRestoreOrder
) -> CloudMovePlan:
    """Raises what ``restore_to_cloud`` raises."""
    return await _plan(context, await _restore(context, principal, reference, order))


@needs(Permission.VMS_WRITE, Permission.VMS_EXPORT)
async def migrate_to_cloud(
    context: Context, principal: Principal, reference: str, order: CloudMigrationOrder
) -> OperationView:
    """Raises what ``restore_to_cloud`` raises."""
    move = await _migration(context, principal, reference, order)
    return await start_operation(context, move.command)


@needs(Permission.VMS_WRITE, Permission.VMS_EXPORT)
async def plan_migration(
    context: Context, principal: Principal, reference: str, order: CloudMigrationOrder
) -> CloudMovePlan:
    """Raises what ``restore_to_cloud`` raises."""
    return await _plan(context, await _migration(context, principal, reference, order))


async def _restore(
    context: Context, principal: Principal, reference: str, order: CloudRestoreOrder
) -> _Move:
    series, backup = await find_backup(context, principal, reference)
    require_level(context.state, REVIEW_LEVEL, "moving a VM to a cloud")
    vm = (await read_archived(context, series, backup)).vm
    name = order.name or series.vm_name
    faults = [*name_faults(name)]
    if context.state.vm_id_by_name(series.tenant, name) is not None:
        faults.append(FieldError("/name", "duplicate", f"{name!r} is taken: choose one (--name)"))
    command = RequestMove(
        to=_destination(context, vm, order, name, copied_labels(vm.labels, {})),
        tenant=series.tenant,
        vm_id=series.vm,
        target_id=series.target,
        backup=backup.id,
        steps=RESTORING.names,
        no_return=RESTORING.no_return,
        by=principal.author,
    )
    await _check(context, principal, command, vm, order, faults)
    notes = [lack_of(backup.missing_disks)] if backup.missing_disks else []
    if backup.many_moments:
        notes.append("the backup was copied from a running guest, and is not crash-consistent")
    if (live := context.state.find(Vm, series.vm)) is not None and not (
        live.deleting or live.moved
    ):
        notes.append(f"the new VM is a copy: {live.name!r} is neither stopped nor held")
    return _Move(command, vm, tuple(notes))


async def _migration(
    context: Context, principal: Principal, reference: str, order: CloudMigrationOrder
) -> _Move:
    vm = find_vm(context, principal, reference).record
    require_level(context.state, REVIEW_LEVEL, "moving a VM to a cloud")
    earlier = (
        context.state.operations[one].record for one in context.state.operation_ids_on(vm.id)
    )
    is_moving = any(isinstance(operation.saga, CloudMoveJournal) for operation in earlier)
    faults, target_id = [] if is_moving else [*rules.departure_faults(vm)], ""
    try:
        target_id = backup_command(context.state, vm, order.target, principal.author).target_id
    except ValidationFailed as refusal:
        faults += refusal.errors
    command = RequestMove(
        to=_destination(context, vm, order, vm.name, vm.labels),
        tenant=vm.tenant,
        vm_id=vm.id,
        target_id=target_id,
        allow_clear=order.allow_clear,
        shutdown_s=order.shutdown_timeout_s,
        steps=MIGRATING.names,
        no_return=MIGRATING.no_return,
        by=principal.author,
    )
    await _check(context, principal, command, vm, order, faults)
    down = "the guest is down from its shutdown until the backup and the upload have ended"
    if vm.spec.power is Power.STOPPED:
        down = "the VM is stopped, but its instance is started, and billed as running"
    return _Move(command, vm, (down, "the backup of the move stays until you delete it"))


def _destination(
    context: Context, vm: Vm, order: CloudPlace, name: str, labels: dict[str, str]
) -> Destination:
    cloud = context.state.named(Cloud, order.cloud)
    networks = tuple(nic.network for nic in vm.spec.nics)
    return Destination(
        cloud="" if cloud is None else cloud.id,
        name=name,
        flavor=order.flavor or vm.flavor or "",
        networks=networks if order.networks is None else order.networks,
        disks_gib=disks_of(vm),
        uefi=vm.spec.boot.firmware is Firmware.UEFI,
        description=vm.description,
        labels=labels,
    )


async def _check(
    context: Context,
    principal: Principal,
    command: RequestMove,
    vm: Vm,
    order: CloudPlace,
    faults: list[FieldError],
) -> None:
    """Raise ValidationFailed with ``faults`` and all others. Raises Unavailable, StoreFull."""
    check_capacity(context)
    faults += rules.guest_faults(vm, allow_clear=order.allow_clear)
    if (cloud := context.state.find(Cloud, command.to.cloud)) is None:
        message = f"there is no cloud {shown(order.cloud)}: see novacron cloud ls"
        raise ValidationFailed((FieldError("/cloud", "not_found", message), *faults))
    try:
        checked_vm(scratch_transaction(context), command.tenant, command.to, "")
    except ValidationFailed as refusal:
        faults += refusal.errors
    except Conflict as refusal:
        faults.append(FieldError("/cloud", refusal.code, str(refusal)))
    obstacles = await _obstacles(context, principal, cloud, command)
    faults += (FieldError("/cloud", "cloud_refused", why) for why in obstacles)
    if faults:
        raise ValidationFailed(tuple(faults))


async def _obstacles(
    context: Context, principal: Principal, cloud: Cloud, command: RequestMove
) -> list[str]:
    """Ask the provider and the vault. Their errors may name the account."""
    account, found = account_of(context.encryptor, cloud), list[str]()

    def explained(who: str, error: Exception) -> str:
        why = error if principal.sees_cell else "ask an administrator to try it, and see why"
        return f"{who} cannot use cloud {cloud.name}: {why}"

    if (kind := cloud.flavors.get(command.to.flavor)) is not None:
        try:
            async with calling(context, account) as api:
                found += await api.upload_obstacles(kind.name, command.to.uefi)
        except (CloudUnreachable, CloudRefused) as error:
            found.append(explained("the control plane", error))
    if command.target_id:
        try:
            await ask_vault(context, command.target_id, CheckCloud(account=account), Accepted)
        except (SourceFailed, SourceUnreachable) as error:
            found.append(explained("the vault", error))
    return found


async def _plan(context: Context, move: _Move) -> CloudMovePlan:
    command, to, transaction = move.command, move.command.to, scratch_transaction(context)
    await dry_run(context, command)
    there = checked_vm(transaction, command.tenant, to, "")
    instance, size_gib = instance_of(there), sum(size for _, size in to.disks_gib)
    original_name = unused_name(transaction, Vm, command.tenant, to.name, "moved")
    cloud = transaction.resource(Cloud, to.cloud)
    assumed = f"the time assumes {UPLOAD_BYTES_PER_S // MIB} MiB/s and full disks"
    return CloudMovePlan(
        name=to.name,
        cloud=cloud.name,
        type=instance.type,
        networks=to.networks,
        size_gib=size_gib,
        upload_s=round(size_gib * GIB / UPLOAD_BYTES_PER_S),
        price=billing_now(context).price(there),
        original_name=None if command.backup else original_name,
        guest_changes=tuple(_guest_changes(move.vm, there, cloud)),
        notes=(*move.notes, assumed, f"in the price, snapshots, {NOT_INCLUDED}", PREVIEW),
    )


def _guest_changes(vm: Vm, there: Vm, cloud: Cloud) -> Iterator[str]:
    old, new = vm.spec, there.spec
    if (old.vcpus, old.memory_mib) != (new.vcpus, new.memory_mib):
        yield (
            f"it gets {new.vcpus} vCPUs and {new.memory_mib} MiB of memory, instead of "
            f"{old.vcpus} and {old.memory_mib}"
        )
    yield "its MAC and IP addresses change: it must use DHCP, on a NIC that may have another name"
    if cloud.provider == "aws":
        yield (
            "its disks become NVMe devices and its NIC an ENA: it needs both drivers, and UUIDs or "
            "labels in /etc/fstab"
        )
    else:
        yield "its disk becomes /dev/vda: it needs the virtio drivers"
    yield "it has no screen, only a serial log"
    yield (
        "cloud-init sees a new instance: it creates new SSH host keys, and gets no user data; one "
        "that allows only the NoCloud data source leaves the NIC unconfigured"
    )
    if old.boot.firmware is Firmware.UEFI:
        yield "it loses its UEFI variables, and boots only from EFI/BOOT/BOOTX64.EFI"
    if groups := sorted(set(group_names(vm))):
        yield (
            f"its security groups ({', '.join(groups)}) do not apply there: only the provider's "
            "groups in the mapping of its networks do"
        )
    if volumes := [disk.name for disk in old.disks if disk.volume]:
        yield f"its volumes ({', '.join(volumes)}) are copied, and become disks of the instance"


@needs(Permission.VMS_WRITE)
async def migrate_back(
    context: Context, principal: Principal, reference: str, order: CloudReturnOrder
) -> OperationView:
    """``reference`` is the VM at the cloud, or its original.

    Raises Forbidden, NotFound, StateConflict, and what committing raises.
    """
    return await start_operation(context, await _return(context, principal, reference, order))


@needs(Permission.VMS_WRITE)
async def plan_return(
    context: Context, principal: Principal, reference: str, order: CloudReturnOrder
) -> CloudReturnPlan:
    """Raises what ``migrate_back`` raises."""
    command = await _return(context, principal, reference, order)
    await dry_run(context, command)
    original = context.state.vms[command.original_id].record
    assert original.moved is not None, "the dry run has checked that"
    moved, there = original.moved, context.state.find(Vm, original.moved.vm)
    notes = [
        "data written at the cloud is not brought back: the original is as it was at its move. "
        "To keep that data, import the instance under another name instead (source "
        f"cloud://{moved.cloud_name}, with --name)"
    ]
    if there is not None and instance_of(there).exists:
        stays = "the instance is not deleted, and can never be started again from here"
        notes.append(f"{stays}; {cost_note(billing_now(context), there)}")
    return CloudReturnPlan(
        original=original.id,
        name=moved.name,
        cloud=moved.cloud_name,
        starts=there is not None and instance_of(there).state is InstanceState.RUNNING,
        notes=tuple(notes),
    )


async def _return(
    context: Context, principal: Principal, reference: str, order: CloudReturnOrder
) -> RequestReturn:
    vm = find_any_vm(context, principal, reference).record
    require_level(context.state, REVIEW_LEVEL, "moving a VM to a cloud")
    original = vm if vm.cloud is None else context.state.find(Vm, vm.cloud.original)
    if original is None or (vm.cloud is not None and vm.cloud.held):
        raise StateConflict(
            f"{vm.name!r} has no held original: to bring it to your nodes, import it (novacron "
            "import source create NAME cloud://CLOUD)"
        )
    there = context.state.find(Vm, original.moved.vm) if original.moved else None
    if there and instance_of(there).state is InstanceState.RUNNING and not order.confirm_off:
        plan = planned_vm(context, original, "start", await planned(context, principal, original))
        if plan.target is None:
            why = "; ".join(reason.message for reason in plan.reasons)
            raise StateConflict(unstartable(original, why))
    return RequestReturn(
        original_id=original.id,
        confirmed=order.confirm_off,
        steps=RETURNING.names,
        no_return=RETURNING.no_return,
        by=principal.author,
    )
