"""Implements `novacron cluster backup`, which writes a complete, checked file or none."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import BinaryIO

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE
from controlplane.cli.core.complete_file import check_free, complete_file
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import Invocation, pass_invocation
from controlplane.cluster_backup.format import BackupReader, Summary
from shared.errors import RecordUnreadable

NOT_IN_IT = (
    "not included: the CA's keys and other files that `novacron init` created, replicas' and "
    "agents' files, image contents, kernels on nodes, and VM disks. Back these up separately. "
    "The backup contains all records and the hashes of all tokens: store it where only you can "
    "read it."
)


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@pass_invocation
def backup(invocation: Invocation, file: Path, force: bool) -> None:
    """Write a backup of the control plane to FILE.

    A replica reads it from a single revision of etcd and from its copy of the event history. FILE
    appears only when the backup is complete and checked; its mode is 0600.
    """
    check_free(file, force=force)
    with invocation.client.download(f"{BASE}/cluster/backup") as pieces:
        summary = write_backup(file, pieces, force=force)
    header = summary.header
    invocation.terminal.print(str(file))
    invocation.terminal.tell(
        f"cluster {header.cell} at {out.stamp(header.made_at)}: {summary.keys} etcd keys, "
        f"{summary.entries} history entries, {out.size(summary.size_bytes)}"
    )
    invocation.terminal.tell(NOT_IN_IT)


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
