"""Implements the adoption of existing libvirt domains as VMs, and their release."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click
import msgspec

from controlplane.cli.cloud.vms import instances_of
from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE, Response, decode, path_of
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option, show_dry_runs
from controlplane.cli.core.errors import CliError, Exit
from controlplane.cli.core.invocation import (
    Invocation,
    confirm,
    output_option,
    pass_invocation,
    wait_options,
    yes_option,
)
from controlplane.cli.core.output import Format, Output, Table
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.vm.actions import change, distinct
from sdk.transport import Page
from sdk.views.operation import OperationView
from sdk.views.vm import ForeignDomainList, ForeignDomainView, VmView


class DomainMissing(CliError):
    """A named domain is not on the node, or is a VM already."""

    exit_code = Exit.NOT_FOUND


@click.command("adopt")
@click.argument("node", metavar="NODE")
@click.argument("domains", metavar="[DOMAIN]...", nargs=-1)
@click.option("--manage", is_flag=True, help="Also manage them: mark the domains as NovaCron's.")
@click.option("--dry-run", is_flag=True, help="List the domains without changing anything.")
@output_option
@wait_options
@pass_invocation
def adopt(
    invocation: Invocation,
    node: str,
    domains: tuple[str, ...],
    manage: bool,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Adopt a node's existing libvirt domains as VMs. Without DOMAIN, all are adopted.

    They keep their names, UUIDs and definitions, and guests are not affected. Until you manage them
    (--manage or `novacron vm manage`), NovaCron only lists them and counts their resources.
    """
    answer = invocation.client.get(path_of("nodes", node, "foreign-domains"))
    found = answer.decode(ForeignDomainList).items
    if dry_run:
        _preview(invocation.output(form), answer, domains)
        _check_there(node, found, domains)
        return
    for each in found:
        if each.refused and not domains:
            invocation.terminal.tell(f"{each.name} cannot be adopted: {each.refused}")
    wanted = domains or tuple(each.name for each in found if not each.refused)
    if not wanted:
        invocation.terminal.print(f"{node} has no domains to adopt")
        return

    def submit(domain: str) -> Response:
        body = {"domain": domain, "manage": manage}
        return invocation.client.post(path_of("nodes", node, "actions", "adopt"), body)

    output = invocation.output(form)

    def done(domain: str, operation: OperationView) -> None:
        if operation.kind == "vm.recover":  # in its own tenant
            vm = operation.target_name
        else:
            vm = invocation.client.get_as(VmView, path_of("vms", operation.target)).name
        what = "managed" if manage else f"only watched (to manage it: novacron vm manage {vm})"
        output.line(vm if output.form is Format.NAME else f"{domain} is now VM {vm}, {what}")

    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    run_operations(invocation, output, distinct(wanted), submit, done, waiting)


