"""Implements `novacron node fence`, which switches unreachable nodes off by their power devices."""

from __future__ import annotations

import click

from controlplane.cli.answers.operation import OperationView
from controlplane.cli.answers.problem import Problem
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
    """Switch silent nodes off and on again, so that their VMs start elsewhere. Guests that still
    run there end.

    The cluster does that by itself for a lost node, except when many nodes are silent at once, or
    when the machine seems to be alive. This command overrides both. It works only for silent nodes
    with power devices, and never for a machine that the control plane needs. It first says
    which VMs would start from the copies of standbys, and how much each would lose.
    """
    for node in nodes:
        warn_of_losses(invocation, node, "fence")
    names = ", ".join(nodes)
    confirm(invocation, f"Switch {names} off, with all VMs that still run there?", yes=yes)
    output = invocation.output(form)

    def submit(node: str) -> Response:
        return invocation.client.post(path_of("nodes", node, "actions", "fence"))

    def check(node: str, operation: OperationView) -> None:
        if operation.details is not None and (over := operation.details.get("over")):
            why = Problem(title="not switched off", detail=over)
            raise OperationFailed(why, f"{operation.kind} of {node}")

    def done(node: str, _: OperationView) -> None:
        output.line(node if output.form is Format.NAME else f"{node} was switched off")

    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    run_operations(invocation, output, nodes, submit, done, waiting, check=check)
