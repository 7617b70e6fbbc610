"""Implements `novacron backup`: makes, lists, verifies, accepts and deletes backups of VMs."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.backup.files import files, get
from controlplane.cli.backup.plan import backup_plan
from controlplane.cli.backup.restore import restore
from controlplane.cli.backup.target import backup_target
from controlplane.cli.backup.vault import vault
from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import dry_run_option
from controlplane.cli.core.invocation import (
    Invocation,
    all_tenants_option,
    confirm,
    for_each,
    output_option,
    pass_invocation,
    wait_options,
    watch_options,
    yes_option,
)
from controlplane.cli.core.listing import query_of, show_command, watch_list
from controlplane.cli.core.output import Table
from controlplane.cli.exports.commands import export_command
from controlplane.cli.vm.actions import change, change_selection, distinct
from controlplane.cli.vm.bulk.selection import Labels, Selection, selection_options, vms_argument
from sdk.views.backup import BackupView

_MANY_MOMENTS = "copied from a running guest by an import; it can be tested, but not restored"


@click.group("backup")
def backup() -> None:
    """Back up and restore VMs.

    A new cluster first needs a vault (backup server), a target and a plan: see `backup vault
    join-token`, `backup target create` and `backup plan create`.
    """


@example("List the backups of a VM, with their IDs", "--vm web-1")
@backup.command("ls")
@click.option("--vm", metavar="VM", help="List only backups of this VM, even if it is deleted.")
@click.option("--target", metavar="TARGET", help="List only backups in this target.")
@all_tenants_option
@output_option
@watch_options
@pass_invocation
def list_backups(
    invocation: Invocation,
    vm: str | None,
    target: str | None,
    form: str | None,
    watch: bool,
    interval: float,
) -> None:
    """List backups, newest first."""
    query = query_of(vm=vm, target=target)
    watch_list(
        invocation, form, "backups", query, BackupView, _table, watch=watch, interval_s=interval
    )


@example("Back up a VM now", "web-1")
@example("Back up all VMs with a label", "--label env=prod")
@backup.command("run")
@vms_argument
@selection_options
@click.option("--target", metavar="TARGET", help="Backup target.  [default: from the VM's plan]")
@dry_run_option
@output_option
@wait_options
@pass_invocation
def run_backup(
    invocation: Invocation,
    vms: tuple[str, ...],
    labels: Labels,
    yes: bool,
    dry_run: bool,
    target: str | None,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Back up VMs now, running or stopped.

    Retention does not apply to manual backups: delete them with `novacron backup rm`.
    """
    body = {} if target is None else {"target": target}

    def submit(vm: str) -> Response:
        return invocation.client.post(path_of("vms", vm, "actions", "backup"), body)

    selection = Selection(distinct(vms), labels, yes, dry_run)
    if selection.needs_plan:
        order = {"action": "backup", **body}
        change_selection(invocation, selection, order, form, "backed up", no_wait, timeout)
    else:
        change(invocation, vms, form, submit, "backed up", no_wait, timeout)


