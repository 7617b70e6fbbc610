"""Implements `novacron cluster restore`, which writes a backup into etcd.

It runs on a replica's machine, with every replica stopped.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.invocation import Invocation, confirm, pass_invocation, yes_option
from shared.runtime.clock import SystemClock

if TYPE_CHECKING:
    from controlplane.admin.restore import Plan

# About as many names as fit on a screen.
NAMES_SHOWN_MAX = 20


@click.command()
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="The replica's configuration.  [default: /etc/novacron/controlplane.toml]",
)
@click.option("--replace", is_flag=True, help="Delete the cluster that etcd already contains.")
@click.option(
    "--also-await",
    "also_awaited",
    metavar="NODE",
    multiple=True,
    help="Also wait for this node, which joined after the backup, before starting VMs.",
)
@click.option(
    "--undo-revocations",
    is_flag=True,
    help="Bring back all access that was revoked since the backup, such as keys and passwords.",
)
@click.option(
    "--count-audited",
    "only_count",
    is_flag=True,
    help="Only print how many of this replica's audit records are newer than the backup. Restore "
    "on the replica with the most: it repeats the revocations among them.",
)
@yes_option
@pass_invocation
def restore(
    invocation: Invocation,
    file: Path,
    config_file: Path | None,
    replace: bool,
    also_awaited: tuple[str, ...],
    undo_revocations: bool,
    only_count: bool,
    yes: bool,
) -> None:
    """Restore the control plane from a backup FILE.

    Stop every replica, then run this on a replica's machine as the replica's user. The restore
    starts a new epoch. Running guests are not affected, and their state takes precedence over the
    backup. If the restore is interrupted, run it again.
    """
    # Imported only here: it loads the etcd client.
    from controlplane.admin.restore import RestoreRequest, count_audited, restore

    request = RestoreRequest(
        file=file,
        config_file=config_file,
        replace=replace,
        also_awaited=also_awaited,
        undo_revocations=undo_revocations,
    )
    if only_count:
        invocation.terminal.print(str(count_audited(request, invocation.environ)))
        return

    def confirm_plan(plan: Plan) -> None:
        for line in _plan_lines(plan):
            invocation.terminal.tell(line)
        confirm(invocation, "Restore this backup?", yes=yes)

    plan = restore(request, invocation.environ, SystemClock(), invocation.rng, confirm_plan)
    invocation.terminal.print(str(plan.restoration.cluster.epoch))
    for line in _result_lines(plan):
        invocation.terminal.tell(line)


def _plan_lines(plan: Plan) -> list[str]:
    header, restoration = plan.summary.header, plan.restoration
    present = plan.present
    lines = [
        f"backup of cluster {header.cell}, created {out.stamp(header.made_at)} by "
        f"{header.release}: {restoration.vms} VMs on {len(restoration.nodes)} nodes",
    ]
    if present.cut_off:
        lines.append("etcd contains an interrupted restore, which will be deleted")
    elif not present.is_empty:
        lines.append(f"etcd contains {present.keys} keys, which will all be deleted")
    if restoration.ended:
        lines.append(
            f"{restoration.ended} operations were running at that time and will be aborted"
        )
    if restoration.left_out:
        lines.append(f"unreadable records will be skipped: {_names(restoration.left_out)}")
    return [*lines, *map(out.printable, _later_lines(plan))]


def _later_lines(plan: Plan) -> Iterator[str]:
    later, revocations = plan.later, plan.revocations
    if later.until is None:
        yield (
            "this replica has no audit record newer than the backup: any access that was revoked "
            "since is valid again. Another replica may have some: ask each with --count-audited"
        )
        return
    yield f"this replica's audit log reaches until {out.stamp(later.until)}"
    if later.actions:
        counts = ", ".join(f"{action} ({n})" for action, n in sorted(later.actions.items()))
        yield f"the backup lacks these requests: {counts}"
    if revocations.revoked:
        yield (
            f"revoked again: {_names(revocations.revoked)}. If that leaves no administrator, run "
            "novacron init --new-admin-token"
        )
    if revocations.unclear:
        yield f"check after the restore: {', '.join(revocations.unclear)}"


def _result_lines(plan: Plan) -> list[str]:
    restoration = plan.restoration
    return [
        f"restored as epoch {restoration.cluster.epoch}. Start the replicas, with this release or "
        "a newer one, then run novacron cluster status",
        f"no VM is started, placed or moved until these nodes have reported their VMs: "
        f"{_names(restoration.nodes) or 'none'}",
    ]


def _names(names: tuple[str, ...]) -> str:
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")
