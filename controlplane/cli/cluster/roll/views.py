"""Describes maintenance runs and their plans."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from controlplane.cli.core import output as out
from controlplane.cli.core.output import Table
from sdk.views.maintenance import MaintenanceRunView, RunNodeView

RUNS = "maintenance-runs"


def progress_of(run: MaintenanceRunView, node: RunNodeView) -> str:
    if node.stage == "updating" and not run.options.has_command:
        return f"evacuated: update it, then run novacron node uncordon {node.name}"
    word = node.stage or node.outcome.replace("_", " ")
    detail = node.detail or node.drain
    return f"{word} ({detail})" if detail else word


def updated_of(run: MaintenanceRunView) -> str:
    return f"{sum(node.outcome == 'updated' for node in run.nodes)} of {len(run.nodes)}"


def run_table(runs: Sequence[MaintenanceRunView], now: datetime) -> Table:
    rows = tuple(
        (run.name, run.state, updated_of(run), run.by, out.age(run.created_at, now), run.reason)
        for run in runs
    )
    return Table(("NAME", "STATE", "UPDATED", "BY", "AGE", "REASON"), rows)


def run_fields(run: MaintenanceRunView) -> list[tuple[str, str]]:
    has_commands = run.options.has_command or run.options.has_check
    attached = "attached" if run.is_attached else "none"
    fields = [
        ("Name", run.name),
        ("Id", run.id),
        ("State", f"{run.state}: {run.reason}" if run.reason else run.state),
        ("Started", f"{out.stamp(run.created_at)} by {run.by}"),
        ("Until", out.stamp(run.options.until) if run.options.until else ""),
        ("Terminal", attached if has_commands and run.is_active else ""),
        ("Updated", updated_of(run)),
        ("Nodes", "\n".join(f"{node.name}: {progress_of(run, node)}" for node in run.nodes)),
        ("Next", run.advice),
    ]
    return [(label, value) for label, value in fields if value]
