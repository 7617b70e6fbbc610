"""Sends a request to a backup's helper, which it starts if necessary, and yields the answer."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from collections.abc import AsyncGenerator

from msgspec import Struct

from controlplane.commands.transaction import Author
from controlplane.features.backup_files.answers import Answer, End, Part, as_text
from controlplane.features.backup_files.commands import (
    REMEDY,
    SERVE,
    RequestFiles,
    is_wanted,
    journal_of,
)
from controlplane.features.backup_files.errors import (
    FilesUnreadable,
    HelperFailed,
    HelperStarting,
    PathNotFound,
)
from controlplane.features.backups.commands.backup_index import Source
from controlplane.features.backups.services.backup_list import find_backup, read_archived
from controlplane.ports.agent_streams import AgentStream, AgentStreams
from controlplane.services.context import Context, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.history.operations import any_operation
from controlplane.services.operation_starts import check_capacity
from controlplane.services.vm.clear_data import check_clear_allowed
from shared.backup_files import frames
from shared.backup_files.names import escaped, unescaped
from shared.errors import (
    Conflict,
    Disconnected,
    FieldError,
    Unauthenticated,
    Unavailable,
    ValidationFailed,
)
from shared.messages.browse_orders import AskHelper
from shared.messages.queries import Query, QueryKind
from shared.model import Operation
from shared.records.backups import Backup, BackupSeries
from shared.runtime.codec import pack

log = logging.getLogger(__name__)

# A helper usually boots within this time. It is below the timeouts of clients and proxies.
START_WAIT_S = 20.0


class Wanted(Struct, frozen=True):
    """A path in a backup: its disk, its file system, and the names there."""

    series: BackupSeries
    backup: Backup
    names: tuple[bytes, ...]

    @property
    def source(self) -> Source:
        return Source(series=self.series.id, backup=self.backup.id)

    def path(self, count: int | None = None) -> str:
        return "/" + "/".join(map(escaped, self.names[:count]))


async def find_path(context: Context, principal: Principal, reference: str, path: str) -> Wanted:
    """Raises NotFound, PathNotFound, ValidationFailed."""
    series, backup = await find_backup(context, principal, reference)
    names = tuple(name for name in unescaped(path).split(b"/") if name not in (b"", b"."))
    if not path.startswith("/") or b".." in names or any(0 in name for name in names):
        message = "must be an absolute path without '..' or NUL, such as /root/2/etc/fstab"
        raise ValidationFailed((FieldError("/path", "bad_format", message),))
    wanted = Wanted(series, backup, names)
    if names and escaped(names[0]) not in backup.disks:
        disks = ", ".join(f"/{disk}" for disk in backup.disks)
        raise PathNotFound(
            f"{backup.id} has no {wanted.path()}: a path begins with a disk ({disks}) and a file "
            "system, which the listing of / shows"
        )
    return wanted


async def check_unencrypted(context: Context, wanted: Wanted, by: Author) -> None:
    """Raise ValidationFailed if a disk of the backup was encrypted, Unavailable if that is unknown.

    Every disk counts: a logical volume or a Btrfs file system may span several.
    """
    request = RequestFiles(source=wanted.source, path=wanted.path(), is_download=True, by=by)
    await dry_run(context, request)  # The record of a bad backup may be unreadable.
    archived = await read_archived(context, wanted.series, wanted.backup)
    check_clear_allowed(archived.vm, wanted.backup.disks, is_allowed=False)


async def ask_helper(
    context: Context, principal: Principal, wanted: Wanted, answer: Answer, **page: object
) -> AsyncGenerator[Part]:
    """Yield the parts of a listing's ``page``, or else of a download, without the end.

    Raises the errors of ``errors.py``, and what committing raises.
    """
    check_capacity(context)
    path, by = wanted.path(), principal.author
    command = RequestFiles(source=wanted.source, path=path, is_download=not page, by=by)
    loop = asyncio.get_running_loop()
    until_s = loop.time() + START_WAIT_S
    operation = await _serving(context, await context.execute(command), until_s)
    names = [name.decode("latin-1") for name in wanted.names]
    names[:1] = [str(journal_of(operation).disks.index(disk)) for disk in names[:1]]
    request = json.dumps({"path": names, **page}).encode()
    stream = await _connect(context, operation, request, until_s, is_download=not page)
    keepalives = asyncio.create_task(_stay_alive(stream))
    try:
        while piece := await _receive(stream):
            for part in answer.feed(piece):
                if isinstance(part, End):
                    _check(part, wanted)
                    return
                yield part
        raise HelperFailed(
            f"the helper has ended before its answer: try again, or see "
            f"novacron op show {operation.id}"
        )
    finally:
        keepalives.cancel()
        stream.close()


async def _serving(context: Context, operation_id: str, until_s: float) -> Operation:
    """Return an operation once its helper takes requests."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout_at(until_s):
            while (operation := context.state.find(Operation, operation_id)) and is_wanted(
                operation
            ):
                if operation.phase == SERVE:
                    return operation
                await context.state.changes.wait()
    operation = context.state.find(Operation, operation_id)
    operation = operation or await any_operation(context, operation_id)
    fault = None if operation is None else operation.error
    if fault is not None and fault.code != "interrupted":
        raise HelperFailed(fault.detail)
    raise HelperStarting("the backup's helper is starting: repeat the request")


async def _connect(
    context: Context, operation: Operation, request: bytes, until_s: float, *, is_download: bool
) -> AgentStream:
    """The port asks a refusing agent again, which is useless once the helper has ended."""

    def query(address: str, token: str) -> Query:
        order = AskHelper(
            work=operation.id,
            request=request,
            is_download=is_download,
            address=address,
            token=token,
        )
        return Query(
            id=context.new_id("ask"),
            kind=QueryKind.BROWSE,
            vm_id="",
            domain_name="",
            payload=pack(order),
        )

    async def end_with_helper(limit: asyncio.Timeout) -> None:
        while (current := context.state.find(Operation, operation.id)) and is_wanted(current):
            await context.state.changes.wait()
        if not limit.expired():
            limit.reschedule(0)

    try:
        async with asyncio.timeout_at(until_s) as limit:
            watching = asyncio.create_task(end_with_helper(limit))
            try:
                return await context.ports[AgentStreams].connect(journal_of(operation).node, query)
            finally:
                watching.cancel()
    except (TimeoutError, Unavailable) as error:
        # Its text names nodes and replicas, which a tenant's members must not see.
        log.info("%s: the helper does not answer: %r", operation.id, error)
        raise HelperStarting("the backup's helper does not answer: repeat the request") from error


async def _stay_alive(stream: AgentStream) -> None:
    with contextlib.suppress(Disconnected):
        await stream.stay_alive()


async def _receive(stream: AgentStream) -> bytes:
    try:
        return await stream.receive()
    except Unauthenticated:
        return b""


def _check(end: End, wanted: Wanted) -> None:
    backup, path = wanted.backup.id, wanted.path()
    if end.code == frames.NOT_FOUND:
        nearest = wanted.path(min(end.found, len(wanted.names) - 1))
        raise PathNotFound(f"{backup} has no {path}: the nearest directory is {nearest}")
    if end.code == frames.IO_ERROR:
        raise HelperFailed(
            f"{backup} could not be read from its vault: try again. If it is damaged, {REMEDY}"
        )
    if end.code == frames.BUSY:
        raise Conflict(
            f"{frames.PORTS - 1} downloads from {backup} are in progress, the maximum: wait for "
            "one to finish, or download their directory"
        )
    if end.code:
        raise FilesUnreadable(f"cannot read {path} from {backup}: {as_text(end.detail)}")
