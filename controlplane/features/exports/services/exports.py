"""Starts and plans exports of VMs, and streams their disks to the client."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator

from controlplane.features.exports.commands.exports import (
    BeginRead,
    RequestExport,
    is_transferring,
    journal_of,
    why_unreadable,
)
from controlplane.features.exports.sagas.export import EXPORTING
from controlplane.features.exports.schemas import ExportOrder, ExportPlan
from controlplane.features.exports.services.backups import frames_of_backup
from controlplane.features.exports.services.definitions import describe
from controlplane.features.exports.services.readers import ExportReaders, commit, frames_of
from controlplane.services.authentication import still_holds
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.history.operations import find_operation
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import find_any_vm, needs, shown
from controlplane.services.vm.clear_data import check_clear_allowed
from shared.disk_stream.frames import MAGIC
from shared.errors import Forbidden, NotFound, NovacronError, StateConflict
from shared.journals.exports import ExportJournal
from shared.messages.backup_orders import STALL_LIMIT_S
from shared.model import Operation

# A download waits this long for the disks, which are usually open within seconds.
OPEN_WAIT_S = 20.0
RIGHTS_PERIOD_S = 1.0


@needs(Permission.VMS_EXPORT)
async def export_vm(
    context: Context, principal: Principal, reference: str, order: ExportOrder
) -> OperationView:
    """Start an export. In its phase ``transfer``, it waits five minutes for the download.

    Raises Forbidden, NotFound, ValidationFailed, StateConflict, and what committing raises.
    """
    _, command = _checked(context, principal, reference, order)
    check_capacity(context)
    return await start_operation(context, command)


@needs(Permission.VMS_EXPORT)
async def plan_export(
    context: Context, principal: Principal, reference: str, order: ExportOrder
) -> ExportPlan:
    """Describe what an export would contain. Raises what ``export_vm`` raises."""
    plan, command = _checked(context, principal, reference, order)
    await dry_run(context, command)
    return plan


def _checked(
    context: Context, principal: Principal, reference: str, order: ExportOrder
) -> tuple[ExportPlan, RequestExport]:
    vm = find_any_vm(context, principal, reference).record
    plan = describe(vm, order.disks)
    check_clear_allowed(vm, (disk.name for disk in plan.disks), is_allowed=order.allow_clear)
    return plan, RequestExport(
        vm_id=vm.id,
        disks=tuple(disk.name for disk in plan.disks),
        steps=EXPORTING.names,
        no_return=EXPORTING.no_return,
        by=principal.author,
    )


@needs(Permission.VMS_EXPORT)
async def read_export(
    context: Context, principal: Principal, operation_id: str
) -> AsyncGenerator[bytes]:
    """Return an export's disks as a disk stream. If that is cut off, the operation has the reason.

    Raises Forbidden, NotFound, StateConflict.
    """
    found = await find_operation(context, principal, operation_id)
    if found is None:
        raise NotFound(f"there is no export {shown(operation_id)}")
    if not isinstance(found.saga, ExportJournal) or found.saga.images:
        raise StateConflict(f"{found.id} is {found.kind}, not an export: export a VM or a backup")
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(OPEN_WAIT_S):
            while _is_opening(context.state.find(Operation, found.id)):
                await context.state.changes.wait()
    operation = context.state.find(Operation, found.id)
    if why := why_unreadable(operation):
        raise StateConflict(f"cannot read {found.id}: {why}")
    assert operation is not None, "it is readable"
    return _content(context, principal, operation)


def _is_opening(operation: Operation | None) -> bool:
    if operation is None or operation.undoing or not isinstance(operation.saga, ExportJournal):
        return False
    return not operation.saga.reader and not is_transferring(operation)


async def _content(
    context: Context, principal: Principal, operation: Operation
) -> AsyncGenerator[bytes]:
    yield MAGIC  # A HEAD request ends here, and leaves the export unread.
    loop = asyncio.get_running_loop()
    # The operation has the reason, and the client sees that the last frame is missing.
    with contextlib.suppress(NovacronError), context.ports[ExportReaders].download(operation.id):
        begin = BeginRead(operation_id=operation.id, replica=context.replica, by=principal.author)
        await commit(context, begin)
        checked_s = loop.time()
        read = frames_of_backup if journal_of(operation).backup else frames_of
        async with contextlib.aclosing(read(context, operation)) as frames:
            async for frame in frames:
                if loop.time() - checked_s > RIGHTS_PERIOD_S:
                    await _check_rights(context, principal)
                    checked_s = loop.time()
                # Without the claim, the disks may change under a node that has missed the end.
                current = context.state.find(Operation, operation.id)
                if current is None or not is_transferring(current):
                    raise StateConflict(f"{operation.id} has ended")
                yield frame


async def _check_rights(context: Context, principal: Principal) -> None:
    """Raise Forbidden if the right has ended. Wait while this replica's records may be old."""
    end_s = asyncio.get_running_loop().time() + STALL_LIMIT_S
    while not still_holds(context, principal, Permission.VMS_EXPORT):
        if context.is_current() or asyncio.get_running_loop().time() > end_s:
            raise Forbidden(f"{principal.name} may no longer export")
        await asyncio.sleep(RIGHTS_PERIOD_S)
