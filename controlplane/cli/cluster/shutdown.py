"""Implements `novacron cluster shutdown` and `novacron cluster start`."""

from __future__ import annotations

from contextlib import suppress

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE, Response
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.errors import ApiProblem, CliError, Exit, Unreachable, WaitTimedOut
from controlplane.cli.core.invocation import (
    Invocation,
    Whole,
    confirm,
    output_option,
    pass_invocation,
)
from controlplane.cli.core.output import Format, Output
from sdk.views.cluster import ClusterShutdownPlan, ClusterStartPlan, ClusterView, ShutdownView

POLL_S = 1.0
# Beyond the leader's own limit: the time to power guests off, and an election.
EXTRA_S = 60.0
_STATUS = "novacron cluster status"

no_wait_option = click.option("--no-wait", is_flag=True, help="Return without waiting.")


class NotAllDown(CliError):
    exit_code = Exit.PARTIAL


class Reversed(CliError):
    exit_code = Exit.CONFLICT


@click.command()
@click.option(
    "--deadline",
    type=Whole(1, "seconds"),
    default="5m",
    show_default=True,
    help="Power off the guests and jobs that still run after this time.",
)
@click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")
@no_wait_option
@dry_run_option
@output_option
@pass_invocation
def shutdown(
    invocation: Invocation, deadline: int, yes: bool, no_wait: bool, dry_run: bool, form: str | None
) -> None:
    """Shut all guests down in order, for a UPS or work on the power.

    Disarms the watchdogs, suspends HA, and says when the machines can be switched off; it does not
    switch them off. Exits with 0 only if nothing is left running, and with 9 if it names something
    that is or may be. No VM starts until `novacron cluster start`.
    """
    output, path = invocation.output(form), f"{BASE}/cluster/actions/shutdown"
    body = {"deadline_s": deadline}
    if dry_run:
        _print_plan(output, invocation.client.post(path, body, DRY_RUN))
        return
    confirm(invocation, "Shut down all guests of the cluster?", yes=yes)
    answer = invocation.client.post(path, body)
    if not no_wait:
        answer = _wait(invocation, answer, "stopping", deadline)
    seen = answer.decode(ClusterView).shutdown
    if seen is None or seen.state == "starting":
        raise Reversed("the cluster was started meanwhile: do not switch it off", _STATUS)
    if seen.state != "down" and not no_wait:
        lines = ["the shutdown has ended, but switching the machines off may do harm:"]
        raise NotAllDown("\n  ".join((*lines, *seen.concerns)), _STATUS)
    _print(output, answer, describe(seen))


@click.command()
@click.option(
    "--wait-for-nodes",
    type=Whole(1, "seconds"),
    help="Start no VM until all nodes are connected, but wait at most this long.",
)
@no_wait_option
@dry_run_option
@output_option
@pass_invocation
def start(
    invocation: Invocation,
    wait_for_nodes: int | None,
    no_wait: bool,
    dry_run: bool,
    form: str | None,
) -> None:
    """Start the VMs that ran before a cluster shutdown, and resume HA.

    VMs start in their start order. Those of a missing node start on another one if their disks are
    shared, and otherwise when it returns. Does nothing if the cluster is not shut down.
    """
    output, path = invocation.output(form), f"{BASE}/cluster/actions/start"
    body = {"wait_for_nodes_s": wait_for_nodes or 0}
    answer = invocation.client.post(path, body, DRY_RUN if dry_run else ())
    if dry_run:
        plan = answer.decode(ClusterStartPlan)
        missing = ", ".join(plan.missing_nodes) or "none"
        text = f"VMs that would start: {plan.vms}\nUnreachable nodes: {missing}"
        _print(output, answer, text if plan.is_shut_down else "the cluster is not shut down")
        return
    if (seen := answer.decode(ClusterView).shutdown) is not None and not no_wait:
        answer = _wait(invocation, answer, "starting", max(seen.left_s, seen.deadline_s))
    cluster = answer.decode(ClusterView)
    if cluster.shutdown is not None and cluster.shutdown.state != "starting":
        raise Reversed("the cluster was shut down again meanwhile", _STATUS)
    text = "the cluster is started: VMs may start, and HA is active"
    if missing_count := cluster.nodes.get("silent"):
        text += f"\nUnreachable nodes: {missing_count} (novacron node ls)"
    _print(output, answer, text if cluster.shutdown is None else describe(cluster.shutdown))


def describe(seen: ShutdownView) -> str:
    """Return the state of a shutdown, with each concern on a line of its own."""
    if seen.state == "down":
        return "all guests are down and no watchdog is armed: the machines can be switched off"
    if seen.state == "starting":
        waits = f"at most {seen.left_s} s for nodes" if seen.left_s else "for nodes to connect"
        return f"starting: waiting {'for guests that are shutting down' if seen.guests else waits}"
    if seen.state != "stopping":
        return "\n".join(("incomplete:", *seen.concerns))
    text = f"guests still running: {seen.guests}, power-off in {seen.left_s} s"
    return "\n".join((f"shutting down; {text}" if seen.guests else "shutting down", *seen.concerns))


def _wait(invocation: Invocation, answer: Response, state: str, limit_s: float) -> Response:
    """Return the cluster once it has left a state, also across elections. Raises WaitTimedOut."""
    terminal = invocation.terminal
    end_s = terminal.monotonic_s() + limit_s + EXTRA_S
    try:
        while (seen := answer.decode(ClusterView).shutdown) is not None and seen.state == state:
            if terminal.monotonic_s() > end_s:
                raise WaitTimedOut(
                    f"the leader has not confirmed the end: {describe(seen)}", _STATUS
                )
            terminal.status(out.printable(describe(seen).partition("\n")[0]))
            terminal.sleep(POLL_S)
            with suppress(Unreachable, ApiProblem):
                answer = invocation.client.get(f"{BASE}/cluster")
    finally:
        terminal.status("")
    return answer


def _print(output: Output, answer: Response, text: str) -> None:
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    for line in text.splitlines():
        output.line(line)


def _print_plan(output: Output, answer: Response) -> None:
    plan = answer.decode(ClusterShutdownPlan)
    lines = [
        f"Guests that would be shut down: {plan.guests}",
        plan.jobs and f"Jobs that would be powered off at the deadline: {plan.jobs}",
        plan.cloud_vms and f"Cloud VMs that would stay as they are: {plan.cloud_vms}",
        plan.run and f"Maintenance run that would be cancelled: {plan.run}",
        *(f"Warning: {concern}" for concern in plan.concerns),
    ]
    _print(output, answer, "\n".join(line for line in lines if isinstance(line, str) and line))
