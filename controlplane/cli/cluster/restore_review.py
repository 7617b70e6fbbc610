"""Implements `novacron cluster restore-review`."""

from __future__ import annotations

import click

from controlplane.cli.cluster.unrecorded_files import show_files
from controlplane.cli.cluster.vm_recovery import print_unrecorded, recover_vms
from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.output import Format, Output, Table
from sdk.views.cluster import RestoreReview


@click.command("restore-review")
@click.argument("vms", metavar="[VM]...", nargs=-1)
@click.option("--recover", is_flag=True, help="Recover the VMs that are newer than the backup.")
@click.option("--dry-run", is_flag=True, help="With --recover: show what would happen.")
@click.option("--files", is_flag=True, help="List only the files that the records lack.")
@click.option("--node", metavar="NODE", help="With --files: only in the pools of this node.")
@click.option("--confirm", is_flag=True, help="Let automation stop and delete again.")
@output_option
@pass_invocation
def restore_review(
    invocation: Invocation,
    vms: tuple[str, ...],
    recover: bool,
    dry_run: bool,
    files: bool,
    node: str | None,
    confirm: bool,
    form: str | None,
) -> None:
    """Review what automation would stop or delete after a restore.

    A restored control plane lacks the decisions that were made after its backup, such as a
    cancelled expiry. So expiry, schedules and retention stop and delete nothing until you have
    repeated these decisions, and confirm.

    The records also lack the VMs that were created after the backup. --recover takes them back from
    their nodes while they run: all of them, or those given by name or ID.
    """
    output = invocation.output(form)
    if recover and confirm:
        raise click.UsageError("first use --recover, then check the review, then use --confirm")
    if files and (recover or confirm or vms or dry_run):
        raise click.UsageError("--files only lists files: it can be combined with --node alone")
    if files:
        show_files(invocation, output, node)
        return
    if node is not None:
        raise click.UsageError("--node is only valid with --files")
    if recover:
        recover_vms(invocation, output, vms, dry_run=dry_run)
        return
    if vms or dry_run:
        raise click.UsageError(f"{'a VM' if vms else '--dry-run'} is only valid with --recover")
    answer = invocation.client.get(f"{BASE}/cluster/restore-review")
    review = answer.decode(RestoreReview)
    if confirm:
        body = {"epoch": review.epoch}
        answer = invocation.client.post(f"{BASE}/cluster/actions/confirm-restore", body)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names(list(dict.fromkeys(action.vm_name for action in review.actions)))
    else:
        _print_review(invocation, output, review, is_confirmed=confirm)


def _print_review(
    invocation: Invocation, output: Output, review: RestoreReview, *, is_confirmed: bool
) -> None:
    output.description(
        [("Restored", out.stamp(review.restored_at)), ("Backup from", out.stamp(review.backup_at))]
    )
    if review.awaits_review:
        _print_actions(output, review)
    if review.unrecorded:
        print_unrecorded(output, review.unrecorded)
    if not is_confirmed:
        show_files(invocation, output)
    if is_confirmed or not review.awaits_review:
        output.line("\nThe restore is confirmed: automation runs as usual.")
    elif review.recovering:
        output.line("\nThis is incomplete until all nodes have reported: novacron cluster status")
    else:
        output.line("\nRepeat the changes since the backup, then add --confirm.")


def _print_actions(output: Output, review: RestoreReview) -> None:
    if not review.actions:
        output.line("\nNothing is due to be stopped or deleted after the confirmation.")
        return
    output.line("\nAfter the confirmation:")
    rows = tuple(
        (
            action.tenant or out.NOTHING,
            action.vm_name,
            "at once" if action.at is None else out.stamp(action.at),
            action.action,
            action.by,
            action.remedy or out.NOTHING,
        )
        for action in review.actions
    )
    output.table(Table(("TENANT", "VM", "WHEN", "ACTION", "BY", "TO PREVENT IT"), rows))
    if later := review.actions_total - len(review.actions):
        output.line(f"and {later} later actions")
