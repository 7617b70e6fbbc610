"""Implements `novacron vm locate` and `vm reclaim`, by which a person says where a VM is."""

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
from sdk.views.vm import VmView


@click.command("locate")
@click.argument("vm", metavar="VM")
@click.argument("node", metavar="NODE")
@yes_option
@output_option
@pass_invocation
def locate(invocation: Invocation, vm: str, node: str, yes: bool, form: str | None) -> None:
    """Record that virsh or another tool has migrated a VM to NODE.

    If the guest runs there, it continues. Otherwise the VM is stopped, and its next start uses the
    disks on NODE: first make sure that the guest is not running outside the cluster.

    This also lets an undeleted VM start whose disks another tool had changed. Data that you have
    not copied back into its own disks is then missing. It also ends the hold of a VM whose changes
    a restored cluster backup lacks.
    """
    question = f"Is {vm} on {node}, with its newest data, and not running anywhere else?"
    confirm(invocation, question, yes=yes)
    output = invocation.output(form)
    answer = invocation.client.post(path_of("vms", vm, "actions", "locate"), {"node": node})
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    seen = answer.decode(VmView)
    state = "is stopped" if seen.spec.power == "stopped" else "continues"
    output.line(seen.name if output.form is Format.NAME else f"{seen.name} {state} on {node}")


@click.command("reclaim")
@click.argument("vm", metavar="VM")
@click.option(
    "--confirm-off",
    is_flag=True,
    help="Confirm that the VM is off in the other cluster, and stays off. Otherwise it runs twice.",
)
@output_option
@pass_invocation
def reclaim(invocation: Invocation, vm: str, confirm_off: bool, form: str | None) -> None:
    """Take back a VM that has migrated to another cluster.

    It becomes an ordinary stopped VM, without the data that its guest has written there. If it is
    still leaving, this cancels the migration, and needs no --confirm-off.

    In the destination, this lifts the hold of a VM that has its last copy, and whose source gives
    no decision. A guest that was running starts.
    """
    output, path = invocation.output(form), path_of("vms", vm, "actions", "reclaim")
    answer = invocation.client.post(path, {"confirm_off": confirm_off})
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    name = answer.decode(VmView).name
    output.line(name if output.form is Format.NAME else f"{name} belongs to this cluster")
