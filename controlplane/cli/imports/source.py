"""Implements `novacron import source`: the machines that VMs come from."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path

import click
import msgspec

from controlplane.cli.core import output as out
from controlplane.cli.core.changes import given
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import (
    Invocation,
    confirm,
    for_each,
    output_option,
    pass_invocation,
    yes_option,
)
from controlplane.cli.core.listing import show_created
from controlplane.cli.core.named_resources import add_list_commands
from controlplane.cli.core.output import Format, Table, printable
from controlplane.cli.core.passwords import password_option, read_password
from controlplane.cli.imports.options import (
    SOURCE_TIMEOUT_S,
    Pairs,
    network_option,
    pool_option,
    remembered,
    tenant_option,
)
from controlplane.cli.vm.options import hinting_options
from sdk.transport import Page
from sdk.views.imports import HostKeyView, ImportPlanView, ImportSourceView
from shared.parts.import_sources import CERTIFICATE_KEY

SOURCES = "import-sources"
_OPTION_OF_POINTER = {
    "/name": "NAME",
    "/url": "URL",
    "/target": "--target",
    "/host_key": "--host-key",
    "/networks": "--network",
    "/pool": "--pool",
    "/password": "--password-file",
}
CLOUD = "cloud://"
_VSPHERE = "vsphere://"
_CERTIFICATE_DIGEST = re.compile(r"[0-9A-Fa-f]{64}")


def _check_fingerprint(_: click.Context, option: click.Parameter, text: str | None) -> str | None:
    if text is None or text.startswith("SHA256:"):
        return text
    if _CERTIFICATE_DIGEST.fullmatch(digits := re.sub(r"[:\s]", "", text)):
        return bytes.fromhex(digits).hex(":").upper()
    expected = "SHA256:..., as printed by ssh-keygen -l, or a certificate's SHA-256 in hexadecimal"
    raise click.BadParameter(f"expected {expected}", param=option)


_fingerprint_option = click.option(
    "--host-key",
    "fingerprint",
    metavar="FINGERPRINT",
    callback=_check_fingerprint,
    help="Accept the host key or certificate with this SHA-256 fingerprint without asking.",
)


# Its name is that of the collection in the API.
@click.group("import-source")
def import_source() -> None:
    """Manage import sources, the hosts and clouds that VMs come from."""


@example("Connect a Proxmox VE host", "old proxmox://root@pve1 --target main")
@example("Connect a vCenter", "vc vsphere://importer@vsphere.local@vc1 --password-file pw")
@example("Import from a connected cloud (preview)", "rented cloud://amazon --target main")
@import_source.command("create")
@click.argument("name", metavar="NAME")
@click.argument("url", metavar="URL")
@click.option(
    "--target", metavar="TARGET", help="Backup target for the copies.  [default: the only one]"
)
@password_option
@network_option
@pool_option
@_fingerprint_option
@yes_option
@output_option
@pass_invocation
def create_source(
    invocation: Invocation,
    name: str,
    url: str,
    target: str | None,
    password_file: Path | None,
    networks: Pairs,
    pool: str | None,
    fingerprint: str | None,
    yes: bool,
    form: str | None,
) -> None:
    """Add an import source. Asks you to confirm its host key or certificate.

    For proxmox://USER@HOST, libvirt://USER@HOST and files://USER@HOST/DIRECTORY, the target's vault
    connects over SSH: the host needs python3, qemu-nbd, and the printed line in its
    authorized_keys. vsphere://USER@HOST is a vCenter or an ESXi host, and needs a password.
    cloud://CLOUD (a preview) is one of `novacron cloud ls`, and needs no host key or password.
    """
    output, place = invocation.output(form), given(url=url, target=target)
    with hinting_options(_OPTION_OF_POINTER):
        body = {"name": name, **place, **remembered(networks, pool)}
        if url.startswith(CLOUD):
            _refuse_login({"--host-key": fingerprint, "--password-file": password_file})
        else:
            body["host_key"] = _confirmed_key(invocation, place, fingerprint, yes=yes)
        if password_file is not None or url.startswith(_VSPHERE):
            body["password"] = read_password(invocation.terminal, password_file)
        answer = invocation.client.post(path_of(SOURCES), body, (), SOURCE_TIMEOUT_S)
    show_created(output, answer, ImportSourceView, _place)
    if output.form is Format.JSON:
        return
    created, tell = answer.decode(ImportSourceView), invocation.terminal.tell
    if created.authorized_line:
        whose = "the user's ~/.ssh/authorized_keys"
        tell(f"add this line to {whose} on the source (Proxmox VE: root's):")
        (output.line if output.form is Format.TABLE else tell)(printable(created.authorized_line))
        last = "the last import (novacron import rm)"
        tell(f"it gives the vault access: remove it after ending {last}")
    tell(f"next: novacron import source vms {created.name}")


@import_source.command("set")
@click.argument("name", metavar="NAME")
@click.option(
    "--confirm-host-key",
    "confirm_key",
    is_flag=True,
    help="Show the source's current host key or certificate for confirmation.",
)
@_fingerprint_option
@click.option("--password-file", type=Path, help="File with the new password; - reads stdin.")
@network_option
@pool_option
@yes_option
@output_option
@pass_invocation
def change_source(
    invocation: Invocation,
    name: str,
    confirm_key: bool,
    fingerprint: str | None,
    password_file: Path | None,
    networks: Pairs,
    pool: str | None,
    yes: bool,
    form: str | None,
) -> None:
    """Change a source's host key, password, network mapping or pool."""
    output, path, body = invocation.output(form), path_of(SOURCES, name), remembered(networks, pool)
    if password_file is not None:
        body["password"] = read_password(invocation.terminal, password_file)
    if not (body or confirm_key or fingerprint):
        options = "--confirm-host-key, --host-key, --password-file, --network or --pool"
        raise click.UsageError(f"nothing to change: add {options}")
    with hinting_options(_OPTION_OF_POINTER):
        if confirm_key or fingerprint:
            before = invocation.client.get_as(ImportSourceView, path)
            if before.url.startswith(CLOUD):
                keys = {"--confirm-host-key": confirm_key, "--host-key": fingerprint}
                _refuse_login(keys | {"--password-file": password_file})
            invocation.terminal.tell(
                f"the stored host key of {before.name} is {before.fingerprint}"
            )
            place = {"url": before.url, "target": before.target}
            body["host_key"] = _confirmed_key(invocation, place, fingerprint, yes=yes)
        answer = invocation.client.write("PATCH", path, msgspec.json.encode(body), SOURCE_TIMEOUT_S)
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    changed = answer.decode(ImportSourceView)
    output.line(changed.name if output.form is Format.NAME else f"{changed.name} changed")