@example("Verify a backup and test that it boots", "BACKUP --boot")
@backup.command("verify")
@click.argument("backups", metavar="BACKUP...", nargs=-1, required=True)
@click.option("--boot", is_flag=True, help="Also boot the backup in an isolated network.")
@output_option
@wait_options
@pass_invocation
def verify(
    invocation: Invocation,
    backups: tuple[str, ...],
    boot: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Verify all data of backups against their checksums."""

    def submit(name: str) -> Response:
        path = path_of("backups", name, "actions", "verify")
        return invocation.client.post(path, {"boot": boot})

    change(invocation, backups, form, submit, "verified", no_wait, timeout)


@example("Accept an unusual backup after checking the VM's files", "BACKUP")
@backup.command("accept")
@click.argument("backups", metavar="BACKUP...", nargs=-1, required=True)
@pass_invocation
def accept(invocation: Invocation, backups: tuple[str, ...]) -> None:
    """Accept unusual backups as harmless.

    This ends their alert, and retention may then delete the last backup before them.
    """

    def submit(name: str) -> None:
        invocation.client.post(path_of("backups", name, "actions", "accept"))
        invocation.terminal.print(f"{name} accepted")

    for_each(backups, submit)


@backup.command("rm")
@click.argument("backups", metavar="BACKUP...", nargs=-1, required=True)
@yes_option
@pass_invocation
def remove(invocation: Invocation, backups: tuple[str, ...], yes: bool) -> None:
    """Delete backups. The vault refuses to delete backups below its minimum age."""
    confirm(invocation, f"Delete {', '.join(backups)}?", yes=yes)

    def delete(name: str) -> None:
        invocation.client.delete(path_of("backups", name))
        invocation.terminal.print(f"{name} deleted")

    for_each(backups, delete)


def _table(backups: Sequence[BackupView], now: datetime) -> Table:
    rows = tuple(
        (
            each.id,
            each.vm_name,
            f"{each.target_name}, off-site" if each.off_site else each.target_name,
            out.age(each.at, now),
            f"{each.mode}, not consistent" if each.many_moments else each.mode,
            f"{each.size_gib} GiB{', incomplete' if each.missing_disks else ''}",
            out.size(each.kept_bytes) + _mark(each),
            _checked(each),
        )
        for each in backups
    )
    return Table(("ID", "VM", "TARGET", "AGE", "READ", "DISKS", "ADDED", "VERIFIED"), rows)


def _mark(backup: BackupView) -> str:
    found = backup.judgement
    if found is not None and found.verdict == "unusual":
        return ", accepted" if found.accepted else ", unusual"
    return ", held" if backup.held_by else ""


def _compared(seen: BackupView) -> list[tuple[str, str]]:
    found = seen.judgement
    if found is None:
        return []
    why = found.reason or (
        f"this VM's backups typically read {out.size(found.usual_read_bytes)} and add "
        f"{out.size(found.usual_kept_bytes)}"
    )
    verdict = found.verdict.replace("_", " ") + (", accepted" if found.accepted else "")
    fields = [("Changes", f"{verdict}: {why}")]
    if seen.held_by:
        end = f"until {out.stamp(seen.held_until)}, or `novacron backup accept {seen.held_by}`"
        fields.append(("Held", end))
    if seen.held_by and found.holds:
        fields.append(("Backups before it", ", ".join(found.holds)))
    return fields


def _checked(backup: BackupView) -> str:
    seen = backup.verification
    if seen is None:
        return "no" if backup.check_failure is None else "failed"
    return "bad" if seen.problem else "booted" if seen.booted else "read"


def _fields(seen: BackupView, now: datetime) -> list[tuple[str, str]]:
    why = f": {seen.why_full}" if seen.why_full else ""
    checked = "never"
    if seen.verification is not None:
        how = "booted a guest" if seen.verification.booted else "read all data"
        if seen.verification.screenshot and not seen.verification.booted:
            how = "read all data; a guest ran, but did not respond"
        result = seen.verification.problem or f"good, {how}"
        checked = f"{out.stamp(seen.verification.at)}: {result}"
    failure = seen.check_failure
    if failure is not None:
        checked += (
            f"; {out.stamp(failure.at)}: "
            f"{failure.detail} (this does not mean that the data is damaged)"
        )
    return [
        ("Id", seen.id),
        ("VM", f"{seen.vm_name} ({seen.vm})"),
        ("Target", seen.target_name),
        *([("Off-site", "yes")] if seen.off_site else []),
        ("Created", f"{out.stamp(seen.at)} ({out.age(seen.at, now)} ago), in {seen.took_s:.0f} s"),
        ("Disks", f"{', '.join(seen.disks)}: {seen.size_gib} GiB"),
        *([("Missing disks", ", ".join(seen.missing_disks))] if seen.missing_disks else []),
        ("Read", f"{seen.mode}, {out.size(seen.read_bytes)}{why}"),
        *([("Not consistent", _MANY_MOMENTS)] if seen.many_moments else []),
        ("Added to the target", out.size(seen.kept_bytes)),
        *_compared(seen),
        ("File systems frozen", "yes" if seen.quiesced else "no"),
        ("Plan", seen.plan_name or "none: retained until deleted manually"),
        ("Verified", checked),
    ]


backup.add_command(show_command("backup", BackupView, _fields))
backup.add_command(restore)
backup.add_command(files)
backup.add_command(get)
backup.add_command(export_command("backup", "BACKUP", "Export a backup to files."))
backup.add_command(backup_target, "target")
backup.add_command(backup_plan, "plan")
backup.add_command(vault)
