"""Implements `novacron backup get`, which writes a complete file or none."""

from __future__ import annotations

import codecs
import os
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import BinaryIO

from controlplane.cli.backup.file_lists import api_path, fetch_page, tell_notes
from controlplane.cli.core.client import path_of
from controlplane.cli.core.complete_file import check_free, complete_file
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.terminal import Terminal
from controlplane.cli.exports.clear_data import ALLOWED, send_confirmed
from sdk.backup_files import read_file
from sdk.views.backup_files import BackupFilesView
from shared.backup_files.names import escaped, unescaped

_HOLE = bytes(64 * 1024)
_CONTROLS = re.compile("[\\x00-\\x08\\x0b\\x0c\\x0e-\\x1f\\x7f-\\x9f]")


def download(
    invocation: Invocation,
    backup: str,
    path: str,
    to: str | None,
    *,
    force: bool,
    allow_clear: bool,
) -> None:
    """Write a file or a directory's archive to ``to``. Raises CliError, ClientError, OSError."""
    terminal, file = invocation.terminal, Path(to or ".")
    is_directory = file.is_dir() or (to or "").endswith("/")
    if to != "-" and not is_directory:
        _check_place(file, force=force)  # Before a helper is started.
    confirmed: dict[str, object] = {**ALLOWED} if allow_clear else {}
    page = send_confirmed(
        invocation,
        lambda given: fetch_page(invocation, backup, path, 1, check_clear=not given),
        confirmed,
    ).decode(BackupFilesView)
    tell_notes(invocation, page)
    route = path_of("backups", backup, "files", "content")
    pieces = read_file(
        invocation.transport, route, api_path(path), page.entry, allow_clear=bool(confirmed)
    )
    with closing(pieces):
        if to == "-":
            _print(terminal, pieces)
            return
        if is_directory:
            file /= _local_name(path) + ("" if page.entry and page.entry.type == "file" else ".tar")
            _check_place(file, force=force)
        with complete_file(file, force=force) as opened:
            _write_with_holes(opened, pieces)
    terminal.print(escaped(os.fsencode(file)))


def _local_name(path: str) -> str:
    """Return a path's last name, or ``DISK-FILE-SYSTEM``. The server has no say in it."""
    names = [name for name in unescaped(path).split(b"/") if name not in (b"", b".")]
    return os.fsdecode(names[-1] if len(names) > 2 else b"-".join(names))


def _check_place(file: Path, *, force: bool) -> None:
    if not file.parent.is_dir() or not os.access(file.parent, os.W_OK):
        raise CliError(f"{file.parent} is not a writable directory", "choose another with --to")
    if file.is_symlink() or (file.exists() and not file.is_file()):
        raise CliError(f"{file} exists, and is not a regular file", "choose another name with --to")
    check_free(file, force=force)


def _write_with_holes(opened: BinaryIO, pieces: Iterator[bytes]) -> None:
    for piece in pieces:
        for start in range(0, len(piece), len(_HOLE)):
            if piece.startswith(_HOLE, start):
                opened.seek(len(_HOLE), os.SEEK_CUR)
            else:
                opened.write(memoryview(piece)[start : start + len(_HOLE)])
    opened.truncate()


def _print(terminal: Terminal, pieces: Iterator[bytes]) -> None:
    """A terminal gets only text: a guest's file must not control it."""
    decoder = codecs.getincrementaldecoder("utf-8")("replace")
    for piece in pieces:
        if not terminal.stdout_is_tty:
            terminal.print_bytes(piece)
        elif _CONTROLS.search(text := decoder.decode(piece)):
            raise CliError("stdout is a terminal, and this is not text", "redirect it, or use --to")
        else:
            terminal.print_bytes(text.encode())
