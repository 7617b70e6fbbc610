"""Writes a file that appears under its name only when it is complete."""

from __future__ import annotations

import contextlib
import errno
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from controlplane.cli.core.errors import CliError
from shared.runtime.durable_files import sync_directory


def check_free(file: Path, *, force: bool) -> None:
    """Raise CliError if the file exists and ``force`` is not set."""
    if not force and os.path.lexists(file):
        raise _exists_error(file)


@contextlib.contextmanager
def complete_file(file: Path, *, force: bool) -> Iterator[BinaryIO]:
    """Yield a temporary file with the mode 0600, and move it to ``file`` after the block.

    Raises CliError if ``file`` was created meanwhile and ``force`` is not set.
    """
    # The file's own name may be as long as a name can be.
    descriptor, name = tempfile.mkstemp(dir=file.parent, prefix=f".{file.name[:50]}-")  # mode 0600
    draft = Path(name)
    try:
        with os.fdopen(descriptor, "wb") as opened:
            yield opened
            opened.flush()
            os.fsync(opened.fileno())
        if force:
            draft.replace(file)
        else:
            _publish_new(draft, file)
    except FileExistsError as error:
        raise _exists_error(file) from error
    finally:
        with contextlib.suppress(FileNotFoundError):
            draft.unlink()
    sync_directory(file.parent)


def _publish_new(draft: Path, file: Path) -> None:
    try:
        file.hardlink_to(draft)  # unlike a rename, a link never replaces a file
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.ENOTSUP):
            raise
        file.touch(0o600, exist_ok=False)  # FAT and exFAT have no hard links: reserve the name
        draft.replace(file)


def _exists_error(file: Path) -> CliError:
    return CliError(f"{file} already exists", "choose another name, or replace it with --force")
