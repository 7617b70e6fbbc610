"""Selects VMs by ``--label``, shows the plan for each, and asks before it changes them.

The change goes to the ids that the plan showed: a VM that gets the label meanwhile is left alone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from difflib import get_close_matches
from http import HTTPStatus
from typing import Any

import click
import msgspec
from msgspec import Struct

from controlplane.cli.core.client import BASE, decode
from controlplane.cli.core.errors import ApiProblem, CliError, Several, Unschedulable
from controlplane.cli.core.invocation import Invocation, KeyValue, combined, confirm, once_each
from controlplane.cli.core.listing import label_query
from controlplane.cli.core.output import NOTHING, Format, Table, render_table
from controlplane.cli.vm.bulk.batch import VMS_MAX, Submit, submit_planned
from sdk.errors import Problem
from sdk.views.batch import BatchItem
from shared.errors import NotFound

Labels = tuple[tuple[str, str], ...]

_VERBS = {"backup": "Back up", "shutdown": "Shut down", "stop": "Power off"}

selection_options = combined(
    click.option(
        "-l",
        "--label",
        "labels",
        type=KeyValue(),
        multiple=True,
        callback=once_each,
        help="Instead of names: all VMs with this label. Shows the plan, and asks.",
    ),
    click.option("--yes", is_flag=True, help="Do not ask to confirm a plan, as with --label."),
)
vms_argument = click.argument("vms", metavar="[VM]...", nargs=-1)


class Selection(Struct, frozen=True):
    """The VMs of a command, by names or by labels. Raises UsageError for neither or both."""

    names: tuple[str, ...]
    labels: Labels
    yes: bool
    dry_run: bool

    def __post_init__(self) -> None:
        if self.names and self.labels:
            raise click.UsageError("specify either VMs or --label, not both")
        if not self.names and not self.labels:
            raise click.UsageError("specify at least one VM, or --label")

    @property
    def needs_plan(self) -> bool:
        return bool(self.labels) or self.dry_run


class ConfirmedPlan(Struct, frozen=True):
    """The ids of all VMs of a plan by name, and the errors of those that it skips."""

    order: dict[str, Any]
    ids: dict[str, str]
    refused: dict[str, CliError]

    def submit(self, invocation: Invocation) -> Submit:
        """Send the order as batches, and return a function with the answer for each name."""
        allowed = {name: vm_id for name, vm_id in self.ids.items() if name not in self.refused}
        return submit_planned(invocation, allowed, self.order, self.refused)


class _Labelled(Struct, frozen=True):
    id: str
    name: str = ""
    labels: dict[str, str] = {}


class _Plans(Struct, frozen=True):
    items: tuple[msgspec.Raw, ...] = ()


def confirm_plan(
    invocation: Invocation, selection: Selection, order: dict[str, Any], form: str | None
) -> ConfirmedPlan | None:
    """Show the plan of ``order`` for each VM, and ask; None after a dry run.

    Raises the refusals if the plan allows none, and after a dry run if there is any.
    """
    output = invocation.output(form)
    ids = {name: name for name in selection.names} or _matching(invocation, selection.labels)
    bodies = _plan(invocation, order, [*ids.values()])
    items = {name: decode(body, BatchItem) for name, body in zip(ids, bodies, strict=True)}
    refused = {name: error for name, item in items.items() if (error := _refusal(item))}
    table = Table(
        ("VM", "ACTION", "NODE", "TARGET", "NOTE"),
        tuple(_row(name, item, refused.get(name)) for name, item in items.items()),
    )
    if not selection.dry_run:
        invocation.terminal.tell(render_table(table))
    elif output.form is Format.JSON:
        output.json(msgspec.json.encode({"items": bodies}))
    elif output.form is Format.NAME:
        output.names([*ids])
    else:
        output.table(table)
    allowed = len(ids) - len(refused)
    if order["action"] == "snapshot" and allowed > 1:
        invocation.terminal.tell("note: the snapshots are not taken at one instant")
    if refused and (selection.dry_run or not allowed):
        raise Several([*refused.items()], len(ids)) if len(ids) > 1 else refused.popitem()[1]
    if selection.dry_run:
        return None
    verb = _VERBS.get(order["action"], order["action"].capitalize())
    count = f"{allowed} VM{'' if allowed == 1 else 's'}"
    skipped = f", and skip {len(refused)}" if refused else ""
    confirm(invocation, f"{verb} {count}{skipped}?", yes=selection.yes)
    invocation.client.written.clear()  # The plan is no result.
    return ConfirmedPlan(order, ids, refused)


def _matching(invocation: Invocation, labels: Labels) -> dict[str, str]:
    """Return the ids of the VMs with all labels, by name. Raises ApiProblem if there is none."""
    found = sorted(_listed(invocation, labels), key=lambda vm: (vm.name, vm.id))
    if not found:
        detail = _no_match(labels, _listed(invocation, ()))
        raise ApiProblem(Problem(status=HTTPStatus.NOT_FOUND, code=NotFound.code, detail=detail))
    uses = Counter(vm.name for vm in found)  # Tenants may have VMs of one name.
    return {vm.name if uses[vm.name] == 1 else f"{vm.name} ({vm.id})": vm.id for vm in found}


def _listed(invocation: Invocation, labels: Labels) -> list[_Labelled]:
    listing = invocation.client.collect(f"{BASE}/vms", (*label_query(labels), ("view", "row")))
    return [decode(item, _Labelled) for item in listing.items]


def _no_match(labels: Labels, vms: Sequence[_Labelled]) -> str:
    known = {f"{key}={value}" for vm in vms for key, value in vm.labels.items()}
    wanted = [f"{key}={value}" for key, value in labels]
    causes = [
        f"no VM has the label {label}"
        + "".join(f" (the nearest is {near})" for near in get_close_matches(label, known, 1, 0))
        for label in wanted
        if label not in known
    ]
    return "; ".join(causes) or f"no VM has all of the labels {', '.join(wanted)}"


def _plan(invocation: Invocation, order: dict[str, Any], vms: Sequence[str]) -> list[msgspec.Raw]:
    bodies: list[msgspec.Raw] = []
    for begin in range(0, len(vms), VMS_MAX):
        part = {**order, "vms": vms[begin : begin + VMS_MAX], "dry_run": True}
        try:
            bodies += invocation.client.post(f"{BASE}/batches", part).decode(_Plans).items
        except ApiProblem as error:
            if all(field.pointer != "/action" for field in error.problem.errors):
                raise
            raise CliError(
                f"this cluster's release cannot plan a batch of {order['action']}s",
                "name the VMs, without --label and --dry-run, or upgrade the cluster",
            ) from None
    return bodies


def _refusal(item: BatchItem) -> CliError | None:
    if item.problem is not None:
        return ApiProblem(item.problem)
    reasons = () if item.plan is None else item.plan.reasons
    causes = "; ".join(reason.message or reason.code for reason in reasons)
    return Unschedulable(causes) if reasons else None


def _row(name: str, item: BatchItem, refusal: CliError | None) -> tuple[str, ...]:
    plan = item.plan
    if plan is None:
        fields = () if item.problem is None else item.problem.errors
        cause = "; ".join(field.message for field in fields) or str(refusal)
        return (name, "BLOCKED", NOTHING, NOTHING, cause)
    places = (plan.node_name or NOTHING, plan.target_name or NOTHING)
    note = str(refusal) if refusal else "; ".join(plan.notes) or NOTHING
    return (name, "BLOCKED" if refusal else plan.action, *places, note)
