"""Implements `novacron tenant key`: the key with which a tenant's disks are encrypted."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import Client, Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.context import read_ca
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.errors import ApiProblem, CliError, Exit
from controlplane.cli.core.invocation import (
    Invocation,
    combined,
    output_option,
    pass_invocation,
    yes_option,
)
from controlplane.cli.core.output import Format, Output, Table
from controlplane.cli.core.passwords import ask
from sdk.views.encryption import ClearData, DestructionPlan, KeyServerView, TenantKeyView
from shared.errors import NotFound, TextUnreadable
from shared.text.text_files import read_given

_OPTION_OF_POINTER = {"/kms": "--kms", "/token": "--token-file", "/kms_ca": "--kms-ca"}
_REMEDIES = {
    "vm": "{novacron} vm encrypt {name}",
    "standby": "replaced by a full copy once its VM is encrypted",
    "volume": "{novacron} volume attach {name} VM, then encrypt that VM",
    "deleted-vm": "{novacron} vm purge {id}",
    "deleted-volume": "{novacron} volume purge {id}",
}

_tenant_argument = click.argument("name", metavar="TENANT")
_server_options = combined(
    click.option("--kms", metavar="URL", help="A transit key in Vault or OpenBao that wraps it."),
    click.option(
        "--token-file", metavar="FILE", help="File with the key server's token; - reads stdin."
    ),
    click.option(
        "--kms-ca", type=Path, metavar="FILE", help="CA certificate of the key server, as PEM."
    ),
)


class KeyInUse(CliError):
    exit_code = Exit.CONFLICT


@click.group()
def key() -> None:
    """Manage the key with which a tenant's disks are encrypted."""


@example("Encrypt all new disks of a tenant", "web")
@example(
    "Let the customer's key server wrap the key",
    "web --kms https://kms.example.net/v1/transit/keys/web --token-file token",
)
@key.command()
@_tenant_argument
@_server_options
@click.option(
    "--without-backup",
    is_flag=True,
    help="Allow disks before a backup of the control plane has the key. They are lost with it.",
)
@dry_run_option
@output_option
@pass_invocation
def create(
    invocation: Invocation,
    name: str,
    kms: str | None,
    token_file: str | None,
    kms_ca: Path | None,
    without_backup: bool,
    dry_run: bool,
    form: str | None,
) -> None:
    """Create a tenant's key. All its new disks and volumes are then encrypted.

    The tenant can create none until a backup of the control plane has the key.
    `novacron vm encrypt` converts existing disks. A key is never replaced.
    """
    output = invocation.output(form)
    body = {**_server_settings(kms, token_file, kms_ca), "without_backup": without_backup}
    query = DRY_RUN if dry_run else ()
    answer = _send(invocation, name, lambda client, path: client.post(path, body, query))
    if dry_run and output.form is Format.TABLE:
        unchecked = "; the key server was not contacted" if kms else ""
        output.line(f"{name} would get a key{unchecked}")
    elif dry_run and output.form is Format.JSON:
        output.json(answer.body)
    elif not dry_run and (view := _for_table(output, answer)):
        output.line(f"{view.tenant_name} has the key {view.id}: its new disks are encrypted")
        if not view.backed_up:
            effect = (
                "they are lost with the control plane" if without_backup else "it can create none"
            )
            output.line(
                f"{effect} until a backup has this key: check that with novacron tenant key show "
                f"{name}"
            )
        if view.in_clear_total:
            output.line(f"existing data is still in clear: novacron tenant key show {name}")
        if view.other_cells:
            output.line(f"create a key in its other cells too: {', '.join(view.other_cells)}")


@key.command()
@_tenant_argument
@output_option
@pass_invocation
def show(invocation: Invocation, name: str, form: str | None) -> None:
    """Show the state of a tenant's key, and what is still in clear.

    The key of a deleted tenant is found by the tenant's ID.
    """
    output = invocation.output(form)
    if not (view := _for_table(output, _send(invocation, name, Client.get))):
        return
    output.description(list(_fields(view)))
    if view.in_clear:
        rows = tuple(_clear_row(data, view.tenant_name) for data in view.in_clear)
        output.line("")
        output.table(Table(("IN CLEAR", "NAME", "DISKS", "REMEDY"), rows))
    if more := view.in_clear_total - len(view.in_clear):
        output.line(f"and {more} more")


@example("Replace the token", "web --token-file token")
@example("Wrap the key again after the transit key was rotated", "web")
@key.command("set")
@_tenant_argument
@_server_options
@output_option
@pass_invocation
def set_key(
    invocation: Invocation,
    name: str,
    kms: str | None,
    token_file: str | None,
    kms_ca: Path | None,
    form: str | None,
) -> None:
    """Change the key server or its token, or wrap the key again. No disk is touched.

    Another URL needs its own --token-file and --kms-ca. Otherwise, omitted settings are unchanged.
    """
    output, body = invocation.output(form), _server_settings(kms, token_file, kms_ca)
    answer = _send(invocation, name, lambda client, path: client.patch(path, body))
    if (view := _for_table(output, answer)) and view.kms:
        output.line(out.printable(f"the key of {view.tenant_name} is wrapped by {view.kms.url}"))


