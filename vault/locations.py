"""Checks the names and URLs that callers give, before they become paths or command lines."""

from __future__ import annotations

import os.path
import re

from shared.errors import FieldError, ValidationFailed
from shared.parts.import_sources import DiskToCopy

FILE = "file://"
SSH = "ssh://"
# borg replaces braces in a URL, and ssh takes a word that begins with a hyphen for an option.
_SSH = re.compile(
    r"ssh://(?:[A-Za-z0-9_][A-Za-z0-9_.-]*@)?"
    r"(?:[A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?(?:/[\w.~+-]+)+/?",
    re.ASCII,
)
_DIRECTORY = re.compile(r"/[^\0-\x1f{}]*")
_ID = re.compile(r"[a-z][a-z0-9-]{2,80}")
_FILE_KIND = re.compile(r"[a-z][a-z0-9-]{0,40}")
_FILE_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,120}")
_DISK_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,80}")
DISKS_MAX = 64
# An engine holds 32 bytes of sums and an entry for each MiB.
DISK_BYTES_MAX = 16 * 1024**4
# The directory of a target's own files, in ``vault/engine/repositories.py``.
_RESERVED = "novacron"


def checked_url(url: str) -> str:
    """Return a target's URL in one form: a directory, or ssh://. Raises ValidationFailed."""
    url = url.strip().removeprefix(FILE)
    if _SSH.fullmatch(url) and "/../" not in f"{url}/":
        return url.rstrip("/")
    if _DIRECTORY.fullmatch(url):
        normal = os.path.normpath(url)
        if normal not in ("/", "//"):
            return normal
    message = (
        f"{url[:200]!r} is neither a directory on the vault, such as /srv/backups, nor "
        "ssh://user@name:port/directory"
    )
    raise ValidationFailed((FieldError("/url", "bad_format", message),))


def check_ids(**ids: str) -> None:
    """Raise ValidationFailed for ids that cannot be the name of a directory or archive."""
    _check(_ID, "is not an id", ids)


def check_file(kind: str, name: str) -> None:
    """Raise ValidationFailed unless a stored file can have this name."""
    _check(
        _FILE_KIND, "is not a valid kind: use lowercase letters, digits and hyphens", {"kind": kind}
    )
    _check(
        _FILE_NAME,
        "is not a valid file name: use letters, digits, dots and hyphens",
        {"name": name},
    )


def check_disks(disks: tuple[DiskToCopy, ...]) -> None:
    """Raise ValidationFailed unless these disks can be the files of one archive."""
    names = {disk.name for disk in disks}
    if not 0 < len(disks) <= DISKS_MAX or len(names) < len(disks):
        message = f"must list 1 to {DISKS_MAX} different disks"
    elif not all(_DISK_NAME.fullmatch(name) for name in names):
        message = "has a name with characters other than letters, digits, dots and hyphens"
    elif not all(0 < disk.size_bytes <= DISK_BYTES_MAX for disk in disks):
        message = f"has a disk that is empty, or larger than {DISK_BYTES_MAX >> 40} TiB"
    else:
        return
    raise ValidationFailed((FieldError("/disks", "bad_format", message),))


def _check(pattern: re.Pattern[str], reason: str, values: dict[str, str]) -> None:
    faults = tuple(
        FieldError(f"/{field}", "bad_format", f"{value[:100]!r} {reason}")
        for field, value in values.items()
        if pattern.fullmatch(value) is None or value == _RESERVED
    )
    if faults:
        raise ValidationFailed(faults)
