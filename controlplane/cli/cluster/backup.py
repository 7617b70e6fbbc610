"""Implements `novacron cluster backup`, which writes a complete, checked file or none."""

from __future__ import annotations

from pathlib import Path

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.backup_file import write_backup
from controlplane.cli.core.client import BASE
from controlplane.cli.core.complete_file import check_free
from controlplane.cli.core.invocation import Invocation, pass_invocation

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
