"""Implements `novacron backup files`: lists a backup's files, or finds one in a VM's backups."""

from __future__ import annotations

import re
import shlex
import stat
from collections.abc import Iterator
from datetime import datetime
from itertools import islice, takewhile
from typing import Any

import click
import msgspec

from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE, Response, decode, path_of
from controlplane.cli.core.errors import CliError, Exit
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.listing import query_of
from controlplane.cli.core.output import NOTHING, Format, Output, Table, printable
from sdk.replicas import DISKS_IDLE_TIMEOUT_S
from sdk.views.backup import BackupView
from sdk.views.backup_files import BackupFilesView, BackupFileView
from shared.backup_files.names import escaped, unescaped

PAGE_ENTRIES = 1000
NEWEST_BACKUPS = 10
# Rows are printed as they arrive, so their columns have fixed widths.
_ENTRY_ROW = "{:10}   {:>5}   {:>5}   {:>12}   {:20}   {}"
_BACKUP_ROW = "{}   {:20}   {:>12}   {}"
_TYPE_LETTERS = {"file": "-", "directory": "d", "symlink": "l"}
_ABOUT_EVERY_BACKUP = ("validation", "upgrade_unfinished")
# The API appends this warning to ``path_not_found`` on NTFS.
_WARNING = re.compile("; (the guest was not quiesced.*)")


class NotInBackups(CliError):
    exit_code = Exit.NOT_FOUND


def api_path(typed: str) -> str:
    """Return a path as the API takes it; the typed one may have both escapes and any bytes."""
    return escaped(unescaped(typed))


def fetch_page(
    invocation: Invocation,
    backup: str,
    path: str,
    limit: int,
    cursor: str = "",
    *,
    check_clear: bool = False,
) -> Response:
    """A file system's first request also waits for the replay of its journal."""
    check = "true" if check_clear else None
    query = (
        *query_of(path=api_path(path), cursor=cursor or None, check_clear=check),
        ("limit", limit),
    )
    return invocation.client.get(path_of("backups", backup, "files"), query, DISKS_IDLE_TIMEOUT_S)


def tell_notes(invocation: Invocation, page: BackupFilesView, about: str = "note") -> None:
    for note in page.notes:
        invocation.terminal.tell(printable(f"{about}: {note}"))


def list_files(
    invocation: Invocation, output: Output, backup: str, path: str, limit: int | None
) -> None:
    """Print file systems, a directory or a file. JSON has all pages as one."""
    cursor, count, items = "", 0, []
    while True:
        wanted = PAGE_ENTRIES if limit is None else min(PAGE_ENTRIES, limit - count)
        response = fetch_page(invocation, backup, path, wanted, cursor)
        page = response.decode(BackupFilesView)
        if output.form is Format.JSON:
            document = response.decode(dict[str, Any])
            items += document.get("items", ())
        else:
            _print_page(invocation, output, page, is_first=not cursor)
        count, cursor = count + len(page.items), page.next_cursor or ""
        if not (cursor and page.items) or (limit is not None and count >= limit):
            break
    if output.form is Format.JSON:
        output.json(msgspec.json.encode(document | {"items": items}))
    tell_notes(invocation, page)


def _print_page(
    invocation: Invocation, output: Output, page: BackupFilesView, *, is_first: bool
) -> None:
    entries = page.items if page.entry is None or page.entry.type == "directory" else (page.entry,)
    if output.form is Format.NAME:
        output.names([printable(it.path) for it in (entries if page.entry else page.file_systems)])
    elif page.entry is None:
        rows = tuple(
            (it.path, it.type or NOTHING, it.label or NOTHING, out.size(it.size_bytes), readable)
            for it in page.file_systems
            for readable in [f"no: {it.reason}" if it.reason else "yes"]
        )
        output.table(Table(("PATH", "TYPE", "LABEL", "SIZE", "READABLE"), rows))
    else:
        head = [_ENTRY_ROW.format("MODE", "UID", "GID", "SIZE", "MODIFIED", "NAME")]
        invocation.terminal.print("\n".join([*(head if is_first else ()), *map(_row, entries)]))


