"""Has a person confirm that the data of encrypted disks leaves in clear."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import click

from controlplane.cli.core.client import Response
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import Invocation, confirm
from controlplane.cli.core.output import printable

ALLOWED = {"allow_clear": True}

allow_clear_option = click.option(
    "--allow-clear",
    is_flag=True,
    help="Confirm that the data of encrypted disks is written in clear.",
)


def send_confirmed(
    invocation: Invocation,
    send: Callable[[Mapping[str, object]], Response],
    body: dict[str, object],
    *,
    may_ask: bool = True,
) -> Response:
    """Send ``body``. If the API needs the confirmation, ask at a terminal, and add it there."""
    try:
        return send(body)
    except ApiProblem as refused:
        faults = refused.problem.errors
        if [fault.code for fault in faults] != ["leaves_in_clear"]:
            raise
        refused.places = {faults[0].pointer: "--allow-clear"}
        if not (may_ask and invocation.terminal.stdin_is_tty):
            raise
    reason = printable(faults[0].message.partition(":")[0])
    confirm(invocation, f"{reason[:1].upper()}{reason[1:]}. Continue?", yes=False)
    body |= ALLOWED
    return send(body)