@click.command("release")
@click.argument("node", metavar="NODE")
@yes_option
@output_option
@wait_options
@pass_invocation
def release_node(
    invocation: Invocation,
    node: str,
    yes: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Release all adopted VMs of a node; their domains keep running."""
    listing = invocation.client.collect(f"{BASE}/vms", (("node", node),))
    vms = [decode(item, VmView) for item in listing.items]
    adopted = tuple(vm.name for vm in vms if vm.adoption is not None)
    if not adopted:
        invocation.terminal.print(f"{node} has no adopted VMs")
        return
    _release(invocation, adopted, yes, form, no_wait, timeout)


@click.command("release")
@click.argument("vms", metavar="VM...", nargs=-1, required=True)
@yes_option
@dry_run_option
@output_option
@wait_options
@pass_invocation
def release_vms(
    invocation: Invocation,
    vms: tuple[str, ...],
    yes: bool,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Stop managing VMs and leave them as plain libvirt domains or cloud instances.

    The guests keep running, and keep their disks and attached volumes. VMs that are set to run get
    libvirt's autostart. --dry-run lists all other changes.
    """
    if dry_run:
        show_dry_runs(invocation, form, distinct(vms), lambda vm: _plan_release(invocation, vm))
    else:
        _release(invocation, vms, yes, form, no_wait, timeout)


@click.command("manage")
@click.argument("vms", metavar="VM...", nargs=-1, required=True)
@output_option
@wait_options
@pass_invocation
def manage_vms(
    invocation: Invocation,
    vms: tuple[str, ...],
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Take control of adopted VMs that are only watched. Guests are not affected.

    This marks the domains as NovaCron's in their metadata and turns off libvirt's autostart: from
    then on NovaCron starts them, also after a crash.
    """

    def submit(vm: str) -> Response:
        return invocation.client.post(path_of("vms", vm, "actions", "manage"))

    change(invocation, vms, form, submit, "managed", no_wait, timeout)


def _preview(output: Output, answer: Response, names: tuple[str, ...]) -> None:
    """Print the domains of a node, or those named."""
    items = [
        item
        for item in answer.decode(Page[msgspec.Raw]).items
        if not names or _is_named(decode(item, ForeignDomainView), names)
    ]
    if output.form is Format.JSON:
        output.json(msgspec.json.encode({"items": items}))
        return
    found = [decode(item, ForeignDomainView) for item in items]
    if output.form is Format.NAME:
        output.names([each.name for each in found])
    elif found or not names:
        output.table(_table(found))
        for line in _limits(found):
            output.line(line)


def _is_named(domain: ForeignDomainView, names: tuple[str, ...]) -> bool:
    return domain.name in names or domain.uuid in names


def _check_there(node: str, found: Sequence[ForeignDomainView], names: tuple[str, ...]) -> None:
    """Raise DomainMissing unless all named domains are among those found."""
    known = {word for each in found for word in (each.name, each.uuid)}
    if missing := [repr(name) for name in names if name not in known]:
        raise DomainMissing(
            f"{node} has no domain {', '.join(missing)} that can be adopted",
            f"novacron node adopt {node} --dry-run, which lists them",
        )


def _plan_release(invocation: Invocation, vm: str) -> Response:
    """Ask for the plan of a release."""
    return invocation.client.post(path_of("vms", vm, "actions", "release"), query=DRY_RUN)


def _release(
    invocation: Invocation,
    vms: tuple[str, ...],
    yes: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    asks = not yes and invocation.terminal.stdin_is_tty
    at_clouds = instances_of(invocation, vms) if asks else {}
    question = f"Release {', '.join(vms)}?"
    if set(vms) - at_clouds.keys():
        question += " NovaCron will no longer restart or migrate them."
    if at_clouds:
        question += " Instances at clouds stay, and keep costing money outside every limit."
    confirm(invocation, question, yes=yes)

    def submit(vm: str) -> Response:
        return invocation.client.post(path_of("vms", vm, "actions", "release"))

    def released(operation: OperationView) -> str:
        is_at_cloud = any(step.name == "confirm" for step in operation.steps)
        return "released to its cloud" if is_at_cloud else "released as a plain libvirt domain"

    change(invocation, vms, form, submit, released, no_wait, timeout)


def _table(domains: Sequence[ForeignDomainView]) -> Table:
    rows = tuple(
        (
            domain.name,
            domain.power,
            out.NOTHING if domain.spec is None else str(domain.spec.vcpus),
            out.NOTHING if domain.spec is None else out.mebibytes(domain.spec.memory_mib),
            _possible_use(domain),
            domain.refused or "; ".join(domain.notes) or out.NOTHING,
        )
        for domain in domains
    )
    return Table(("DOMAIN", "STATE", "VCPU", "MEMORY", "CAN BE", "NOTE"), rows)


def _possible_use(domain: ForeignDomainView) -> str:
    if domain.refused:
        return out.NOTHING
    where = "managed here" if domain.ties else "managed, moved"
    return where if domain.no_backup else f"{where}, backed up"


def _limits(domains: Sequence[ForeignDomainView]) -> Iterator[str]:
    """Yield what NovaCron will not do with each domain, and why."""
    possible = [domain for domain in domains if not domain.refused]
    for each in possible:
        for what, reasons in (
            ("be migrated", each.ties),
            ("be backed up", each.no_backup),
            ("be deleted", each.no_deletion),
        ):
            if reasons:
                yield f"{each.name} cannot {what}: {'; '.join(reasons)}"
    if possible:
        yield "NovaCron cannot change the size, disks or snapshots of adopted VMs: use virsh"
