"""Implements `novacron recommendation`: VMs and volumes that hold more, or less, than they need."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import (
    Duration,
    Invocation,
    confirm,
    for_each,
    output_option,
    pass_invocation,
    wait_options,
    yes_option,
)
from controlplane.cli.core.listing import query_of, show_command, show_list
from controlplane.cli.core.output import Format, Table
from controlplane.cli.core.wait import Waiting, run_operations
from sdk.views.operation import OperationView
from sdk.views.recommendation import (
    AppliedView,
    DismissedView,
    FreedRoom,
    MonthlySaving,
    RecommendationList,
    RecommendationView,
    UsageFigures,
)

KINDS = ("too-large", "too-small", "idle", "off", "unattached", "old-snapshots")
DEFAULT_DEADLINE_S = 600.0


@click.group()
def recommendation() -> None:
    """Find oversized, undersized and idle VMs and volumes. Nothing is applied automatically."""


@recommendation.command("ls")
@click.argument("name", metavar="[VM_OR_VOLUME]", required=False)
@click.option("--kind", type=click.Choice(KINDS), help="List only those of this kind.")
@click.option("--dismissed", is_flag=True, help="List the dismissed ones instead.")
@output_option
@pass_invocation
def list_recommendations(
    invocation: Invocation, name: str | None, kind: str | None, dismissed: bool, form: str | None
) -> None:
    """List recommendations and their monthly savings."""
    output = invocation.output(form)
    query = query_of(
        object=name, kind=kind and kind.replace("-", "_"), dismissed="true" if dismissed else None
    )
    path = path_of("recommendations")
    whole = invocation.client.get_as(RecommendationList, path, (*query, ("limit", "1")))
    if whole.count or output.form is not Format.TABLE:
        show_list(invocation, output, "recommendations", query, RecommendationView, _table)
    if output.form is Format.TABLE:
        output.line(_summary(whole, name, dismissed=dismissed))
    for note in whole.notes:
        invocation.terminal.tell(note)


@recommendation.command("apply")
@click.argument("reference", metavar="RECOMMENDATION")
@click.option(
    "--deadline",
    type=Duration(),
    default=DEFAULT_DEADLINE_S,
    show_default="10m",
    help="Power an idle VM off if its guest has not shut down after this time.",
)
@yes_option
@output_option
@wait_options
@pass_invocation
def apply_recommendation(
    invocation: Invocation,
    reference: str,
    deadline: float,
    yes: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Apply a recommendation. Resizes a VM at its next start, or shuts down an idle VM.

    This never deletes anything: for other recommendations, it prints the command to run.
    """
    client, output = invocation.client, invocation.output(form)
    seen = client.get_as(RecommendationView, path_of("recommendations", reference))
    if seen.action == "shut_down" and seen.dismissed is None:
        forced = f"force it off if it is still running after {deadline:g} s"
        confirm(invocation, f"Shut down {seen.object_name}, and {forced}?", yes=yes)
    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    path = path_of("recommendations", reference, "actions", "apply")
    answer = client.post(path, {"deadline_s": deadline})
    applied = answer.decode(AppliedView)
    name, is_name = applied.object_name, output.form is Format.NAME

    def done(_name: str, _operation: OperationView) -> None:
        output.line(
            name if is_name else f"{name} shut down; start it with: novacron vm start {name}"
        )

    if applied.operation is not None:
        operation = path_of("operations", applied.operation.id)
        run_operations(invocation, output, (name,), lambda _: client.get(operation), done, waiting)
    elif output.form is Format.JSON:
        output.json(answer.body)
    else:
        output.line(name if is_name else f"{name}: {applied.detail}")


