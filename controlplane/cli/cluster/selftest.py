"""Implements `novacron cluster selftest`, which tests nodes and pools with VMs of its own."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence

import click
import msgspec

from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.errors import (
    ApiProblem,
    CliError,
    Detached,
    Exit,
    Unreachable,
    WaitTimedOut,
)
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.core.output import Format, Output, Table, printable
from controlplane.cli.core.wait import PATIENCE_S, Waiting
from sdk.views.operation import OperationView
from sdk.views.selftest import CaseView, CheckView, SelftestPlanView, SelftestView

LAST = "last"
POLL_S = 1.0
_ENDED = frozenset({"succeeded", "failed", "cancelled"})


@click.command()
@click.option("--node", "nodes", multiple=True, metavar="NODE", help="Test only this node.")
@click.option("--pool", "pools", multiple=True, metavar="POOL", help="Test only this pool.")
@click.option("--target", metavar="TARGET", help="The backup target; by default the first one.")
@click.option(
    "--show", metavar="ID", help=f"Show an earlier or running self-test: its ID, or '{LAST}'."
)
@dry_run_option
@output_option
@wait_options
@pass_invocation
def selftest(
    invocation: Invocation,
    nodes: tuple[str, ...],
    pools: tuple[str, ...],
    target: str | None,
    show: str | None,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Test every node and storage pool with a small VM. Covers start, snapshot, migration, backup
    and more.

    After each operation, the guest's memory and disk checksums are verified. No other VM is
    touched. Ctrl-C cancels the test; the test VMs are always deleted. `-o json` prints a report to
    attach to a bug report.
    """
    if show is not None and (nodes or pools or target is not None or dry_run):
        raise click.UsageError("--show starts no test: omit --node, --pool, --target and --dry-run")
    if show == "":
        raise click.BadParameter(f"specify the ID of a self-test, or {LAST}", param_hint="--show")
    output, client = invocation.output(form), invocation.client
    body = {"nodes": nodes, "pools": pools, "target": target}
    if dry_run:
        _print_plan(output, client.post(path_of("selftests"), body, DRY_RUN))
        return
    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    if show is not None:
        run_id = _last_id(invocation) if show == LAST else show
    else:
        accepted = client.post(path_of("selftests"), body)
        run_id = accepted.decode(OperationView).id
    if no_wait and show is None and output.form is not Format.JSON:
        output.line(run_id)
    else:
        _report(output, _follow(invocation, run_id, waiting, is_own=show is None))


def _last_id(invocation: Invocation) -> str:
    for item in invocation.client.collect(path_of("selftests"), at_most=1).items:
        return msgspec.json.decode(item, type=SelftestView).id
    raise CliError("the cluster has no self-test report", "novacron cluster selftest")


def _follow(invocation: Invocation, run_id: str, waiting: Waiting, *, is_own: bool) -> Response:
    """Return the report once the test has ended. Ctrl-C cancels a test of this command."""
    try:
        return _poll(invocation, run_id, waiting)
    except KeyboardInterrupt:
        if not is_own:
            raise Detached("stopped waiting; nothing was changed", _show(run_id)) from None
    try:
        invocation.terminal.tell("\ncancelling the self-test, and deleting its VMs")
        try:
            invocation.client.post(path_of("operations", run_id, "actions", "cancel"))
        except ApiProblem as error:
            if error.exit_with() is not Exit.CONFLICT:  # A conflict: it has just ended.
                raise
        return _poll(invocation, run_id, waiting)
    except KeyboardInterrupt:
        raise Detached("stopped waiting; the cluster deletes the test VMs", _show(run_id)) from None


