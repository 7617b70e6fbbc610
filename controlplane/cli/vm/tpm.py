"""Implements `novacron vm reset-tpm`, and describes a VM's TPM states."""

from __future__ import annotations

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import (
    Invocation,
    confirm,
    output_option,
    pass_invocation,
    yes_option,
)
from controlplane.cli.core.output import Format
from sdk.views.vm import TpmView, VmView
from shared.errors import NotFound

_STATES = {"new": "empty until the next start", "missing": "not received from its node"}


@click.command("reset-tpm")
@click.argument("vm", metavar="VM")
@click.option("--to", metavar="ID", help="Use this earlier state, as listed by vm show.")
@yes_option
@output_option
@pass_invocation
def reset_tpm(invocation: Invocation, vm: str, to: str | None, yes: bool, form: str | None) -> None:
    """Give a stopped VM an empty TPM, or an earlier state of it.

    The guest loses the keys in its TPM: BitLocker asks for its recovery key. The replaced state is
    kept for 30 days.
    """
    warning = f"{vm} loses the keys in its TPM, and BitLocker may ask for its recovery key."
    confirm(invocation, f"{warning} Reset the TPM?", yes=yes)
    output = invocation.output(form)
    answer = invocation.client.post(path_of("vms", vm, "actions", "reset-tpm"), {"to": to})
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    name, state = answer.decode(VmView).name, f"the TPM state {to}" if to else "an empty TPM"
    output.line(name if output.form is Format.NAME else f"{name} gets {state} at its next start")


def tpm_fields(invocation: Invocation, vm: VmView) -> list[tuple[str, str]]:
    """Return the lines of `vm show`; none from a replica before 0.7."""
    try:
        tpm = invocation.client.get_as(TpmView, path_of("vms", vm.id, "tpm"))
    except ApiProblem as error:
        if error.problem.code != NotFound.code:
            raise
        return []
    state = f"saved {out.stamp(tpm.saved_at)}" if tpm.saved_at else _STATES.get(tpm.state, "")
    earlier = "\n".join(
        f"{entry.id}: {out.stamp(entry.replaced_at)}, {entry.reason}" for entry in tpm.retained
    )
    return [field for field in (("TPM state", state), ("Earlier TPMs", earlier)) if field[1]]