@recommendation.command("dismiss")
@click.argument("references", metavar="RECOMMENDATION...", nargs=-1, required=True)
@click.option("--reason", default="", help="One-line reason, shown to other users.")
@click.option("--undo", is_flag=True, help="Show them again.")
@pass_invocation
def dismiss_recommendations(
    invocation: Invocation, references: tuple[str, ...], reason: str, undo: bool
) -> None:
    """Hide recommendations for all users. They stay hidden as long as the VM or volume exists."""
    if undo and reason:
        raise click.UsageError("--undo and --reason are mutually exclusive")

    def dismiss(reference: str) -> None:
        path = path_of("recommendations", reference, "actions", "dismiss")
        seen = invocation.client.post(path, {"reason": reason, "undo": undo}).decode(DismissedView)
        state = "is no longer dismissed" if seen.dismissed is None else "dismissed"
        invocation.terminal.print(f"{seen.id} ({seen.object_name}) {state}")

    for_each(references, dismiss)


def _table(items: Sequence[RecommendationView]) -> Table:
    rows = tuple(
        (item.id, item.object_name, item.advice, _freed(item.frees), _saved(item.saves))
        for item in items
    )
    return Table(("ID", "NAME", "ADVICE", "FREES", "MONTHLY SAVINGS"), rows)


def _summary(whole: RecommendationList, name: str | None, *, dismissed: bool) -> str:
    as_of = f"as of {out.stamp(whole.as_of)}"
    if not whole.count:
        about = f" for a VM or volume called {name}" if name else ""
        return f"No {'dismissed ' if dismissed else ''}recommendations{about}, {as_of}."
    if whole.frees == FreedRoom():
        return f"\nData {as_of}."
    saves = "" if whole.saves is None else f" and save {_saved(whole.saves)} per month"
    return f"\nTogether they free {_freed(whole.frees)}{saves}, {as_of}."


def _freed(capacity: FreedRoom) -> str:
    memory = f"{'-' * (capacity.memory_mib < 0)}{out.mebibytes(abs(capacity.memory_mib))}"
    parts = (
        (capacity.vcpus, f"{capacity.vcpus} vCPU{'' if abs(capacity.vcpus) == 1 else 's'}"),
        (capacity.memory_mib, f"{memory} of memory"),
        (capacity.disk_gib, f"{capacity.disk_gib} GiB of disk space"),
        (
            capacity.snapshot_gib,
            f"{'up to ' * capacity.at_most}{capacity.snapshot_gib} GiB of snapshots",
        ),
    )
    return ", ".join(words for amount, words in parts if amount) or out.NOTHING


def _saved(saving: MonthlySaving | None) -> str:
    return out.NOTHING if saving is None else f"{saving.amount} {saving.currency}"


def _fields(seen: RecommendationView, _: datetime) -> list[tuple[str, str]]:
    fields = [
        ("Id", seen.id),
        ("Volume" if seen.kind == "unattached" else "VM", seen.object_name),
        ("Reason", seen.reason),
        *([] if seen.figures is None else _figure_fields(seen.figures)),
        ("Advice", seen.advice),
        ("Frees", _freed(seen.frees)),
        ("Monthly savings", _saved(seen.saves)),
        *(("Command", command) for command in seen.commands),
        ("As of", out.stamp(seen.as_of)),
    ]
    if (dismissed := seen.dismissed) is not None:
        reason = f": {dismissed.reason}" if dismissed.reason else ""
        fields.append(("Dismissed", f"{out.stamp(dismissed.at)} by {dismissed.by}{reason}"))
    return fields


def _figure_fields(figures: UsageFigures) -> list[tuple[str, str]]:
    memory = figures.memory_used_mib
    traffic, disks = figures.network_bytes_per_day, figures.disk_bytes_per_day
    return [
        ("Based on", f"{figures.days:g} days"),
        ("CPU", f"{figures.busiest_cpu_percent:g} % of one vCPU in the busiest 15 minutes"),
        ("Memory", "not reported" if memory is None else f"at most {out.mebibytes(memory)}"),
        ("Busiest day", f"{out.size(traffic)} of network traffic, {out.size(disks)} of disk I/O"),
    ]


recommendation.add_command(show_command("recommendation", RecommendationView, _fields))
