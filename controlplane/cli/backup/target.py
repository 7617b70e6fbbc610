"""Implements `novacron backup target`: the places where vaults keep backups."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any

import click

from controlplane.cli.backup import buckets
from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import dry_run_option
from controlplane.cli.core.invocation import (
    Invocation,
    confirm,
    for_each,
    output_option,
    pass_invocation,
    wait_options,
    yes_option,
)
from controlplane.cli.core.listing import show_created
from controlplane.cli.core.named_resources import add_list_commands
from controlplane.cli.core.output import Format, Table
from controlplane.cli.vm.options import hinting_options
from sdk.views.backup import BackupTargetView
from shared.text.text_files import read_given

# To open the repositories of a thousand VMs takes a vault minutes.
ADOPT_TIMEOUT_S = 900.0
_OPTION_OF_POINTER = {"/vault": "--vault", "/url": "URL", "/passphrase": "--passphrase-file"}

_vault_option = click.option(
    "--vault", metavar="VAULT", help="Vault that stores the backups.  [default: the only one]"
)


# Its name is that of the collection in the API.
@click.group("backup-target")
def backup_target() -> None:
    """Manage backup targets, where backups are stored."""


@example("Store backups in a directory on the vault", "main /srv/backups/main")
@backup_target.command("create")
@click.argument("name", metavar="TARGET")
@click.argument("url", metavar="URL")
@_vault_option
@output_option
@pass_invocation
def create_target(
    invocation: Invocation, name: str, url: str, vault: str | None, form: str | None
) -> None:
    """Create a backup target and print its passphrase. The passphrase is shown only once. Store a
    copy outside the vault: if the vault is lost, the backups cannot be decrypted without it.

    URL is an empty directory on the vault, such as /backup, or ssh://USER@HOST/DIRECTORY on a host
    with borg.
    """
    output = invocation.output(form)
    body = {"name": name, "url": url} | ({} if vault is None else {"vault": vault})
    with hinting_options(_OPTION_OF_POINTER):
        answer = invocation.client.post(path_of("backup-targets"), body)
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    created = answer.decode(BackupTargetView)
    show_created(output, answer, BackupTargetView, _place)
    if created.passphrase is None:
        invocation.terminal.tell(
            "the response with the passphrase was lost, and the passphrase cannot be shown again: "
            f"delete {name} and create it again"
        )
        return
    if output.form is Format.TABLE:
        output.line(created.passphrase)
    else:
        invocation.terminal.tell(created.passphrase)
    invocation.terminal.tell(
        "store this passphrase outside the cluster: "
        "if the vault is lost, the backups in this target cannot be decrypted without it"
    )


@backup_target.command("adopt")
@click.argument("name", metavar="TARGET")
@click.argument("url", metavar="URL")
@click.option(
    "--passphrase-file",
    metavar="FILE",
    help="File with the target's passphrase, - for standard input.  [default: ask]",
)
@_vault_option
@click.option("--to", metavar="DIRECTORY", help="Empty directory on the vault for a bucket's copy.")
@buckets.bucket_options
@click.option(
    "--at",
    metavar="TIME",
    callback=buckets.time_of,
    help="Use the last recovery point up to this time.  [default: the newest]",
)
@dry_run_option
@yes_option
@output_option
@wait_options
@pass_invocation
def adopt_target(
    invocation: Invocation,
    /,
    name: str,
    url: str,
    passphrase_file: str | None,
    vault: str | None,
    form: str | None,
    dry_run: bool,
    yes: bool,
    no_wait: bool,
    timeout: float | None,
    **options: Any,
) -> None:
    """Attach an existing target and rescan its backups.

    Use this after losing a vault or the whole cluster. If the cluster already has a target named
    TARGET, the vault takes it over.

    With s3://BUCKET/PREFIX as URL, the vault first downloads the copy there to the directory --to.
    After an interruption, the same command continues. --dry-run lists the recovery points.
    """
    is_bucket = url.startswith("s3://")
    if not is_bucket:
        others = {"dry_run": dry_run, "no_wait": no_wait, "timeout": timeout}
        buckets.refuse_options(options | others, "only for a URL that begins with s3://")
    elif passphrase_file == options["key_file"] == "-":
        raise click.UsageError("only one of --key-file and --passphrase-file can be -")
    body = buckets.bucket_body(url, options, "to") if is_bucket else {"url": url}
    if passphrase_file is None:
        if not invocation.terminal.stdin_is_tty:
            raise click.UsageError("stdin is not a terminal: use --passphrase-file")
        passphrase = invocation.terminal.ask(f"Passphrase for {name}", hidden=True)
    else:
        passphrase = read_given(passphrase_file).strip()
    body |= {"name": name, "passphrase": passphrase}
    body |= {} if vault is None else {"vault": vault}
    if is_bucket:
        if not (dry_run or yes):
            buckets.confirm_replacement(invocation, body)
        buckets.recover_target(invocation, body, form, dry_run, no_wait, timeout)
        return
    output = invocation.output(form)
    path = path_of("backup-targets", "actions", "adopt")
    with hinting_options(_OPTION_OF_POINTER):
        answer = invocation.client.post(path, body, extra_timeout_s=ADOPT_TIMEOUT_S)
    adopted = answer.decode(BackupTargetView)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([adopted.name])
    else:
        output.line(f"{adopted.name} adopted: {_place(adopted)}; see novacron backup ls")


@backup_target.command("rm")
@click.argument("names", metavar="TARGET...", nargs=-1, required=True)
@yes_option
@pass_invocation
def forget_targets(invocation: Invocation, names: tuple[str, ...], yes: bool) -> None:
    """Remove targets but keep their backups. You need the passphrase to adopt them again."""
    question = (
        f"Remove {', '.join(names)}? The backups are kept, "
        "but the vault deletes its copy of the passphrase."
    )
    confirm(invocation, question, yes=yes)

    def forget(name: str) -> None:
        answer = invocation.client.delete(path_of("backup-targets", name))
        place = _place(answer.decode(BackupTargetView))
        invocation.terminal.print(f"{name} removed; its backups remain in {place}")

    for_each(names, forget)


def _place(seen: BackupTargetView) -> str:
    return f"{seen.url} on vault {seen.vault_name}"


def _table(targets: Sequence[BackupTargetView], _: datetime) -> Table:
    rows = tuple(
        (
            target.name,
            target.vault_name or out.NOTHING,
            target.url or out.NOTHING,
            out.size(target.free_bytes),
            target.problem or out.NOTHING,
        )
        for target in targets
    )
    return Table(("NAME", "VAULT", "URL", "FREE", "PROBLEM"), rows)


def _fields(seen: BackupTargetView) -> list[tuple[str, str]]:
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Vault", seen.vault_name or out.NOTHING),
        ("URL", seen.url or out.NOTHING),
        ("Free", out.size(seen.free_bytes)),
        ("Problem", seen.problem or out.NOTHING),
        ("Created", out.stamp(seen.created_at)),
        *(() if seen.copy is None else buckets.copy_fields(seen.copy)),
    ]


backup_target.add_command(buckets.copy_target)
add_list_commands(backup_target, "backup target", BackupTargetView, _table, _fields)
