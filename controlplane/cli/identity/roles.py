"""Builds the commands that users and service accounts share: their roles, and disabling them."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import decode, path_of
from controlplane.cli.core.invocation import Invocation, for_each, pass_invocation
from controlplane.cli.core.named_resources import patch_command
from sdk.transport import ALL_CELLS
from sdk.views.account import ApiKeyView, CellRoleView, GroupRoleView, RoleView, UserView
from sdk.views.login import ProviderLoginView

ROLES = ("viewer", "operator", "tenant-admin", "cluster-admin")

in_option = click.option(
    "--in", "tenant", metavar="TENANT", help="Tenant of the role.  [default: from --tenant]"
)
cluster_option = click.option("--cluster", is_flag=True, help="The role is cluster-wide.")
cell_option = click.option(
    "--cell", metavar="CELL", help="At a hub: the role is in the whole of this cell."
)
all_cells_option = click.option(
    "--all-cells",
    is_flag=True,
    help="At a hub: the role is in all cells, also the hub and later ones.",
)


def add_account_commands(group: click.Group, word: str) -> None:
    """Add ``grant``, ``revoke``, ``disable`` and ``enable`` to a group of accounts."""
    assert group.name is not None, "a group of commands has a name"
    collection, metavar = f"{group.name}s", group.name.upper()
    group.add_command(_grant(collection, metavar, word))
    group.add_command(_revoke(collection, metavar, word))
    line = f"Disable {word}s. This ends their sessions and suspends their API keys."
    group.add_command(
        patch_command("disable", "disabled", line, collection, metavar, {"disabled": True})
    )
    group.add_command(_enable(collection, metavar, word))


def describe_roles(roles: Sequence[RoleView], cell_roles: Sequence[CellRoleView] = ()) -> str:
    """Return an account's roles in words, a line for each."""
    lines = [f"{role.role} in {place_of(role)}" for role in roles]
    return "\n".join((*lines, *map(describe_cell_role, cell_roles))) or "none"


def describe_cell_role(role: CellRoleView) -> str:
    through = f", through group {out.printable(role.group)}" if role.group else ""
    return f"{role.role} in {_cells(role.cell)}{through}"


def _cells(cell: str) -> str:
    return "all cells" if cell == ALL_CELLS else f"cell {cell}"


def describe_logins(logins: Sequence[ProviderLoginView]) -> list[tuple[str, str]]:
    """Return the field that says who a user is at identity providers; none without a login."""
    lines = [
        f"{login.provider_name or 'a deleted provider'}:{login.subject}, "
        + (
            f"last login {out.stamp(login.signed_on_at)}"
            if login.signed_on_at
            else "never logged in"
        )
        for login in logins
    ]
    return [("SSO logins", "\n".join(lines))] if lines else []


def short_roles(
    roles: Sequence[RoleView | GroupRoleView], cell_roles: Sequence[CellRoleView] = ()
) -> str:
    """Return an account's roles in one cell of a table, such as ``operator@web``."""
    shown = (f"{role.role}@{role.tenant_name or role.tenant or '*'}" for role in roles)
    in_cells = (f"{role.role}@{role.cell}/*" for role in cell_roles)
    return ",".join(dict.fromkeys((*shown, *in_cells))) or out.NOTHING


def place_of(role: RoleView | GroupRoleView) -> str:
    """Return where a role holds, in words."""
    return role.tenant_name or role.tenant or "the whole cluster"


def group_of(rule: GroupRoleView) -> str:
    """Return a rule's group with its label."""
    return f"{rule.group} ({rule.label})" if rule.label else rule.group


def _grant(collection: str, metavar: str, word: str) -> click.Command:
    @click.command("grant")
    @click.argument("name", metavar=metavar)
    @click.argument("role", type=click.Choice(ROLES))
    @in_option
    @cluster_option
    @cell_option
    @all_cells_option
    @pass_invocation
    def command(invocation: Invocation, /, name: str, role: str, **scope: Any) -> None:
        where, place = meant_place(invocation, **scope)
        path = path_of(collection, name, "actions", "grant")
        invocation.client.post(path, {"role": role, **where})
        invocation.terminal.print(f"{name} is {role} in {place}")

    command.help = (
        f"Grant a {word} a tenant or cluster role. This replaces their previous role there."
    )
    return command


