"""Implements `novacron node fence`, which switches unreachable nodes off by their power devices."""

from __future__ import annotations

import click

from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.errors import OperationFailed
from controlplane.cli.core.invocation import (
    Invocation,
    confirm,
    output_option,
    pass_invocation,
    wait_options,
    yes_option,
)
from controlplane.cli.core.output import Format
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.vm.standby_copies import warn_of_losses
from sdk.errors import Problem
from sdk.views.operation import OperationView


@click.command()
@click.argument("nodes", metavar="NODE...", nargs=-1, required=True)
@yes_option
@output_option
@wait_options
@pass_invocation
def fence(
    invocation: Invocation,
    nodes: tuple[str, ...],
    yes: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Fence unreachable nodes so their VMs restart elsewhere. The nodes are powered off and on
    again, which kills any guests still running there.

    The cluster fences a failed node automatically, unless many nodes are unreachable at once or the
    machine still appears to be alive. This command overrides both safeguards. It works only for
    unreachable nodes with power devices, and never for a machine that the control plane needs. It
    first lists the VMs that would start from standby copies, and how much data each would lose.
    """
    for node in nodes:
        warn_of_losses(invocation, node, "fence")
    names = ", ".join(nodes)
    confirm(invocation, f"Power off {names}, including any VMs still running there?", yes=yes)
    output = invocation.output(form)

    def submit(node: str) -> Response:
        return invocation.client.post(path_of("nodes", node, "actions", "fence"))

    def check(node: str, operation: OperationView) -> None:
        if operation.details is not None and (over := operation.details.get("over")):
            why = Problem(title="not fenced", detail=over)
            raise OperationFailed(why, f"{operation.kind} of {node}")

    def done(node: str, _: OperationView) -> None:
        output.line(node if output.form is Format.NAME else f"{node} was powered off")

    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    run_operations(invocation, output, nodes, submit, done, waiting, check=check)
