"""Takes a backup of the control plane, on any replica."""

from __future__ import annotations

import logging
from collections.abc import AsyncGenerator
from contextlib import aclosing

from controlplane.cluster_backup.take import take
from controlplane.commands.cluster.cluster import RecordBackup
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import last_key_number
from controlplane.ports.ledger import LedgerReader
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.scope import needs
from shared.errors import NovacronError, Unavailable

log = logging.getLogger(__name__)


@needs(Permission.CLUSTER_BACKUP)
async def back_up(context: Context, principal: Principal) -> AsyncGenerator[bytes]:
    """Return a backup as a stream; its end is recorded.

    Raises Forbidden, Unavailable while this replica has not read the cluster's record.
    """
    cluster = context.state.cluster()
    if cluster is None:
        raise Unavailable("this replica has not read the cluster's record yet")
    now = context.clock.now()
    files = context.ports[LedgerReader].recent_files
    pieces = take(context.store, context.history, cluster, context.version, now, files)
    keys = last_key_number(RecordView(context.state))
    return _recorded(context, pieces, RecordBackup(at=now, keys=keys, by=principal.author))


async def _recorded(
    context: Context, pieces: AsyncGenerator[bytes], made: RecordBackup
) -> AsyncGenerator[bytes]:
    """Yield all pieces, then record the backup: whoever asks for more has taken the last one."""
    async with aclosing(pieces):
        async for piece in pieces:
            yield piece
    try:
        await context.execute(made)
    except NovacronError as error:
        # The backup is whole all the same, also one that is taken because there is no leader.
        log.warning("the backup of %s is not recorded: %s", made.at, error)
