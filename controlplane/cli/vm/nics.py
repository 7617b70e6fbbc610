"""Implements `novacron vm nic`: lists a VM's NICs, and adds and removes them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click

from controlplane.cli.answers.vm import NicList, NicView, VmView
from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.output import Format, Output, Table
from controlplane.cli.vm.options import Document, NicOption


@click.group()
def nic() -> None:
    """List a VM's NICs; add and remove them while it is stopped."""


@nic.command("ls")
@click.argument("vm", metavar="VM")
@output_option
@pass_invocation
def list_nics(invocation: Invocation, vm: str, form: str | None) -> None:
    """List a VM's NICs in the guest's order."""
    output = invocation.output(form)
    answer = invocation.client.get(path_of("vms", vm, "nics"))
    found = answer.decode(NicList).items
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([each.mac for each in found])
    else:
        output.table(_table(found))


@nic.command("add")
@click.argument("vm", metavar="VM")
@click.argument("wanted", metavar="NETWORK", type=NicOption())
@click.option("--mac", help="MAC address of the NIC.  [default: generated]")
@output_option
@pass_invocation
def add_nic(
    invocation: Invocation, vm: str, wanted: Document, mac: str | None, form: str | None
) -> None:
    """Add a NIC to a stopped VM. NETWORK=ADDRESS assigns a static address.

    cloud-init configures NICs only at the first boot, so enable DHCP for the new NIC in the guest.
    """
    output, path = invocation.output(form), path_of("vms", vm, "nics")
    before = invocation.client.get_as(NicList, path).items
    answer = invocation.client.post(path, wanted if mac is None else {**wanted, "mac": mac})
    seen = answer.decode(VmView)
    new = seen.status.nics[-1]
    known = ", ".join(filter(None, (new.address, new.mac)))
    _show(output, answer, f"{seen.name} has a NIC in {new.network} ({known})")
    after = invocation.client.get_as(NicList, path).items
    for note in _notes(before, [each for each in after if each.mac == new.mac]):
        invocation.terminal.tell(note)


@nic.command("rm")
@click.argument("vm", metavar="VM")
@click.argument("reference", metavar="NETWORK")
@click.option("--yes", is_flag=True, expose_value=False, help="Do not ask for confirmation.")
@output_option
@pass_invocation
def remove_nic(invocation: Invocation, vm: str, reference: str, form: str | None) -> None:
    """Remove a NIC from a stopped VM. If it has several on NETWORK, specify the MAC instead.

    The NIC's address becomes available to other VMs.
    """
    output = invocation.output(form)
    answer = invocation.client.delete(path_of("vms", vm, "nics", reference))
    _show(output, answer, f"{answer.decode(VmView).name} no longer has the NIC {reference}")


def _show(output: Output, answer: Response, line: str) -> None:
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([answer.decode(VmView).name])
    else:
        output.line(line)


def _notes(before: Sequence[NicView], added: Sequence[NicView]) -> Iterator[str]:
    """Yield what a guest's administrator has to do about new NICs."""
    for new in added:
        via = f" and the gateway {new.gateway}" if new.gateway else ""
        setting = "turn on DHCP for it" if new.dhcp else f"give it the address {new.address}{via}"
        yield f"cloud-init sets up NICs only at the first boot: if the guest has run, {setting}"
        for old in before:
            if old.overlay and old.gateway and not new.overlay:
                yield (
                    f"this NIC now has the default route: if the guest has a static one via "
                    f"{old.gateway} in {old.network}, remove it"
                )


def _table(found: Sequence[NicView]) -> Table:
    rows = tuple(
        (each.network, each.mac, each.address or "by DHCP", each.gateway or out.NOTHING)
        for each in found
    )
    return Table(("NETWORK", "MAC", "ADDRESS", "GATEWAY"), rows)
