"""Checks backups on request."""

from __future__ import annotations

from controlplane.features.backups.commands.verification import RequestVerify
from controlplane.features.backups.sagas.verify import VERIFYING
from controlplane.features.backups.schemas import VerifyOrder
from controlplane.features.backups.services.backup_list import find_backup
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.operation_starts import start_operation
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import needs


@needs(Permission.VMS_WRITE)
async def verify_backup(
    context: Context, principal: Principal, reference: str, order: VerifyOrder
) -> OperationView:
    """Start the check of a backup, or return the one in progress.

    Raises Forbidden, NotFound, and what committing raises.
    """
    series, backup = await find_backup(context, principal, reference)
    command = RequestVerify(
        series_id=series.id,
        backup=backup.id,
        boots=order.boot,
        steps=VERIFYING.names,
        no_return=VERIFYING.no_return,
        by=principal.author,
    )
    return await start_operation(context, command)
