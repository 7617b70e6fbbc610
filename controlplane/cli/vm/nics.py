"""Implements `novacron vm nic`: lists, adds and removes a VM's NICs, and changes them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.changes import given, naming_fields
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option, show_dry_runs
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import (
    Invocation,
    OrNone,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.core.output import Format, Output, Table
from controlplane.cli.core.wait import Waiting, await_live_change
from controlplane.cli.network import firewall
from controlplane.cli.vm.fields import LEAVING
from controlplane.cli.vm.options import Document, NicOption, link_option
from sdk.views.vm import NicList, NicView, VmView
from shared.errors import NotFound

_unfiltered_option = firewall.unfiltered_option("Allow all traffic, also in an overlay network.")
_rate_option = click.option(
    "--mbit-per-s", type=OrNone(click.INT), help="Rate limit for each direction; 0 for no limit."
)
_virtual_ip_option = click.option(
    "--virtual-ip",
    "virtual_ips",
    metavar="ADDRESS",
    multiple=True,
    help="Also allow this address, as for keepalived; repeatable. Replaces the NIC's list.",
)


@click.group()
def nic() -> None:
    """List, add, remove, disconnect, filter and limit a VM's NICs."""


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
        leaving = (f"{seen.mac}: {LEAVING}" for seen in found if seen.leaving)
        for hint in filter(None, (*map(_hint, found), *leaving)):
            invocation.terminal.tell(hint)


