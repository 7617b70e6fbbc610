"""Implements `novacron import`: lists and shows imports, and gathers the other commands."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    watch_options,
)
from controlplane.cli.core.listing import show_command, watch_list
from controlplane.cli.core.output import Table, estimate, printable
from controlplane.cli.imports.copy import copy
from controlplane.cli.imports.handover import back, confirm_old_off, start
from controlplane.cli.imports.removal import remove
from controlplane.cli.imports.source import import_source
from sdk.views.imports import ImportView

_BOTH_RUN = "the source VM is also running"


@click.group("import")
def import_() -> None:
    """Import VMs from Proxmox VE, libvirt, vSphere, a cloud or disk files. An import can be rolled
    back. Imports from a cloud are a preview.

    Run `import source create` and `import source vms`, then `import copy` and `import start`. A
    source needs a backup target to store its copies.
    """


@import_.command("ls")
@output_option
@watch_options
@pass_invocation
def list_imports(invocation: Invocation, form: str | None, watch: bool, interval: float) -> None:
    """List imports, oldest first."""
    watch_list(
        invocation, form, "imports", (), ImportView, _table, watch=watch, interval_s=interval
    )


def _table(views: Sequence[ImportView], now: datetime) -> Table:
    rows = tuple(
        (
            view.name,
            view.source_name,
            view.tenant_name,
            view.phase,
            f"{view.size_gib} GiB",
            out.NOTHING if view.copy is None else f"{out.age(view.copy.at, now)} ago",
            _progress(view),
            _BOTH_RUN if view.old_runs_since else view.failure or _unknown(view) or out.NOTHING,
        )
        for view in views
    )
    columns = ("NAME", "SOURCE", "TENANT", "PHASE", "DISKS", "COPIED", "PROGRESS", "PROBLEM")
    return Table(columns, rows, states=("PHASE",))


def _progress(seen: ImportView) -> str:
    progress, words = seen.progress, []
    if progress is not None and progress.percent is not None:
        words.append(f"{progress.percent:.0f}%")
    if progress is not None and progress.eta_s is not None:
        words.append(f"about {estimate(progress.eta_s)} left")
    return ", ".join(words) or out.NOTHING


def _newest_copy(seen: ImportView, now: datetime) -> str:
    if seen.copy is None:
        return out.NOTHING
    made = seen.copy
    moments = "not consistent" if made.many_moments else "consistent"
    sent = f"{out.size(made.read_bytes)} in {estimate(made.took_s or 0)}"
    return f"{made.id}, {moments}, {out.age(made.at, now)} ago, {sent}"


def _unknown(seen: ImportView) -> str:
    return "the state of the source VM is unknown" if seen.unwatched_since else ""


def _source_vm(seen: ImportView) -> str:
    parts = []
    if seen.unwatched_since:
        parts.append(f"unknown since {out.stamp(seen.unwatched_since)} ({seen.unwatched_why})")
    if seen.old_seen_off_at:
        parts.append(f"last seen off {out.stamp(seen.old_seen_off_at)}")
    return "; ".join(parts)


def _fields(seen: ImportView, now: datetime) -> list[tuple[str, str]]:
    since = seen.old_runs_since
    fields = [
        ("Name", seen.name),
        ("Id", seen.id),
        ("From", f"{seen.old_name} ({seen.key}) at {seen.source_name}"),
        ("Tenant", seen.tenant_name),
        ("Phase", seen.phase),
        *([("Problem", f"{_BOTH_RUN}, since {out.stamp(since)}")] if since else []),
        *([("Source VM", state)] if (state := _source_vm(seen)) else []),
        ("Imported VM", seen.vm),
        ("Disks", f"{seen.size_gib} GiB"),
        ("Copy", _newest_copy(seen, now)),
        ("Operation", seen.operation),
        ("Progress", _progress(seen)),
        ("Failure", seen.failure),
        ("Advice", seen.advice),
        ("Created", out.stamp(seen.created_at)),
    ]
    # A line break in a source's text must not pass for a further field.
    return [(label, printable(text or out.NOTHING)) for label, text in fields]


import_.add_command(import_source, "source")
import_.add_command(show_command("import", ImportView, _fields))
for _command in (copy, start, back, confirm_old_off, remove):
    import_.add_command(_command)