@import_source.command("vms")
@click.argument("name", metavar="NAME")
@click.option("--folder", help="Only the VMs below this folder of vSphere, by its name or path.")
@tenant_option
@output_option
@pass_invocation
def list_vms(invocation: Invocation, name: str, folder: str | None, form: str | None) -> None:
    """List a source's VMs and whether they can be imported.

    \b
    ready      can be imported completely
    losses     can be imported, but without some parts
    undecided  needs --network or --flavor
    refused    cannot be imported in its current state
    imported   is already imported

    Only the first reason is listed; `novacron import copy --dry-run` shows all details.
    """
    output, answer = invocation.output(form), fetch_vms(invocation, name, folder)
    plans = answer.decode(Page[ImportPlanView]).items
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([printable(plan.key) for plan in plans])
    else:
        columns = ("VM", "KEY", "KIND", "POWER", "DISKS", "VERDICT", "REASON")
        output.table(Table(columns, tuple(map(_vm_row, plans)), states=("POWER", "VERDICT")))


@import_source.command("rm")
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@yes_option
@pass_invocation
def forget_sources(invocation: Invocation, names: tuple[str, ...], yes: bool) -> None:
    """Remove sources that have no imports. The source hosts are not changed."""

    def forget(name: str) -> None:
        gone = invocation.client.delete(path_of(SOURCES, name)).decode(ImportSourceView)
        invocation.terminal.print(f"{name} deleted")
        if not gone.authorized_line:
            return
        invocation.terminal.tell(
            "remove this line from the host's authorized_keys, "
            "unless another source uses that login:"
        )
        invocation.terminal.tell(printable(gone.authorized_line))

    for_each(names, forget)


