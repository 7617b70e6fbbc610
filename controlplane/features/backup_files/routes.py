"""Defines the routes of a backup's files."""

from __future__ import annotations

from controlplane.api.route import Route, get
from controlplane.features.backup_files.services import files
from shared.messages.backup_orders import STALL_LIMIT_S

ROUTES: tuple[Route, ...] = (
    get(
        "/backups/{backup}/files",
        files.list_files,
        "List a backup's file systems, or a directory in one",
    ),
    get(
        "/backups/{backup}/files/content",
        files.download_files,
        "Download a file from a backup, or a directory as a tar archive",
        stall_limit_s=STALL_LIMIT_S,
    ),
)
