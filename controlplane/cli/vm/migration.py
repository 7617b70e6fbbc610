"""Implements `novacron migration`, which lists, shows and cancels live migrations."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.cluster.operations import (
    cancel_operations,
    describe_error,
    describe_steps,
    limit_option,
    state_option,
)
from controlplane.cli.core import output as out
from controlplane.cli.core.invocation import (
    Function,
    Invocation,
    all_tenants_option,
    output_option,
    pass_invocation,
    watch_options,
)
from controlplane.cli.core.listing import query_of, show_command, watch_list
from controlplane.cli.core.output import Table
from sdk.views.migration import MigrationView


def copy_options(function: Function) -> Function:
    """Add ``--mib-per-s`` and ``--compress`` to a command that copies disks."""
    limit = click.option(
        "--mib-per-s", type=click.IntRange(min=0), metavar="N", help="Bandwidth limit of the copy."
    )
    compress = click.option("--compress", is_flag=True, help="Compress the copy, for a slow link.")
    return limit(compress(function))


def copy_fields(mib_per_s: int | None, compress: bool) -> dict[str, int]:
    """Return only the options that were given: replicas of 0.7 do not know them."""
    fields = {"mib_per_s": mib_per_s, "compress": compress}
    return {name: value for name, value in fields.items() if value}


def busy_options(function: Function) -> Function:
    """Add ``--auto-converge`` and ``--max-downtime-ms`` to a command that migrates guests."""
    throttle = click.option(
        "--auto-converge", is_flag=True, help="Throttle a guest that is too busy to migrate."
    )
    downtime = click.option(
        "--max-downtime-ms",
        type=click.IntRange(50, 10_000),
        metavar="MS",
        help="Allow this much downtime, instead of the VM's own limit.",
    )
    return throttle(downtime(function))


def busy_fields(auto_converge: bool, max_downtime_ms: int | None) -> dict[str, int]:
    """Return only the options that were given: replicas of 0.7 do not know them."""
    fields = {"auto_converge": auto_converge, "max_downtime_ms": max_downtime_ms}
    return {name: value for name, value in fields.items() if value}


@click.group()
def migration() -> None:
    """List, inspect and cancel live migrations. A migration's ID is that of its operation."""


@migration.command("ls")
@click.option("--vm", metavar="VM", help="List only migrations of this VM.")
@state_option
@limit_option
@all_tenants_option
@output_option
@watch_options
@pass_invocation
def list_migrations(
    invocation: Invocation,
    vm: str | None,
    state: str | None,
    limit: int,
    form: str | None,
    watch: bool,
    interval: float,
) -> None:
    """List migrations, newest first."""
    watch_list(
        invocation,
        form,
        "migrations",
        query_of(vm=vm, state=state),
        MigrationView,
        _table,
        watch=watch,
        interval_s=interval,
        at_most=limit,
    )


migration.add_command(cancel_operations("MIGRATION"))


def _table(migrations: Sequence[MigrationView], now: datetime) -> Table:
    return Table(
        ("ID", "VM", "FROM", "TO", "STATE", "PHASE", "DONE", "DOWNTIME", "AGE", "WAITS FOR"),
        tuple(
            (
                each.id,
                each.vm_name or each.vm,
                each.source_name or each.source,
                each.destination_name or each.destination or out.NOTHING,
                each.state,
                each.phase or out.NOTHING,
                _percent(each),
                out.NOTHING if each.figures is None else f"{each.figures.downtime_ms} ms",
                out.age(each.created_at, now),
                each.waits_for or out.NOTHING,
            )
            for each in migrations
        ),
    )


def _percent(each: MigrationView) -> str:
    if each.progress is None or each.progress.percent is None:
        return out.NOTHING
    return f"{each.progress.percent:.0f}%"


def _fields(seen: MigrationView, _: datetime) -> list[tuple[str, str]]:
    figures = seen.figures
    took = out.NOTHING
    if figures is not None:
        moved = figures.transferred_bytes / 1024**2
        took = f"{figures.total_ms} ms, {figures.downtime_ms} ms of downtime, {moved:.0f} MiB moved"
        if figures.throttle_percent:
            took += f", throttled by up to {figures.throttle_percent}%"
    return [
        ("Id", seen.id),
        ("VM", seen.vm_name or seen.vm),
        ("From", seen.source_name or seen.source),
        ("To", seen.destination_name or seen.destination or out.NOTHING),
        ("State", seen.state),
        ("Phase", seen.phase or out.NOTHING),
        ("Waits for", seen.waits_for or out.NOTHING),
        ("Done", _percent(seen)),
        ("Steps", describe_steps(seen.steps)),
        ("Took", took),
        ("Error", describe_error(seen.error)),
        ("Part of", seen.parent or out.NOTHING),
        ("By", seen.by or out.NOTHING),
        ("Created", out.stamp(seen.created_at)),
        ("Changed", out.stamp(seen.updated_at)),
    ]


migration.add_command(show_command("migration", MigrationView, _fields))
