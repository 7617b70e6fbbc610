"""Prints the plans of copies, starts and ways back."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response
from controlplane.cli.core.output import Format, Output, Table, estimate, printable
from controlplane.cli.imports.refusals import describe_fault
from sdk.views.imports import ImportPlanView

COPY, START, BACK = "import.copy", "vm.import", "import.back"
_TITLES = {COPY: "Copy", START: "Start", BACK: "Roll back to"}


def print_plans(output: Output, answers: Sequence[Response], *, single: bool) -> None:
    """Print plans; in JSON as a list, unless ``single``."""
    if output.form is Format.JSON:
        items = [msgspec.Raw(answer.body) for answer in answers]
        if items or not single:
            output.json(items[0] if single else msgspec.json.encode({"items": items}))
        return
    plans = [answer.decode(ImportPlanView) for answer in answers]
    if output.form is Format.NAME:
        output.names([plan.name for plan in plans])
        return
    for number, plan in enumerate(plans):
        if number:
            output.line("")
        _print_plan(output, plan)


def _print_plan(output: Output, plan: ImportPlanView) -> None:
    there = ", ".join(filter(None, (plan.key, plan.kind, plan.power)))
    here = "" if plan.action == BACK else f" as {plan.name}"
    title = _TITLES.get(plan.action, plan.action)
    output.line(printable(f"{title} {plan.old_name} ({there}){here}: {plan.verdict}"))
    if plan.parts:
        rows = tuple((part.part, part.was, part.becomes) for part in plan.parts)
        output.line("")
        output.table(Table(("PART", "WAS", "BECOMES"), rows))
    fields = [(label, "\n".join(map(printable, lines))) for label, lines in _fields(plan) if lines]
    if fields:
        output.line("")
        output.description(fields)


def _fields(plan: ImportPlanView) -> Iterator[tuple[str, Sequence[str]]]:
    yield "Not imported", [f"{loss.what}: {loss.means}" for loss in plan.losses]
    if plan.size_gib and plan.action != BACK:
        yield "Space", _space_needed(plan)
    if plan.down_s:
        yield "Time", _times(plan)
    yield "At the source", _at_source(plan)
    yield "Notes", plan.notes
    yield "Errors", [describe_fault(fault) for fault in plan.faults]


def _space_needed(plan: ImportPlanView) -> list[str]:
    free = "" if plan.free_bytes is None else f", which has {out.size(plan.free_bytes)} free"
    copy = f"up to {out.size(plan.copy_bytes)} in the backup target{free}"
    node = f"node {plan.node_name}, as of now" if plan.node_name else "a node"
    return [*([copy] if plan.copy_bytes else []), f"{plan.size_gib} GiB on {node}"]


def _times(plan: ImportPlanView) -> list[str]:
    down = f"about {estimate(plan.down_s)}, with --at-once {estimate(plan.down_at_once_s)}"
    if plan.action != COPY:
        return [f"the guest is down for {down}"]
    copy = f"the copy takes about {estimate(plan.copy_s)}, with no downtime"
    is_skipped = bool(plan.path) and plan.power != "off"
    return [*[copy] * (not is_skipped), f"at import start, the guest is down for {down}"]


def _at_source(plan: ImportPlanView) -> Sequence[str]:
    if plan.faults and not plan.parts and plan.action != BACK:
        return ()
    if plan.action != COPY:
        return plan.at_source or ("nothing is changed",)
    return ("the copy is read-only", *(f"at import start: {each}" for each in plan.at_source))
