"""Writes files atomically, also across a power failure: as a draft with the final mode, which then
gets its final name.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import stat
from pathlib import Path
from typing import BinaryIO


def write_new(path: Path, data: bytes, mode: int) -> None:
    """Write ``data`` to ``path``; raise FileExistsError if it exists."""
    draft = _draft(path, data, mode, owner_uid=-1)
    try:
        os.link(draft, path)  # unlike a rename, a link never replaces
    finally:
        draft.unlink()
    sync_directory(path.parent)


def replace(path: Path, data: bytes, mode: int, *, owner_uid: int = -1) -> None:
    """Write ``data`` to ``path``, replacing the file there; ``owner_uid`` -1: this process's."""
    draft = _draft(path, data, mode, owner_uid)
    try:
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
    sync_directory(path.parent)


def replace_text(path: Path, text: str, mode: int) -> None:
    """Write ASCII text to ``path``, unless the file has that content already."""
    with contextlib.suppress(FileNotFoundError):
        if path.read_text(encoding="ascii") == text:
            return
    # An operator may run this as root for an unprivileged service, which owns its directories.
    owner_uid = path.parent.stat().st_uid if os.geteuid() == 0 else -1
    replace(path, text.encode("ascii"), mode, owner_uid=owner_uid)


def flush(file: BinaryIO) -> None:
    """Make what was written to a file or a block device survive a power failure."""
    file.flush()
    mode = os.fstat(file.fileno()).st_mode
    if stat.S_ISREG(mode) or stat.S_ISBLK(mode):
        os.fsync(file.fileno())


def sync_directory(path: Path) -> None:
    """Sync a directory, so that its file names survive a power failure."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _draft(path: Path, data: bytes, mode: int, owner_uid: int) -> Path:
    draft = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            os.fchmod(file.fileno(), mode)  # undoes the umask
            if owner_uid != -1:  # even a call without a change is forbidden to a confined service
                os.fchown(file.fileno(), owner_uid, -1)
            file.write(data)
            flush(file)
    except BaseException:
        draft.unlink()
        raise
    return draft
