"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class BackupFileSystemView(Struct, frozen=True):
    path: str = ""
    type: str = ""
    label: str = ""
    size_bytes: int = 0
    reason: str = ""


class BackupFileView(Struct, frozen=True):
    name: str = ""
    path: str = ""
    type: str = ""
    size_bytes: int = 0
    modified_at: datetime | None = None
    mode: str = ""
    uid: int = 0
    gid: int = 0
    target: str = ""


class BackupFilesView(Struct, frozen=True):
    path: str = ""
    file_systems: tuple[BackupFileSystemView, ...] = ()
    entry: BackupFileView | None = None
    items: tuple[BackupFileView, ...] = ()
    next_cursor: str | None = None
    notes: tuple[str, ...] = ()