def fetch_vms(invocation: Invocation, source: str, folder: str | None = None) -> Response:
    query = () if folder is None else (("folder", folder),)
    return invocation.client.get(path_of(SOURCES, source, "vms"), query, SOURCE_TIMEOUT_S)


def _refuse_login(options: dict[str, object]) -> None:
    if flags := ", ".join(flag for flag, value in options.items() if value):
        raise click.UsageError(
            f"{flags}: not valid for a cloud, which has its own credentials (novacron cloud set)"
        )


def _confirmed_key(
    invocation: Invocation, place: dict[str, str], fingerprint: str | None, *, yes: bool
) -> str:
    """Return the key that a machine shows, once the user has accepted it."""
    path = path_of(SOURCES, "actions", "probe")
    shown = invocation.client.post(path, place, (), SOURCE_TIMEOUT_S).decode(HostKeyView)
    algorithm = shown.host_key.partition(" ")[0]
    kind = next((each for each in ("ecdsa", "rsa") if each in algorithm), "ed25519")
    compare = f"ssh-keygen -lf /etc/ssh/ssh_host_{kind}_key.pub"
    what, sample = "host key", "SHA256:..."
    if algorithm == CERTIFICATE_KEY:
        what, sample = "certificate", "AB:CD:..."
        compare = "the SHA-256 fingerprint that ESXi's console or the vSphere Client shows"
    shows = f"{place['url']} presents the {what} {shown.fingerprint}"
    if fingerprint is None:
        invocation.terminal.tell(printable(shows))
        invocation.terminal.tell(f"compare it on that machine: {compare}")
        confirm(invocation, f"Accept this {what} (in scripts: --host-key {sample})?", yes=yes)
    elif fingerprint != shown.fingerprint:
        raise CliError(f"{shows}, not {fingerprint}", f"on that machine: {compare}")
    return shown.host_key


def _vm_row(plan: ImportPlanView) -> tuple[str, ...]:
    reasons = [fault.message for fault in plan.faults]
    reasons = reasons or [f"loses {loss.what}" for loss in plan.losses] or [out.NOTHING]
    more = f" (and {len(reasons) - 1} more)" if len(reasons) > 1 else ""
    return (
        plan.path or plan.old_name,
        plan.key,
        f"{plan.kind} template" if plan.template else plan.kind or out.NOTHING,
        plan.power,
        f"{plan.size_gib} GiB" if plan.size_gib else out.NOTHING,
        plan.verdict,
        reasons[0] + more,
    )


def _place(seen: ImportSourceView) -> str:
    return printable(f"{seen.url}, copies go to {seen.target_name}")


def _table(sources: Sequence[ImportSourceView], _: datetime) -> Table:
    rows = tuple(
        (x.name, x.url, x.target_name, out.labels(x.networks), x.pool, str(x.imports))
        for x in sources
    )
    return Table(("NAME", "URL", "TARGET", "NETWORKS", "POOL", "IMPORTS"), rows)


def _fields(seen: ImportSourceView) -> list[tuple[str, str]]:
    identity = ("Host key" if seen.authorized_line else "Certificate", seen.fingerprint)
    cloud = ("Login", f"the credentials of cloud {seen.url.removeprefix(CLOUD)}")
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("URL", seen.url),
        ("Target", seen.target_name),
        cloud if seen.url.startswith(CLOUD) else identity,
        *[("For authorized_keys", seen.authorized_line)] * bool(seen.authorized_line),
        ("Networks", out.labels(seen.networks)),
        ("Pool", seen.pool),
        ("Imports", str(seen.imports)),
        ("Created", out.stamp(seen.created_at)),
    ]


add_list_commands(import_source, "import source", ImportSourceView, _table, _fields)