def _row(entry: BackupFileView) -> str:
    bits = int(entry.mode, 8) if entry.mode and not entry.mode.strip("01234567") else 0
    mode = _TYPE_LETTERS.get(entry.type, "?") + stat.filemode(bits & 0o7777)[1:]
    size = entry.size_bytes if entry.type == "file" else NOTHING
    name = f"{entry.name} -> {entry.target}" if entry.target else entry.name
    modified = out.stamp(entry.modified_at)
    return printable(_ENTRY_ROW.format(mode, entry.uid, entry.gid, size, modified, name))


def find_in_backups(
    invocation: Invocation, output: Output, vm: str, path: str, since: dict[str, Any] | None
) -> None:
    """Print what each of a VM's backups has at a path. Raises CliError if none has anything."""
    if not path.startswith("/") or "/" not in path.strip("/"):
        raise click.UsageError("PATH must begin with a disk and a file system, such as /root/2")
    backups, terminal = list(_backups_of(invocation, vm, since)), invocation.terminal
    if not backups:
        raise NotInBackups(f"{vm} has no backups{' since then' if since else ''}")
    if output.form is Format.TABLE:
        head = "BACKUP".ljust(len(backups[0].id))
        terminal.print(_BACKUP_ROW.format(head, "CREATED", "SIZE", "MODIFIED"))
    items: list[dict[str, Any]] = []
    for backup in backups:
        entry, problem = None, None
        try:
            page = fetch_page(invocation, backup.id, path, 1).decode(BackupFilesView)
            entry = page.entry
            tell_notes(invocation, page, backup.id)
        except CliError as error:
            problem = error.document()
            if error.exit_with() is Exit.AUTH or problem["code"] in _ABOUT_EVERY_BACKUP:
                raise
        items.append({"backup": backup.id, "at": backup.at, "entry": entry, "problem": problem})
        size, remark = _finding(entry, problem or {})
        if output.form is Format.TABLE:
            cells = (backup.id, out.stamp(backup.at), size, remark)
            terminal.print(printable(_BACKUP_ROW.format(*cells)))
        elif output.form is Format.NAME and entry is not None:
            output.names([printable(backup.id)])
        elif output.form is Format.NAME and remark != NOTHING:
            terminal.tell(printable(f"{backup.id}: {size}: {remark}"))
    if output.form is Format.JSON:
        output.json(msgspec.json.encode({"items": items}))
    newest = next((item["backup"] for item in items if item["entry"]), None)
    if newest is None:
        problems = [item["problem"] or {} for item in items]
        if unread := sum(problem.get("code") != "path_not_found" for problem in problems):
            raise CliError(f"{unread} of {len(items)} backups could not be read; no other has it")
        hint = "--since, for older backups"
        raise NotInBackups(f"none of these backups has it. {problems[0]['detail']}", hint)
    if output.form is Format.TABLE:
        command = shlex.join(("novacron", "backup", "get", newest, api_path(path)))
        output.line(printable(f"Download the newest: {command}"))


def _finding(entry: BackupFileView | None, problem: dict[str, object]) -> tuple[object, str]:
    if entry is not None:
        size = entry.size_bytes if entry.type == "file" else entry.type
        return size, out.stamp(entry.modified_at)
    if problem.get("code") == "path_not_found":
        warning = _WARNING.search(str(problem.get("detail")))
        return "missing", warning[1] if warning else NOTHING
    return "unknown", str(problem.get("detail") or problem.get("title") or "it is not a file")


def _backups_of(
    invocation: Invocation, vm: str, since: dict[str, Any] | None
) -> Iterator[BackupView]:
    pages = invocation.client.pages(f"{BASE}/backups", (("vm", vm),))
    backups = (decode(item, BackupView) for page in pages for item in page.items)
    if since is None:
        return islice(backups, NEWEST_BACKUPS)
    now = invocation.terminal.now()
    age_s = since.get("last_s") or (now - datetime.fromisoformat(since["since"])).total_seconds()
    return takewhile(lambda it: (now - (it.at or now)).total_seconds() <= age_s, backups)