@example("Add a NIC with a static address", "web-1 prod=10.0.4.17")
@nic.command("add")
@click.argument("vm", metavar="VM")
@click.argument("wanted", metavar="NETWORK", type=NicOption())
@click.option("--mac", help="MAC address of the NIC.  [default: generated]")
@firewall.group_option("Filter the NIC with this security group; repeatable.")
@_unfiltered_option
@link_option("With down, the NIC begins disconnected.  [default: up]")
@_rate_option
@_virtual_ip_option
@dry_run_option
@output_option
@wait_options
@pass_invocation
def add_nic(
    invocation: Invocation,
    vm: str,
    wanted: Document,
    mac: str | None,
    groups: tuple[str, ...],
    unfiltered: bool,
    link: str | None,
    mbit_per_s: int | None,
    virtual_ips: tuple[str, ...],
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Add a NIC to a running or stopped VM. NETWORK=ADDRESS assigns a static address.

    cloud-init configures NICs only at the first boot, so enable DHCP for the new NIC in the guest.
    """
    output, path = invocation.output(form), path_of("vms", vm, "nics")
    before = invocation.client.get_as(NicList, path).items
    body = wanted | given(mac=mac, groups=groups or None, unfiltered=unfiltered or None)
    body |= given(link=link, mbit_per_s=mbit_per_s, virtual_ips=virtual_ips or None)
    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    of_network = dict.fromkeys(("network", "address", "slot"), "NETWORK")
    with naming_fields(body, groups="--group", virtual_ips="--virtual-ip", **of_network):
        if dry_run:
            show_dry_runs(
                invocation, form, (vm,), lambda _: invocation.client.post(path, body, DRY_RUN)
            )
            if output.form is Format.TABLE:
                output.line(f"{vm} would get a NIC in {body['network']}")
            return
        accepted = invocation.client.post(path, body)
    if (answer := await_live_change(invocation, output, accepted, waiting)) is None:
        return
    seen = accepted.decode(VmView)
    new = seen.status.nics[-1]
    known = ", ".join(filter(None, (new.address, new.mac)))
    _show(output, answer, f"{seen.name} has a NIC in {new.network} ({known})")
    after = invocation.client.get_as(NicList, path).items
    for note in _notes(before, [each for each in after if each.mac == new.mac]):
        invocation.terminal.tell(note)


@example("Disconnect a NIC", "web-1 prod --link down")
@example("Limit a NIC's rate", "web-1 prod --mbit-per-s 100")
@example("Let a NIC also use a shared address", "lb-1 prod --virtual-ip 10.0.4.150")
@example("Filter a NIC with two security groups", "web-1 prod --group web --group ssh")
@example("Show what other groups would cut off", "web-1 prod --group web --dry-run")
@nic.command("set")
@click.argument("vm", metavar="VM")
@click.argument("reference", metavar="NETWORK")
@firewall.group_option("Filter the NIC with this security group; repeatable.")
@click.option(
    "--no-group",
    is_flag=True,
    help="Remove all groups. A NIC with anti-spoofing in an overlay network gets the group "
    "default; any other NIC becomes unfiltered.",
)
@_unfiltered_option
@link_option("Connect or disconnect the NIC, like its cable.")
@_rate_option
@_virtual_ip_option
@click.option("--no-virtual-ip", is_flag=True, help="Give up all virtual IPs.")
@dry_run_option
@output_option
@wait_options
@pass_invocation
def set_nic(
    invocation: Invocation,
    vm: str,
    reference: str,
    groups: tuple[str, ...],
    no_group: bool,
    unfiltered: bool,
    link: str | None,
    mbit_per_s: int | None,
    virtual_ips: tuple[str, ...],
    no_virtual_ip: bool,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Set the security groups, link state, rate limit or virtual IPs of a NIC.

    This also works while the VM runs, and leaves the other settings as they are.
    If the VM has several NICs on NETWORK, specify the MAC instead.
    """
    if virtual_ips and no_virtual_ip:
        raise click.UsageError("--virtual-ip and --no-virtual-ip are mutually exclusive")
    filters, addresses = bool(groups) + no_group + unfiltered, virtual_ips or None
    settings = given(
        link=link, mbit_per_s=mbit_per_s, virtual_ips=() if no_virtual_ip else addresses
    )
    if filters > 1 or not (filters or settings):
        other = "" if filters else ", or --link, --mbit-per-s or --virtual-ip"
        raise click.UsageError(
            f"specify exactly one of --group, --no-group and --unfiltered{other}"
        )
    output, path = invocation.output(form), path_of("vms", vm, "nics", reference)
    patch = ({"groups": groups, "unfiltered": unfiltered} if filters else {}) | settings
    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    results = [f"link {link}"] if link else []
    if mbit_per_s is not None:
        results.append(f"limited to {mbit_per_s} Mbit/s" if mbit_per_s else "no rate limit")
    if "virtual_ips" in settings:
        results.append(f"virtual IPs {', '.join(virtual_ips)}" if addresses else "no virtual IPs")
    with naming_fields(patch, groups="--group", virtual_ips="--virtual-ip"):
        plan, answer = firewall.change_firewall(invocation, output, path, patch, dry_run=dry_run)
    if answer is None:
        if results and output.form is Format.TABLE:
            output.line(f"{vm} on {reference} would be: {'; '.join(results)}")
        return
    if filters:
        inbound, outbound = map(firewall.rules_text, (plan.allow, plan.allow_out))
        results += (f"inbound {inbound}", f"outbound {outbound}")
    firewall.tell_cut_off(invocation, plan)
    if settings and (answer := await_live_change(invocation, output, answer, waiting)) is None:
        return
    _show(output, answer, f"{answer.decode(VmView).name} on {reference}: {'; '.join(results)}")


@example("Unplug a NIC", "web-1 prod")
@nic.command("rm")
@click.argument("vm", metavar="VM")
@click.argument("reference", metavar="NETWORK")
@click.option("--yes", is_flag=True, expose_value=False, help="Do not ask for confirmation.")
@dry_run_option
@output_option
@wait_options
@pass_invocation
def remove_nic(
    invocation: Invocation,
    vm: str,
    reference: str,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Remove a NIC from a VM. If it has several on NETWORK, specify the MAC instead.

    A running guest loses the link at once. The NIC's address becomes available to other VMs when
    the guest has released the NIC, or has stopped.
    """
    output, path = invocation.output(form), path_of("vms", vm, "nics", reference)
    if dry_run:
        show_dry_runs(invocation, form, (vm,), lambda _: invocation.client.delete(path, DRY_RUN))
        return
    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    accepted = invocation.client.delete(path)
    if answer := await_live_change(invocation, output, accepted, waiting):
        _show(output, answer, f"{answer.decode(VmView).name} no longer has the NIC {reference}")


def firewall_fields(invocation: Invocation, vm: VmView) -> list[tuple[str, str]]:
    """Return a VM's floating IP, security groups and open ports, or that it is unfiltered."""
    # The provider's own firewall filters a VM at a cloud.
    unfiltered = [("Filter", "none (unfiltered)")] if vm.spec.nics and not vm.cloud else []
    # Only a NIC with an assigned address can have a floating IP.
    has_address = any(status.address for status in vm.status.nics)
    if not has_address and not any(spec.groups for spec in vm.spec.nics):
        return unfiltered
    try:
        nics = invocation.client.get_as(NicList, path_of("vms", vm.id, "nics")).items
    except ApiProblem as error:
        if error.problem.code != NotFound.code:
            raise
        return []  # a replica before 0.6
    fields = [("Floating IP", seen.floating_ip) for seen in nics if seen.floating_ip]
    if not fields and not any(seen.groups for seen in nics):
        return unfiltered
    groups = (f"{seen.network}: {', '.join(seen.groups) or 'none'}" for seen in nics)
    inbound = [f"{seen.network}: {firewall.rules_text(seen.allowed)}" for seen in nics]
    inbound += filter(None, map(_hint, nics))
    return [*fields, ("Security groups", "\n".join(groups)), ("Inbound", "\n".join(inbound))]


def _hint(seen: NicView) -> str:
    hint = firewall.closed_hint(seen.allowed, seen.groups)
    return hint and f"{seen.network}: {hint}"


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


def _virtual_ips(seen: NicView) -> str:
    leaving = (f"{address} (leaving)" for address in seen.leaving_ips)
    return ",".join((*seen.virtual_ips, *leaving)) or out.NOTHING


def _table(found: Sequence[NicView]) -> Table:
    rows: tuple[tuple[str, ...], ...] = tuple(
        (each.network, each.mac, each.address or "by DHCP", each.gateway or out.NOTHING)
        for each in found
    )
    columns: tuple[str, ...] = ("NETWORK", "MAC", "ADDRESS", "GATEWAY")
    if any(seen.link == "down" or seen.mbit_per_s for seen in found):
        columns += ("LINK", "MBIT/S")
        rows = tuple(
            (*row, "leaving" if seen.leaving else seen.link, str(seen.mbit_per_s or out.NOTHING))
            for row, seen in zip(rows, found, strict=True)
        )
    if any(seen.virtual_ips or seen.leaving_ips for seen in found):
        columns += ("VIRTUAL-IPS",)
        rows = tuple((*row, _virtual_ips(seen)) for row, seen in zip(rows, found, strict=True))
    if not any(seen.groups or seen.floating_ip for seen in found):
        return Table(columns, rows)
    more = (
        (
            seen.floating_ip or out.NOTHING,
            ",".join(seen.groups) or out.NOTHING,
            firewall.rules_text(seen.allowed),
        )
        for seen in found
    )
    wide = tuple((*row, *cells) for row, cells in zip(rows, more, strict=True))
    return Table((*columns, "FLOATING-IP", "GROUPS", "INBOUND"), wide)
