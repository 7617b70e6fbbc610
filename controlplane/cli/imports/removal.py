"""Implements `novacron import rm`, which ends an import; rollback is then impossible."""

from __future__ import annotations

import click

from controlplane.cli.cloud.vms import remaining_cost
from controlplane.cli.core.client import path_of
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.errors import ApiProblem, CliError, Exit
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation, yes_option
from controlplane.cli.core.output import Format, printable
from controlplane.cli.imports.options import SOURCE_TIMEOUT_S
from controlplane.cli.imports.source import CLOUD, SOURCES
from sdk.views.imports import ImportPlanView, ImportSourceView, ImportView

# The phases in which a start has locked the old VM, or may have.
_LOCKED = ("started", "stranded", "held")


class _CannotEnd(CliError):
    exit_code = Exit.CONFLICT


@click.command("rm")
@click.argument("name", metavar="IMPORT")
@click.option(
    "--confirm-off",
    is_flag=True,
    help="Confirm that the source VM is permanently off, if NovaCron cannot check the source.",
)
@yes_option
@dry_run_option
@output_option
@pass_invocation
def remove(
    invocation: Invocation, name: str, confirm_off: bool, yes: bool, dry_run: bool, form: str | None
) -> None:
    """End an import, which rules out a rollback. Neither VM is deleted.

    After a cutover, the source VM must be off, and stays locked. Copies taken while the source VM
    was off are kept as backups. An instance at a cloud keeps costing money until you delete it.
    """
    client, output = invocation.client, invocation.output(form)
    answer = client.get(path_of("imports", name))
    seen = answer.decode(ImportView)
    source = client.get_as(ImportSourceView, path_of(SOURCES, seen.source))
    if dry_run:
        if why := _obstacle(invocation, seen, source, confirmed=confirm_off):
            raise _CannotEnd(f"cannot end the import of {seen.name}: {why}")
    else:
        # The deletion is refused during an operation, and the word would count for that instead.
        if confirm_off and seen.operation is None:
            path = path_of("imports", seen.id, "actions", "confirm-off")
            client.post(path, None, (), SOURCE_TIMEOUT_S)
        answer = client.write("DELETE", path_of("imports", seen.id), None, SOURCE_TIMEOUT_S)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.line(seen.name)
    else:
        output.line(f"the import of {seen.name} {'would end' if dry_run else 'has ended'}")
        for line in _what_stays(invocation, seen, source):
            output.line(printable(f"  {line}"))


def _what_stays(invocation: Invocation, seen: ImportView, source: ImportSourceView) -> list[str]:
    old = f"the source VM {seen.old_name} remains at {source.name}"
    is_cloud = source.url.startswith(CLOUD)
    if seen.phase in _LOCKED:
        lock = "" if is_cloud or source.kind in ("files", "vsphere") else ", locked"
        old += f"{lock}: keep it off, and delete it there when you no longer need it"
    lines = [old]
    if is_cloud:
        cost = remaining_cost(invocation, source.url.removeprefix(CLOUD), seen.key)
        lines.append(f"the instance {seen.key} is not deleted; its monthly cost is {cost}")
    if seen.vm is not None:
        lines.append("the imported VM remains, and can no longer be rolled back")
    if seen.copy is not None:
        lines.append(
            "consistent copies are kept as backups (novacron backup ls); the others are deleted"
        )
    return lines


def _obstacle(
    invocation: Invocation, seen: ImportView, source: ImportSourceView, *, confirmed: bool
) -> str:
    """Return why the API would refuse the deletion, for which it has no plan; else empty."""
    if seen.operation is not None:
        return f"it is {seen.phase}: wait until {seen.operation} has finished"
    if seen.phase in ("stranded", "held") and not confirmed:
        return seen.advice
    if seen.phase != "started" and not confirmed:
        return ""
    remedy = "if the source VM is permanently off, use --confirm-off"
    path = path_of("imports", seen.id, "actions", "back")
    try:
        # The rollback plan has the old guest's current state at the source.
        plan = invocation.client.post(path, None, DRY_RUN, SOURCE_TIMEOUT_S).decode(ImportPlanView)
    except ApiProblem as error:
        if error.problem.code not in ("source_unreachable", "source_failed"):
            raise
        return "" if confirmed else f"{error}; {remedy}"
    if plan.power in ("running", "paused"):
        return "the source VM is running: shut it down"
    is_gone = any(fault.code == "not_found" for fault in plan.faults)
    if plan.power == "off" or is_gone or confirmed or source.kind == "files":
        return ""
    return f"{source.name} cannot determine whether the source VM is running; {remedy}"