@example("See what blocks it, and what would stay readable", "web --dry-run")
@key.command()
@_tenant_argument
@dry_run_option
@yes_option
@output_option
@pass_invocation
def destroy(invocation: Invocation, name: str, dry_run: bool, yes: bool, form: str | None) -> None:
    """Destroy a tenant's key in 7 days. Nobody can then read what was encrypted with it.

    No VM, volume or standby copy may use the key. Until then, the tenant can create no disks, and
    `novacron tenant key restore` cancels the destruction.
    """
    output, terminal, action = invocation.output(form), invocation.terminal, "/actions/destroy"
    answer = _send(invocation, name, lambda client, path: client.post(path + action, {}, DRY_RUN))
    plan = answer.decode(DestructionPlan)
    if not dry_run:
        terminal.tell(_describe_plan(plan))
    elif output.form is Format.JSON:
        output.json(answer.body)
    else:
        output.line(plan.id if output.form is Format.NAME else _describe_plan(plan))
    if plan.blockers:
        raise KeyInUse(out.printable(f"the key cannot be destroyed: {'; '.join(plan.blockers)}"))
    if dry_run:
        return
    question = f"Type {plan.tenant_name} to confirm"
    typed = plan.tenant_name if yes else ask(terminal, question, "confirm with --yes").strip()
    if typed != plan.tenant_name:
        raise CliError("that is not the tenant's name; nothing was changed")
    answer = invocation.client.post(path_of("tenants", name, "key") + action, {"confirm": typed})
    if view := _for_table(output, answer):
        output.line(f"the key of {view.tenant_name} will be destroyed {_destruction(view)}")


@key.command()
@_tenant_argument
@output_option
@pass_invocation
def restore(invocation: Invocation, name: str, form: str | None) -> None:
    """Cancel the destruction of a tenant's key."""
    output = invocation.output(form)
    answer = _send(invocation, name, lambda client, path: client.post(f"{path}/actions/restore"))
    if view := _for_table(output, answer):
        output.line(f"the key of {view.tenant_name} will not be destroyed")


def _send(
    invocation: Invocation, name: str, request: Callable[[Client, str], Response]
) -> Response:
    """Send a request to the key's path within its tenant, where its administrators have a role."""
    path = path_of("tenants", name, "key")
    is_implied = invocation.tenant is None and not invocation.every_tenant
    if is_implied:
        invocation.work_for(name)
    try:
        return request(invocation.client, path)
    except ApiProblem as error:
        error.places = dict(_OPTION_OF_POINTER)
        if not (is_implied and error.problem.code == NotFound.code and name.startswith("tenant-")):
            raise
    # A deleted tenant can be no request's scope.
    invocation.work_for(None)
    return request(invocation.client, path)


def _server_settings(kms: str | None, token_file: str | None, ca: Path | None) -> dict[str, str]:
    try:
        token = None if token_file is None else read_given(token_file).strip()
    except TextUnreadable as error:
        raise CliError(f"cannot read the token: {error}") from error
    settings = {"kms": kms, "token": token, "kms_ca": None if ca is None else read_ca(ca)}
    return {field: value for field, value in settings.items() if value is not None}


def _for_table(output: Output, answer: Response) -> TenantKeyView | None:
    """Return the key if it is to be described in words; otherwise print it as requested."""
    view = answer.decode(TenantKeyView)
    if output.form is Format.TABLE:
        return view
    if output.form is Format.JSON:
        output.json(answer.body)
    else:
        output.names([view.id])
    return None


def _fields(view: TenantKeyView) -> Iterator[tuple[str, str]]:
    yield "Id", view.id
    yield "Tenant", view.tenant_name
    yield "Key server", view.kms.url if view.kms else "none: the control plane stores the key"
    if view.kms:
        yield "Server state", _server_state(view.kms)
    if view.kms and view.kms.state == "refused" and view.running_vms:
        yield "Still running", f"{', '.join(view.running_vms)}\nstop them to complete a revocation"
    missing = "no: encrypted disks are lost with the control plane (novacron cluster backup FILE)"
    yield "Backed up", "yes" if view.backed_up else missing
    if view.destroy_at:
        yield "Destruction", _destruction(view)
        yield "Stays readable", "\n".join(view.stays_readable) or out.NOTHING
    yield "Encrypted VMs", str(view.encrypted_vms)
    yield "Encrypted volumes", str(view.encrypted_volumes)
    yield "Still in clear", str(view.in_clear_total or "nothing")
    if view.other_cells:
        yield "Other cells", f"{', '.join(view.other_cells)}: each needs a key of its own"
    yield "Created", out.stamp(view.created_at)


def _server_state(server: KeyServerView) -> str:
    if server.state == "ok":
        return server.state
    starts = "cannot start" if server.holds_starts else "can start for at most 10 more minutes"
    return (
        f"{server.state} since {out.stamp(server.since)}: {server.reason}\nencrypted VMs {starts}"
    )


def _destruction(view: TenantKeyView) -> str:
    when, name = f"at {out.stamp(view.destroy_at)}", view.tenant_name
    if view.awaits_confirmation:
        when = (
            "on hold since the control plane was restored\n"
            f"to confirm: novacron tenant key destroy {name}"
        )
    return f"{when}\nto cancel: novacron tenant key restore {name}"


def _describe_plan(plan: DestructionPlan) -> str:
    unless = ", once nothing blocks it" if plan.blockers else f" at {out.stamp(plan.destroy_at)}"
    lines = [f"The key of {plan.tenant_name} would be destroyed{unless}."]
    return "\n".join(map(out.printable, (*lines, *_stays_readable(plan.stays_readable))))


def _stays_readable(notes: Sequence[str]) -> list[str]:
    return ["This stays readable:", *(f"  {note}" for note in notes)] if notes else []


def _clear_row(data: ClearData, tenant: str) -> tuple[str, ...]:
    novacron = f"novacron --tenant {tenant}"
    remedy = _REMEDIES.get(data.kind, out.NOTHING)
    return (
        data.kind.replace("-", " "),
        data.name,
        ", ".join(data.disks) or out.NOTHING,
        remedy.format(novacron=novacron, name=data.name, id=data.id),
    )
