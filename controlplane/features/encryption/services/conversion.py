"""Starts and plans the encryption of a VM's existing disks."""

from __future__ import annotations

import contextlib

from msgspec.structs import replace

from controlplane.features.encryption.commands.conversion import ENCRYPT, EncryptVm
from controlplane.features.encryption.sagas import ENCRYPTING, MOVES
from controlplane.features.encryption.schemas import EncryptionOrder
from controlplane.sagas.copy_space import stored_bytes
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import start_operation
from controlplane.services.placement.plans import plan_view, planned_vm
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.plan_views import PlanView, ReasonView
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_vm, needs
from controlplane.services.vm.disk_moves import copy_words, image_bytes, lack_of_space
from shared.derived.key_uses import clear_disks
from shared.errors import FieldError, MoveRefused, NovacronError
from shared.model import DiskSpec, Vm

_OLD_BLOCKS = "the old files are deleted, but their blocks on the storage are not overwritten"


@needs(Permission.VMS_WRITE)
async def encrypt_vm(
    context: Context, principal: Principal, reference: str, order: EncryptionOrder
) -> OperationView:
    """Start encrypting the disks of a running or stopped VM that are in clear.

    Raises NotFound, MoveRefused, StateConflict, and what committing raises.
    """
    vm = find_vm(context, principal, reference).record
    command = _command(principal, vm, order)
    if no_space := await _lack_of_space(context, principal, vm):
        raise MoveRefused((*await _reasons(context, command), *no_space))
    return await start_operation(context, command)


@needs(Permission.VMS_WRITE)
async def plan_encryption(
    context: Context, principal: Principal, reference: str, order: EncryptionOrder
) -> PlanView:
    """Return how much would be copied, and every reason against it. Raises NotFound."""
    vm, revision = find_vm(context, principal, reference).record, cluster_revision(context.state)
    command = _command(principal, vm, order)
    reasons = await _reasons(context, command) + await _lack_of_space(context, principal, vm)
    notes = []
    for disk in _clear(vm):
        words = ""
        with contextlib.suppress(NovacronError):
            if vm.status.node is not None:
                size_bytes = await stored_bytes(context.ask, principal.request_id, vm, (disk,))
                size_bytes += image_bytes(context, vm, disk)
                words = f": {copy_words(size_bytes, order.mib_per_s)}"
        notes.append(f"disk {disk.name} is encrypted in pool {disk.pool}{words}")
    if notes and context.state.standby_series_of(vm.id):
        notes.append("its standby gets a full copy, which replaces the copies in clear")
    planned = replace(
        planned_vm(context, vm, "encrypt", None),
        reasons=tuple(ReasonView(code=reason.code, message=reason.message) for reason in reasons),
        notes=(*notes, _OLD_BLOCKS) if notes else (),
    )
    return plan_view(ENCRYPT, (planned,), revision)


def _command(principal: Principal, vm: Vm, order: EncryptionOrder) -> EncryptVm:
    return EncryptVm(
        vm_id=vm.id,
        mib_per_s=order.mib_per_s,
        steps=ENCRYPTING.names,
        moves=MOVES,
        by=principal.author,
    )


def _clear(vm: Vm) -> list[DiskSpec]:
    return [disk for disk in vm.spec.disks if disk.name in clear_disks(vm)]


async def _reasons(context: Context, command: EncryptVm) -> tuple[FieldError, ...]:
    try:
        await dry_run(context, command)
    except MoveRefused as refused:
        return refused.errors
    return ()


async def _lack_of_space(context: Context, principal: Principal, vm: Vm) -> tuple[FieldError, ...]:
    lacks = [await lack_of_space(context, principal, vm, disk, None) for disk in _clear(vm)]
    return tuple(error for lack in lacks for error in lack)
