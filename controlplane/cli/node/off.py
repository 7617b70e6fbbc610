"""Implements `novacron node confirm-off`, and its older name `declare-gone`."""

from __future__ import annotations

import click

from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import (
    Invocation,
    confirm,
    output_option,
    pass_invocation,
    yes_option,
)
from controlplane.cli.core.output import Format
from controlplane.cli.vm.standby_copies import warn_of_losses
from sdk.views.node import NodeView


def _command(name: str, summary: str, detail: str) -> click.Command:
    @click.command(name, help=f"{summary}\n\n{detail}")
    @click.argument("node", metavar="NODE")
    @yes_option
    @output_option
    @pass_invocation
    def command(invocation: Invocation, node: str, yes: bool, form: str | None) -> None:
        _confirm_off(invocation, node, form, yes=yes)

    return command


def _confirm_off(invocation: Invocation, node: str, form: str | None, *, yes: bool) -> None:
    click.echo(
        f"The VMs of {node} will start on other nodes immediately. If {node} is still running "
        "them, each VM runs twice, and both instances write to the same disks.",
        err=True,
    )
    warn_of_losses(invocation, node, "confirm-off")
    confirm(invocation, f"Have you verified that {node} is powered off?", yes=yes)
    output = invocation.output(form)
    answer = invocation.client.post(path_of("nodes", node, "actions", "confirm-off"))
    if output.form is Format.JSON:
        output.json(answer.body)
    else:
        name = answer.decode(NodeView).name or node
        output.line(name if output.form is Format.NAME else f"{name} confirmed off")


COMMANDS = (
    _command(
        "confirm-off",
        "Confirm that an unreachable node is powered off. Its VMs then start elsewhere. "
        "Check the machine or its management controller first: a node that has only lost its "
        "network still runs its VMs, and each would run twice, on the same disks.",
        "Use this for nodes without a power device (manual fencing). "
        "VMs with local disks wait for the node to return, unless they have a standby copy: "
        "the command first lists how much data each of those would lose.",
    ),
    _command(
        "declare-gone",
        "Older name of confirm-off. Confirms that an unreachable node is powered off.",
        "After a restore this also makes the cluster stop waiting for the node's report.",
    ),
)
