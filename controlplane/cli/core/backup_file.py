"""Writes a backup of the control plane to a complete, checked file."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

from controlplane.cli.core.complete_file import complete_file
from controlplane.cli.core.errors import CliError
from controlplane.cluster_backup.format import BackupReader, Summary
from shared.errors import RecordUnreadable


def write_backup(file: Path, pieces: Iterable[bytes], *, force: bool) -> Summary:
    """Write and check a backup in a temporary file, then move it to ``file``.

    Raises CliError if the backup is damaged, or if ``file`` was created meanwhile.
    """
    with complete_file(file, force=force) as opened:
        return _write_checked(opened, pieces)


def _write_checked(opened: BinaryIO, pieces: Iterable[bytes]) -> Summary:
    reading = BackupReader()
    try:
        for piece in pieces:
            for _ in reading.feed(piece):
                pass  # reading a frame checks it
            opened.write(piece)
        return reading.finished()
    except RecordUnreadable as damaged:
        raise CliError(
            f"the backup arrived incomplete or damaged: {damaged}", "run the command again"
        ) from damaged
