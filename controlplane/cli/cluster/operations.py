"""Implements `novacron op`, which lists, awaits and cancels operations."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import partial

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.errors import place_of
from controlplane.cli.core.invocation import (
    Duration,
    Invocation,
    all_tenants_option,
    output_option,
    pass_invocation,
    wait_options,
    watch_options,
)
from controlplane.cli.core.listing import query_of, show_command, watch_list
from controlplane.cli.core.output import Format, Output, Table
from controlplane.cli.core.rebalance_moves import line_of, run_of, summary_of
from controlplane.cli.core.step_words import describe_step
from controlplane.cli.core.wait import Waiting, has_ended, run_operations
from sdk.errors import Problem
from sdk.views.operation import OperationStep, OperationView
from shared.journals.rebalancing import REBALANCE

# The history keeps operations for a month; users usually need the newest.
DEFAULT_LIMIT = 50

limit_option = click.option(
    "--limit",
    type=click.IntRange(min=1),
    default=DEFAULT_LIMIT,
    show_default=True,
    help="Maximum number to list, newest first.",
)
state_option = click.option("--state", help="List only those in this state, such as running.")


@click.group()
def op() -> None:
    """List, wait for and cancel operations (tasks)."""


@op.command("ls")
@click.option(
    "--state",
    "states",
    metavar="STATE",
    multiple=True,
    help="List only those in this state, such as running.",
)
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    help="List only this kind, such as vm.start, or vm.* for all VM operations.",
)
@click.option("--target", metavar="VM", help="List only operations on this VM.")
@click.option(
    "--parent", metavar="OPERATION", help="List only the migrations of this drain or rebalance."
)
@limit_option
@all_tenants_option
@output_option
@watch_options
@pass_invocation
def list_operations(
    invocation: Invocation,
    states: tuple[str, ...],
    kinds: tuple[str, ...],
    target: str | None,
    parent: str | None,
    limit: int,
    form: str | None,
    watch: bool,
    interval: float,
) -> None:
    """List operations, newest first."""
    watch_list(
        invocation,
        form,
        "operations",
        (
            *query_of(target=target, parent=parent),
            *(("state", state) for state in states),
            *(("kind", kind) for kind in kinds),
        ),
        OperationView,
        _operation_table,
        watch=watch,
        interval_s=interval,
        at_most=limit,
    )


@op.command("wait")
@click.argument("operation_ids", metavar="OPERATION...", nargs=-1, required=True)
@click.option("--timeout", type=Duration(), help="Stop waiting after this time.")
@output_option
@pass_invocation
def wait_for_operations(
    invocation: Invocation,
    operation_ids: tuple[str, ...],
    timeout: float | None,
    form: str | None,
) -> None:
    """Wait for operations to finish. Fails if any of them fails."""
    output = invocation.output(form)
    run_operations(
        invocation,
        output,
        tuple(dict.fromkeys(operation_ids)),
        lambda operation_id: invocation.client.get(path_of("operations", operation_id)),
        partial(_print_state, output),
        Waiting.begin(invocation.terminal, no_wait=False, timeout=timeout),
        read_only=True,
    )


def cancel_operations(metavar: str) -> click.Command:
    """Return the command that cancels operations; ``metavar`` is the group's name for one."""

    @click.command("cancel")
    @click.argument("operation_ids", metavar=f"{metavar}...", nargs=-1, required=True)
    @output_option
    @wait_options
    @pass_invocation
    def cancel(
        invocation: Invocation,
        operation_ids: tuple[str, ...],
        form: str | None,
        no_wait: bool,
        timeout: float | None,
    ) -> None:
        """Cancel running migrations, drains or rebalances. Waits until they have stopped."""
        output = invocation.output(form)

        def submit(operation_id: str) -> Response:
            return invocation.client.post(path_of("operations", operation_id, "actions", "cancel"))

        waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
        run_operations(
            invocation,
            output,
            tuple(dict.fromkeys(operation_ids)),
            submit,
            partial(_print_state, output),
            waiting,
            wanted=frozenset({"cancelled", "succeeded"}),
        )

    return cancel


op.add_command(cancel_operations("OPERATION"))


def _print_state(output: Output, operation_id: str, operation: OperationView) -> None:
    named = output.form is Format.NAME
    output.line(operation_id if named else f"{operation_id} {operation.state}")


