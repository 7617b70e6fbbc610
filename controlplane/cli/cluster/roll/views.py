"""Describes maintenance runs and their plans."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response
from controlplane.cli.core.output import Format, Output, Table, printable
from sdk.views.maintenance import MaintenancePlanView, MaintenanceRunView, RunNodeView
from shared.text.units import GIB

RUNS = "maintenance-runs"


def progress_of(run: MaintenanceRunView, node: RunNodeView) -> str:
    if node.stage == "updating" and not run.options.has_command:
        return f"evacuated: update it, then run novacron node uncordon {node.name}"
    word = node.stage or node.outcome.replace("_", " ")
    detail = node.detail or node.drain
    text = f"{word} ({detail})" if detail else word
    return f"{text}; {node.summary}" if node.summary and not node.stage else text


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


def show_plan(output: Output, answer: Response, *, lists_moves: bool = True) -> None:
    plan = answer.decode(MaintenancePlanView)
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    if output.form is Format.NAME:
        output.names([turn.name for turn in plan.nodes])
        return
    moves = tuple(
        (vm.name, turn.name, vm.destination, _size(vm.copy_gib))
        for turn in plan.nodes
        for vm in turn.moves
    )
    if moves and lists_moves:
        output.table(Table(("VM", "FROM", "TO", "TO COPY"), moves))
        output.line("")
    turns = tuple(
        (str(number), turn.name, str(turn.migrations), _size(turn.copy_gib))
        for number, turn in enumerate(plan.nodes, 1)
    )
    output.table(Table(("ORDER", "NODE", "MIGRATIONS", "TO COPY"), turns))
    lines = [""]
    for turn in plan.nodes:
        notes = [f"{vm.name} is shut down meanwhile: {vm.why}" for vm in turn.stops]
        notes += [f"the end of {vm.name} is awaited: {vm.why}" for vm in turn.jobs]
        notes += [f"router {name} has no other gateway, and is down" for name in turn.routers]
        if turn.paused:
            notes.append(f"replication pauses for {', '.join(vm.name for vm in turn.paused)}")
        lines += [f"{turn.name}: {note}" for note in notes]
    lines += [f"{node.name} is skipped: {node.detail}" for node in plan.skipped]
    count = f"{plan.migrations} migration{'s' * (plan.migrations != 1)}"
    for line in (*lines, *plan.notes, f"{count}, {_size(plan.copy_gib)} to copy."):
        output.line(printable(line))


def _size(gib: float | None) -> str:
    return out.size(round((gib or 0) * GIB))
