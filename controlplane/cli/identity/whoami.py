"""Implements `novacron whoami`, which shows the caller's account, tenant and roles."""

from __future__ import annotations

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.listing import show_one
from controlplane.cli.identity.roles import describe_logins
from sdk.views.login import MeView

_KINDS = {
    "user": "user",
    "service-account": "service account",
    "token": "token from novacron init",
}


@click.command()
@output_option
@pass_invocation
def whoami(invocation: Invocation, form: str | None) -> None:
    """Show your account, and your roles in each tenant."""
    show_one(invocation, invocation.output(form), path_of("me"), MeView, _fields)


def _fields(me: MeView) -> list[tuple[str, str]]:
    roles = [f"{tenant.role} in {tenant.name}" for tenant in me.tenants]
    if me.cluster_role:
        roles.insert(0, f"{me.cluster_role} in the whole cluster")
    return [
        ("Name", me.name),
        ("Kind", _KINDS.get(me.kind, me.kind)),
        ("Tenant", me.tenant_name or me.tenant or out.NOTHING),
        ("Roles", "\n".join(roles) or "none: ask an administrator for one"),
        *([("Plan-only", "yes: only reads and dry runs")] if me.plan_only else []),
        *([("Logged in with", me.provider)] if me.provider else []),
        *describe_logins(me.logins),
        *([("Password", "yes" if me.has_password else "no")] if me.logins else []),
        *([("Two-factor", "yes" if me.second_factor else "no")] if me.kind == "user" else []),
        ("Valid until", "no expiry" if me.expires_at is None else out.stamp(me.expires_at)),
    ]