def _poll(invocation: Invocation, run_id: str, waiting: Waiting) -> Response:
    """Poll until the test has ended, or until only a delayed cleanup is left."""
    terminal, shown = invocation.terminal, ""
    answered_at_s = terminal.monotonic_s()
    try:
        while True:
            try:
                answer = invocation.client.get(path_of("selftests", run_id))
            except (Unreachable, ApiProblem) as error:
                is_overdue = terminal.monotonic_s() > answered_at_s + PATIENCE_S
                if error.exit_with() is not Exit.UNREACHABLE:
                    raise
                if is_overdue:
                    message = f"no replica responds, and the self-test continues: {error}"
                    raise Unreachable(message, _show(run_id)) from None
            else:
                report, answered_at_s = answer.decode(SelftestView), terminal.monotonic_s()
                if report.state in _ENDED or report.notes or not waiting.wait:
                    return answer
                if (progress := printable(_progress(report.cases))) != shown:
                    (terminal.status if terminal.stderr_is_tty else terminal.tell)(progress)
                    shown = progress
            if waiting.until_s is not None and terminal.monotonic_s() >= waiting.until_s:
                raise WaitTimedOut(
                    "timed out waiting for the self-test; it continues", _show(run_id)
                )
            terminal.sleep(POLL_S)
    finally:
        if terminal.stderr_is_tty:
            terminal.status("")


def _progress(cases: Sequence[CaseView]) -> str:
    for number, case in enumerate(cases, start=1):
        for check in case.checks:
            if check.state == "pending":
                return f"testing {_place(case)} ({number} of {len(cases)}): {_title(check)}"
    return "cleaning up"


def _report(output: Output, answer: Response) -> None:
    """Print a report. Raises CliError if a check has failed, or the test has not succeeded."""
    report = answer.decode(SelftestView)
    counts = Counter(check.state for case in report.cases for check in case.checks)
    states = ("passed", "failed", "skipped", *(["pending"] if counts["pending"] else []))
    summary = ", ".join(f"{counts[state]} {state}" for state in states)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.line(report.id)
    else:
        _print_cases(output, report.cases)
        output.line(f"\n{summary} ({report.id})")
        for note in report.notes:
            output.line(printable(f"Note: {note}"))
    error = report.error
    if error is not None and error.code == "cancelled":
        raise Detached(f"the self-test was {error.detail}")
    if counts["failed"]:
        raise CliError(f"the self-test failed: {summary}")
    if error is not None:
        raise CliError(f"the self-test failed: {error.detail}")


def _print_plan(output: Output, answer: Response) -> None:
    cases = answer.decode(SelftestPlanView).cases
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([_place(case) for case in cases])
    else:
        _print_cases(output, cases, is_plan=True)


def _print_cases(output: Output, cases: Sequence[CaseView], *, is_plan: bool = False) -> None:
    """Print a row for each case, then each failure, then the reasons for skipped checks."""
    columns = tuple(check.kind.upper() for check in cases[0].checks)
    rows = tuple(
        (case.node, case.pool, *(_cell(check, is_plan=is_plan) for check in case.checks))
        for case in cases
    )
    output.table(Table(("NODE", "POOL", *columns), rows, states=columns))
    lines: list[str] = []
    # By reason: the kinds of the checks, and their cases.
    skipped: dict[str, tuple[dict[str, None], dict[str, None]]] = defaultdict(lambda: ({}, {}))
    for case in cases:
        for check in case.checks:
            if check.state == "failed":
                lines += ["", f"FAILED: {_title(check)} on {_place(case)}"]
                lines += [f"  cause:  {check.detail} ({check.code})", f"  remedy: {check.remedy}"]
            elif check.state == "passed" and check.detail:
                lines += ["", f"Note on {_title(check)} on {_place(case)}: {check.detail}"]
            elif check.state == "skipped":
                kinds, places = skipped[check.detail]
                kinds[check.kind] = places[_place(case)] = None
    for reason, (kinds, places) in skipped.items():
        where = "" if len(places) == len(cases) else f" on {', '.join(places)}"
        lines += ["", f"Skipped{where}: {', '.join(kinds)}", f"  reason: {reason}"]
    for line in lines:
        output.line(printable(line))


def _cell(check: CheckView, *, is_plan: bool) -> str:
    if check.state == "passed":
        return f"{check.duration_s or 0:.1f}s"
    if check.state == "pending" and is_plan:
        return check.destination or "yes"
    return "FAILED" if check.state == "failed" else check.state


def _title(check: CheckView) -> str:
    preposition = "from" if check.kind == "restore" else "to"
    return f"{check.kind} {preposition} {check.destination}" if check.destination else check.kind


def _place(case: CaseView) -> str:
    return f"{case.node}/{case.pool}"


def _show(run_id: str) -> str:
    return f"novacron cluster selftest --show {run_id}"
