"""Lists, shows and deletes backups of VMs, also of deleted ones.

A series belongs to the tenant of its VM; what belongs to another tenant does not exist.
"""

from __future__ import annotations

import asyncio
import heapq
from bisect import bisect_left
from typing import TypeVar

import msgspec

from controlplane.features.backups.commands.backup_index import (
    AcceptBackup,
    ForgetBackup,
    Source,
    why_absent,
)
from controlplane.features.backups.sagas.verify import SCREENSHOTS
from controlplane.features.backups.schemas import (
    BackupList,
    BackupQuery,
    BackupView,
    backup_view,
)
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.dry_run import dry_run
from controlplane.services.pages import records, walk
from controlplane.services.scope import find_named, needs, scope_fingerprint, shown
from shared.errors import NotFound, SourceUnreachable, StateConflict, Unavailable
from shared.messages.vault import (
    BackupsDeleted,
    DeleteBackups,
    FileRead,
    ReadFile,
    ReadRecord,
    RecordRead,
    VaultAnswer,
    VaultRequest,
)
from shared.records.backups import ArchivedVm, Backup, BackupSeries, BackupTarget, Vault

A = TypeVar("A", bound=VaultAnswer)

# Series that are searched before other tasks run: about 3 ms.
SCAN_STEP = 2000
# Clients and proxies wait a minute for an answer. A large target far away is opened in seconds, and
# nothing is deleted from one while a backup of the same VM is written there.
ANSWER_LIMIT_S, DELETE_LIMIT_S, ASK_AGAIN_S = 20.0, 45.0, 1.0


@needs(Permission.VMS_READ)
async def list_backups(context: Context, principal: Principal, query: BackupQuery) -> BackupList:
    """Return a page of backups, newest first.

    Raises Forbidden, NotFound for an unknown target, ValidationFailed, CursorExpired, Unavailable.
    """
    state, target = context.state, ""
    if query.target is not None:
        target = find_named(context, BackupTarget, "backup target", query.target).record.id
    mark = scope_fingerprint(principal)
    here = walk(state, query.cursor, "backups", mark, query.vm, query.target)
    then = records(state, BackupSeries, here.at)
    named = state.vm_id_by_name(principal.scope.tenant, query.vm or "")
    newest: list[tuple[str, Backup, BackupSeries]] = []
    for position, series_id in enumerate(then.ids()):
        if position % SCAN_STEP == SCAN_STEP - 1:
            newest = heapq.nlargest(query.limit + 1, newest, key=_id)
            await asyncio.sleep(0)
            then = records(state, BackupSeries, here.at)
        stored = then.get(series_id)
        series = None if stored is None else stored.record
        if series is None or not principal.scope.shows(series.tenant):
            continue
        is_of_vm = query.vm in (None, series.vm, series.vm_name) or series.vm == named
        if is_of_vm and target in ("", series.target):
            last = _last(series, here.last, query.limit + 1)
            newest += ((each.id, each, series) for each in last)
    page = heapq.nlargest(query.limit + 1, newest, key=_id)
    more = len(page) > query.limit
    page, now = page[: query.limit], context.clock.now()
    return BackupList(
        items=tuple(backup_view(state, series, backup, now) for _, backup, series in page),
        next_cursor=here.cursor(page[-1][0]) if more else None,
        revision=str(here.at),
    )


@needs(Permission.VMS_READ)
async def get_backup(context: Context, principal: Principal, reference: str) -> BackupView:
    """Return one backup. Raises Forbidden, NotFound."""
    series, backup = await find_backup(context, principal, reference)
    return backup_view(context.state, series, backup, context.clock.now())


@needs(Permission.VMS_CONSOLE)
async def get_screenshot(context: Context, principal: Principal, reference: str) -> bytes:
    """Return the screen of the guest that a check has started from a backup, as a PNG.

    Raises Forbidden, NotFound, StateConflict without a screenshot, Unavailable.
    """
    series, backup = await find_backup(context, principal, reference)
    if backup.verification is None or not backup.verification.screenshot:
        raise StateConflict(
            f"{backup.id} has no screenshot: run a boot test (novacron backup verify {backup.id} "
            "--boot)"
        )
    name = backup.verification.screenshot
    request = ReadFile(target=series.target, kind=SCREENSHOTS, name=name)
    return (await ask_vault(context, series.target, request, FileRead)).data


