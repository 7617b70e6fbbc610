"""Defines the queries and views of a backup's files."""

from __future__ import annotations

import enum
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

# Four characters for each of 4096 bytes would not fit into a request's first line.
FilePath = Annotated[str, Meta(max_length=4096)]


class FileContentQuery(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``path`` is ``/DISK/FILE-SYSTEM/…``, as a listing has it.

    ``allow_clear`` confirms that the data of an encrypted disk is downloaded in clear.
    """

    path: FilePath
    allow_clear: bool = False


class FileListQuery(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """``path`` is ``/`` or ``/DISK`` for the file systems, or ``/DISK/FILE-SYSTEM/…``.

    With ``check_clear``, the listing is refused if a download of ``path`` needs ``allow_clear``.
    """

    path: FilePath = "/"
    limit: Annotated[int, Meta(ge=1, le=1000)] = 100
    cursor: FilePath = ""
    check_clear: bool = False


class FileType(enum.StrEnum):
    FILE = "file"
    DIRECTORY = "directory"
    SYMLINK = "symlink"
    OTHER = "other"


class BackupFileView(Struct, frozen=True, kw_only=True):
    """``name``, ``path`` and a symbolic link's ``target`` are printable: other bytes are written as
    a backslash, an x and two hexadecimal digits, and a backslash is doubled. ``mode`` is octal.
    """

    name: str
    path: str
    type: FileType
    size_bytes: int
    modified_at: datetime
    mode: str
    uid: int
    gid: int
    target: str


class BackupFileSystemView(Struct, frozen=True, kw_only=True):
    """``path`` has the disk, and a partition's number (0 for a whole disk) or a logical volume.

    ``reason`` says why it cannot be read; it is empty if it can.
    """

    path: str
    type: str
    label: str
    size_bytes: int
    reason: str


class BackupFilesView(Struct, frozen=True, kw_only=True):
    """``file_systems`` are those below ``path``, or the one that has it. ``entry`` is the file or
    directory at ``path``, after following symbolic links. ``items`` are a directory's entries in
    the order of their bytes, and ``next_cursor`` leads to more of them.
    """

    path: str
    file_systems: tuple[BackupFileSystemView, ...]
    entry: BackupFileView | None
    items: tuple[BackupFileView, ...]
    next_cursor: str | None
    notes: tuple[str, ...]