def _operation_table(operations: Sequence[OperationView], now: datetime) -> Table:
    rows = tuple(
        (
            operation.id,
            operation.kind,
            operation.target_name
            or ("the cluster" if operation.kind == REBALANCE else operation.target),
            operation.state,
            _phase(operation),
            out.age(operation.created_at, now),
        )
        for operation in operations
    )
    return Table(("ID", "KIND", "TARGET", "STATE", "PHASE", "AGE"), rows)


def _phase(operation: OperationView) -> str:
    if has_ended(operation) or not operation.phase:
        return operation.phase or out.NOTHING
    words = describe_step(operation.kind, operation.phase)
    is_encrypting = operation.kind == "vm.move_disk" and (operation.details or {}).get("key")
    return f"{words}, to encrypt it" if is_encrypting and operation.phase == "copy" else words


def describe_steps(steps: Sequence[OperationStep]) -> str:
    return "\n".join(f"{s.name}: {s.state} {out.stamp(s.at)}" for s in steps) or out.NOTHING


def describe_error(error: Problem | None) -> str:
    if error is None:
        return out.NOTHING
    faults = [f"{place_of(e.pointer)}: {e.message}" for e in error.errors]
    return "\n".join([f"{error.title} ({error.code})", error.detail, *faults])


def _remaining_vms(seen: OperationView) -> list[tuple[str, str]]:
    """Return the VMs that a running drain waits for; after its end the error lists them."""
    left = () if seen.details is None or has_ended(seen) else seen.details.get("left", ())
    return (
        [("Remaining", "\n".join(f"{vm['name']}: {vm['reason']}" for vm in left))] if left else []
    )


def _copy_fields(seen: OperationView) -> Iterator[tuple[str, str]]:
    if seen.progress is not None and seen.progress.bytes_total:
        done, total = out.size(seen.progress.bytes_done or 0), out.size(seen.progress.bytes_total)
        yield "Progress", f"{done} of {total}"
    if (copied := seen.copied) is not None:
        sizes = map(out.size, (copied.bytes_read, copied.bytes_sent, copied.bytes_skipped))
        yield "Copied", "{} read, {} sent, {} skipped".format(*sizes)


def _operation_fields(seen: OperationView, _: datetime) -> list[tuple[str, str]]:
    return [
        ("Id", seen.id),
        ("Kind", seen.kind),
        ("Target", f"{seen.target_name} ({seen.target})" if seen.target_name else seen.target),
        ("State", seen.state),
        ("Phase", _phase(seen)),
        ("Steps", describe_steps(seen.steps)),
        ("Error", describe_error(seen.error)),
        *_remaining_vms(seen),
        *_copy_fields(seen),
        *([("Notes", "\n".join(seen.notes))] if seen.notes else []),
        ("Part of", seen.parent or out.NOTHING),
        ("By", seen.by or out.NOTHING),
        ("Created", out.stamp(seen.created_at)),
        ("Changed", out.stamp(seen.updated_at)),
        ("Deadline", out.stamp(seen.deadline_at)),
        ("Trace", seen.trace or out.NOTHING),
    ]


def _rebalancing_fields(invocation: Invocation, seen: OperationView) -> list[tuple[str, str]]:
    if seen.kind != REBALANCE:
        return []
    run = run_of(invocation.client, seen)
    order = run.order
    asked = (
        (
            f"free capacity for {run.for_vm_name}" + (run.room_on and f" on {run.room_on_name}"),
            order.for_vm,
        ),
        ("relieve a busy node", order.relieves),
        ("only fix rule violations", order.rules_only),
        ("disks may be copied", order.copy_disks),
        ("spare capacity may be used", order.use_spare_capacity),
        ("automatic", order.automatic),
    )
    moves = [summary_of(run.moves), *map(line_of, run.moves)]
    nothing = "none" if run.planned_at else "not planned yet"
    return [
        ("Request", ", ".join(words for words, given in asked if given) or "balance the load"),
        ("Moves", "\n".join(moves) if run.moves else nothing),
        *([("Incomplete", "more moves would have helped")] if run.left_out else []),
    ]


op.add_command(
    show_command("operation", OperationView, _operation_fields, more=_rebalancing_fields)
)
