"""Defines the errors of reading a backup's files."""

from __future__ import annotations

from shared.errors import Conflict, NotFound, Unavailable


class PathNotFound(NotFound):
    code = "path_not_found"


class FilesUnreadable(Conflict):
    code = "files_unreadable"


class HelperFailed(Conflict):
    code = "helper_failed"


class HelperStarting(Unavailable):
    code = "helper_starting"
