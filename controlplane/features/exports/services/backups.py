"""Starts and plans exports of backups, and reads their disks from the vault."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing

from msgspec.structs import replace

from controlplane.features.backups.commands.backup_index import Source
from controlplane.features.backups.services.backup_list import (
    ask_vault,
    find_backup,
    find_vault,
    read_archived,
)
from controlplane.features.exports.commands.backups import RequestBackupExport
from controlplane.features.exports.commands.exports import journal_of
from controlplane.features.exports.port import VaultDisks
from controlplane.features.exports.sagas.backup import EXPORTING_BACKUP, offer_of
from controlplane.features.exports.schemas import ExportOrder, ExportPlan
from controlplane.features.exports.services.definitions import describe_backup
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import needs
from controlplane.services.vm.clear_data import check_clear_allowed
from shared.disk_stream.frames import encode
from shared.errors import Disconnected, StateConflict
from shared.messages.vault import VaultJobState
from shared.model import Operation


@needs(Permission.VMS_EXPORT, Permission.VMS_READ)
async def export_backup(
    context: Context, principal: Principal, reference: str, order: ExportOrder
) -> OperationView:
    """Start an export. In its phase ``transfer``, it waits five minutes for the download.

    Raises Forbidden, NotFound, ValidationFailed, StateConflict, Unavailable, and what committing
    raises.
    """
    _, command = await _checked(context, principal, reference, order)
    check_capacity(context)
    return await start_operation(context, command)


@needs(Permission.VMS_EXPORT, Permission.VMS_READ)
async def plan_backup_export(
    context: Context, principal: Principal, reference: str, order: ExportOrder
) -> ExportPlan:
    """Describe the VM as the backup contains it. Raises what ``export_backup`` raises."""
    plan, _ = await _checked(context, principal, reference, order)
    return plan


async def _checked(
    context: Context, principal: Principal, reference: str, order: ExportOrder
) -> tuple[ExportPlan, RequestBackupExport]:
    series, backup = await find_backup(context, principal, reference)
    command = RequestBackupExport(
        source=Source(series=series.id, backup=backup.id),
        steps=EXPORTING_BACKUP.names,
        no_return=EXPORTING_BACKUP.no_return,
        by=principal.author,
    )
    await dry_run(context, command)  # The record of a bad backup may be unreadable.
    vm = (await read_archived(context, series, backup)).vm
    if vm.spec.container is not None:
        raise StateConflict(
            f"cannot export {backup.id}: {vm.name!r} is a container VM, whose disks do not boot "
            "elsewhere. Use its container image, and restore its data as a volume"
        )
    plan = describe_backup(vm, backup, order.disks)
    check_clear_allowed(vm, (disk.name for disk in plan.disks), is_allowed=order.allow_clear)
    return plan, replace(command, disks=tuple(disk.name for disk in plan.disks))


async def frames_of_backup(context: Context, operation: Operation) -> AsyncGenerator[bytes]:
    """Yield the frames of an offered backup. Raises NovacronError."""
    journal, disks = journal_of(operation), context.ports[VaultDisks]
    vault = find_vault(context, journal.target)
    # The tokens are in no record, so this replica asks for them as the leader did.
    tokens = (await ask_vault(context, journal.target, offer_of(operation), VaultJobState)).tokens
    if not tokens:
        raise Disconnected(f"vault {vault.name!r} no longer offers the disks")
    frames = encode(journal.disks, lambda disk: disks.open_disk(vault, disk, tokens[disk]))
    async with aclosing(frames):
        async for frame in frames:
            yield frame