@needs(Permission.VMS_WRITE)
async def delete_backup(context: Context, principal: Principal, reference: str) -> BackupView:
    """Delete a backup from its target and return it.

    Raises Forbidden, NotFound, Unavailable; StateConflict while something reads or holds it, or if
    the vault keeps it, since it is too young.
    """
    series, backup = await find_backup(context, principal, reference)
    view = backup_view(context.state, series, backup, context.clock.now())
    if view.held_by is not None:
        raise StateConflict(
            f"{backup.id} is held, because {view.held_by} is unusual: check that the files of "
            f"{view.vm_name!r} are intact, then run `novacron backup accept {view.held_by}`"
        )
    source = Source(series=series.id, backup=backup.id)
    command = ForgetBackup(source=source, by=principal.author)
    await dry_run(context, command)  # Nothing may be deleted that is being read.
    request = DeleteBackups(target=series.target, vm=series.vm, backups=(backup.id,))
    answer = await ask_vault(context, series.target, request, BackupsDeleted, DELETE_LIMIT_S)
    if why := answer.kept.get(backup.id):
        raise StateConflict(f"the vault refuses to delete {backup.id}: {why}")
    await context.execute(command)
    return view


@needs(Permission.VMS_WRITE, Permission.VMS_PURGE)
async def accept_backup(context: Context, principal: Principal, reference: str) -> BackupView:
    """Accept an unusual backup and return it. The last good one may then be deleted.

    Raises Forbidden, NotFound, StateConflict, UpgradeUnfinished, and what committing raises.
    """
    series, backup = await find_backup(context, principal, reference)
    source = Source(series=series.id, backup=backup.id)
    await context.execute(AcceptBackup(source=source, by=principal.author))
    series, backup = await find_backup(context, principal, reference)
    return backup_view(context.state, series, backup, context.clock.now())


async def find_backup(
    context: Context, principal: Principal, reference: str
) -> tuple[BackupSeries, Backup]:
    """Return a backup by its id, with its series. Raises NotFound."""
    for position, stored in enumerate(list(context.state.all_of(BackupSeries))):
        if position % SCAN_STEP == SCAN_STEP - 1:
            await asyncio.sleep(0)
        series = stored.record
        if not principal.scope.shows(series.tenant):
            continue
        at = bisect_left(series.backups, reference, key=lambda backup: backup.id)
        if at < len(series.backups) and series.backups[at].id == reference:
            return series, series.backups[at]
    raise NotFound(f"there is no backup {shown(reference)}")


async def read_archived(context: Context, series: BackupSeries, backup: Backup) -> ArchivedVm:
    """Return the VM as a backup contains it. Raises NotFound, Unavailable, BackupDamaged."""
    request = ReadRecord(target=series.target, vm=series.vm, backup=backup.id)
    try:
        answer = await ask_vault(context, series.target, request, RecordRead)
    except NotFound as error:
        target = context.state.find(BackupTarget, series.target)
        if target is None:
            raise
        raise Unavailable(why_absent(target, backup.id, str(error))) from error
    return msgspec.json.decode(answer.record, type=ArchivedVm)


def find_vault(context: Context, target_id: str) -> Vault:
    """Return the vault of a target. Raises NotFound."""
    target = context.state.find(BackupTarget, target_id)
    vault = None if target is None else context.state.find(Vault, target.vault)
    if vault is None:
        raise NotFound("the target of the backup, or its vault, was removed")
    return vault


async def ask_vault(
    context: Context,
    target_id: str,
    request: VaultRequest,
    kind: type[A],
    limit_s: float = ANSWER_LIMIT_S,
) -> A:
    """Return the answer of a target's vault. Raises NotFound, Unavailable, what it refuses with.

    A vault that is opening the target, or writes to it, is asked again.
    """
    vault, loop = find_vault(context, target_id), asyncio.get_running_loop()
    end_s = loop.time() + limit_s
    while True:
        try:
            answer = await context.vaults(vault, request)
        except Unavailable as error:
            if isinstance(error, SourceUnreachable) or loop.time() + ASK_AGAIN_S >= end_s:
                raise
            await asyncio.sleep(ASK_AGAIN_S)
            continue
        assert isinstance(answer, kind), "each request has one kind of answer"
        return answer


def _last(series: BackupSeries, before: str | None, limit: int) -> tuple[Backup, ...]:
    """Return the newest backups of a series, or the newest before one that is given by its id."""
    end = len(series.backups)
    if before is not None:
        end = bisect_left(series.backups, before, key=lambda backup: backup.id)
    return series.backups[max(0, end - limit) : end]


def _id(found: tuple[str, Backup, BackupSeries]) -> str:
    return found[0]
