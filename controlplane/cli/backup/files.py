"""Defines `novacron backup files` and `novacron backup get`; their code loads when they run."""

from __future__ import annotations

from typing import Any

import click

from controlplane.cli.core.command_tree import example
from controlplane.cli.core.invocation import Invocation, SinceOption, output_option, pass_invocation
from controlplane.cli.exports.clear_data import allow_clear_option


@example("List the file systems of a backup", "BACKUP")
@example("List a directory on partition 2 of the disk root", "BACKUP /root/2/etc")
@example("Find the last backup that has a file", "--vm web-1 /root/2/etc/fstab")
@click.command()
@click.argument("backup", metavar="[BACKUP]", required=False)
@click.argument("backup_path", metavar="[PATH]", required=False)
@click.option("--vm", metavar="VM", help="Look for PATH in this VM's newest ten backups.")
@click.option(
    "--since", type=SinceOption(), help="With --vm: in all backups since 7d, or 2026-03-02."
)
@click.option("--limit", type=click.IntRange(min=1), help="List at most this many entries.")
@output_option
@pass_invocation
def files(
    invocation: Invocation,
    backup: str | None,
    backup_path: str | None,
    vm: str | None,
    since: dict[str, Any] | None,
    limit: int | None,
    form: str | None,
) -> None:
    """List the file systems or files in a backup.

    PATH is /DISK/FILE-SYSTEM/...; without it, the file systems are listed. With --vm, omit BACKUP.
    """
    from controlplane.cli.backup.file_lists import find_in_backups, list_files

    output = invocation.output(form)
    if vm is None and backup is not None and since is None:
        list_files(invocation, output, backup, backup_path or "/", limit)
    elif vm is not None and backup is not None and backup_path is None and limit is None:
        find_in_backups(invocation, output, vm, backup, since)
    else:
        raise click.UsageError("specify either BACKUP [PATH] [--limit], or --vm VM PATH [--since]")


@example("Download a file", "BACKUP /root/2/etc/fstab")
@example("Download a directory as a tar archive", "BACKUP /root/2/etc --to etc.tar")
@click.command()
@click.argument("backup", metavar="BACKUP")
@click.argument("backup_path", metavar="PATH")
@click.option(
    "--to",
    type=click.Path(allow_dash=True, readable=False),
    metavar="FILE",
    help="File or directory to write to; - for stdout.  [default: the last name in PATH]",
)
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@allow_clear_option
@pass_invocation
def get(
    invocation: Invocation,
    backup: str,
    backup_path: str,
    to: str | None,
    force: bool,
    allow_clear: bool,
) -> None:
    """Download a file from a backup, or a directory as a tar archive.

    `backup files` shows the paths. FILE appears only when it is complete; its mode is 0600.
    """
    from controlplane.cli.backup.file_download import download

    download(invocation, backup, backup_path, to, force=force, allow_clear=allow_clear)
