"""Implements `novacron backup vault`: the machines that keep backups."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import Duration, Invocation, output_option, pass_invocation
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Format, Table
from sdk.views.backup import VaultView
from sdk.views.node import NewJoinTokenView


@click.group("vault")
def vault() -> None:
    """Add and inspect vaults (backup servers)."""


@vault.command("join-token")
@click.argument("name", metavar="VAULT")
@click.option("--ttl", type=Duration(), help="Lifetime of the token.  [default: 15m]")
@output_option
@pass_invocation
def join_token(invocation: Invocation, name: str, ttl: float | None, form: str | None) -> None:
    """Create and print a join token for a vault.

    The token is shown only once. On the backup server, run `novacron-vault join --token-file FILE`.
    If the vault already exists, that server replaces it.
    """
    body: dict[str, object] = {"vault": name}
    if ttl is not None:
        body["lifetime_s"] = ttl
    output = invocation.output(form)
    answer = invocation.client.post(path_of("join-tokens"), body)
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    created = answer.decode(NewJoinTokenView)
    output.line(created.token)
    invocation.terminal.tell(
        f"{created.id} lets vault {name} join once, until {out.stamp(created.expires_at)}"
    )


def _table(vaults: Sequence[VaultView], _: datetime) -> Table:
    rows = tuple(
        (each.name, each.address, each.version or out.NOTHING, each.problem or out.NOTHING)
        for each in vaults
    )
    return Table(("NAME", "ADDRESS", "VERSION", "PROBLEM"), rows)


def _fields(seen: VaultView) -> list[tuple[str, str]]:
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Address", seen.address),
        ("Version", seen.version or out.NOTHING),
        ("Problem", seen.problem or out.NOTHING),
        ("Certificate expires", out.stamp(seen.expires_at)),
        ("Joined", out.stamp(seen.created_at)),
    ]


add_resource_commands(
    vault,
    "vault",
    VaultView,
    _table,
    _fields,
    delete_help="Remove vaults that have no backup targets.",
)