def _revoke(collection: str, metavar: str, word: str) -> click.Command:
    @click.command("revoke", help=f"Revoke a {word}'s tenant or cluster role.")
    @click.argument("name", metavar=metavar)
    @in_option
    @cluster_option
    @cell_option
    @all_cells_option
    @pass_invocation
    def command(invocation: Invocation, /, name: str, **scope: Any) -> None:
        body, place = meant_place(invocation, **scope)
        path = path_of(collection, name, "actions", "revoke")
        account = invocation.client.post(path, body).decode(UserView)
        where, cell = body.get("tenant"), body.get("cell")
        # A service account has no groups.
        rules = () if cell else account.group_roles
        left = [each for each in rules if where in (each.tenant, each.tenant_name or each.tenant)]
        in_cells = [
            role
            for role in account.cell_roles
            if cell == ALL_CELLS or role.cell in (cell, ALL_CELLS)
        ]
        direct = "direct " if left or in_cells else ""
        invocation.terminal.print(f"{name} has no {direct}role in {place}")
        for role in in_cells:
            invocation.terminal.tell(f"{name} is still {describe_cell_role(role)}")
        for rule in left:
            invocation.terminal.tell(
                f"{name} is still {rule.role} there, through group {out.printable(group_of(rule))} "
                f"of {rule.provider_name}: remove the user from that group, "
                f"or revoke all access with novacron user disable {name}"
            )

    return command


def valid_keys(invocation: Invocation) -> dict[str, list[str]]:
    """Return the names and IDs of the API keys that have not expired, by their owners' IDs."""
    keys: dict[str, list[str]] = {}
    now = invocation.terminal.now()
    for item in invocation.client.collect(path_of("api-keys")).items:
        key = decode(item, ApiKeyView)
        if key.owner and (key.expires_at is None or key.expires_at > now):
            keys.setdefault(key.owner, []).append(f"{key.name} ({key.id})")
    return keys


def _enable(collection: str, metavar: str, word: str) -> click.Command:
    line = f"Enable disabled {word}s. Lists the API keys that work again."

    @click.command("enable", help=line)
    @click.argument("names", metavar=f"{metavar}...", nargs=-1, required=True)
    @pass_invocation
    def command(invocation: Invocation, names: tuple[str, ...]) -> None:
        client, terminal = invocation.client, invocation.terminal
        keys = valid_keys(invocation)

        def enable(name: str) -> None:
            account = client.patch(path_of(collection, name), {"disabled": False}).decode(UserView)
            terminal.print(f"{name} enabled")
            if own := keys.get(account.id):
                terminal.tell(
                    f"these API keys of {name} work again: {', '.join(own)}; "
                    "delete any that may be compromised with novacron api-key rm ID"
                )

        for_each(names, enable)

    return command


def meant_place(
    invocation: Invocation, *, tenant: str | None, cluster: bool, cell: str | None, all_cells: bool
) -> tuple[dict[str, str | None], str]:
    """Return where a role holds, as fields of a request and in words. Raises UsageError."""
    if cell is None and not all_cells:
        where = meant_tenant(invocation, tenant, cluster=cluster)
        return {"tenant": where}, where or "the whole cluster"
    if tenant or cluster or (cell is not None and all_cells):
        raise click.UsageError(
            "--in, --cluster, --cell and --all-cells are mutually exclusive; a role in a tenant "
            "counts in that tenant's cells (novacron tenant set TENANT --cells)"
        )
    # The hub grants it, whichever cell the environment chooses.
    invocation.work_in("")
    cell = ALL_CELLS if cell is None else cell
    return {"cell": cell}, _cells(cell)


def meant_tenant(invocation: Invocation, tenant: str | None, *, cluster: bool) -> str | None:
    """Return the tenant that is meant; None for the whole cluster. Raises UsageError."""
    if tenant and cluster:
        raise click.UsageError("--in and --cluster are mutually exclusive")
    meant = tenant or invocation.tenant
    if cluster or meant:
        return None if cluster else meant
    raise click.UsageError("specify --in TENANT or --cluster")
