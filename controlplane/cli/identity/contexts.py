"""Implements `novacron context`: the saved logins, for several cells or accounts."""

from __future__ import annotations

import click
import msgspec
from msgspec.structs import replace

from controlplane.cli.core import output as out
from controlplane.cli.core.context import (
    DEFAULT_CONTEXT,
    ClientContext,
    ConfigFile,
    changing,
    check_tenant,
    chosen_name,
    config_path,
    load_config,
    save_config,
    with_context,
)
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.output import Format, Table


@click.group()
def context() -> None:
    """List, switch and delete saved logins."""


@context.command("ls")
@output_option
@pass_invocation
def list_contexts(invocation: Invocation, form: str | None) -> None:
    """List saved logins; a star marks the current one."""
    config = load_config(config_path(invocation.environ))
    output = invocation.output(form)
    if output.form is Format.NAME:
        output.names(sorted(config.contexts))
    elif output.form is Format.JSON:
        items = [_public(config, name) for name in sorted(config.contexts)]
        output.json(msgspec.json.encode({"items": items}))
    else:
        output.table(_table(config))


@context.command("use")
@click.argument("name", metavar="CONTEXT", required=False)
@click.option("--tenant", metavar="NAME", help="Work in this tenant by default; '' for your own.")
@pass_invocation
def use_context(invocation: Invocation, name: str | None, tenant: str | None) -> None:
    """Switch to a saved login, or set its tenant."""
    if name is None and tenant is None:
        raise click.UsageError("specify a CONTEXT, or a tenant with --tenant")
    path = config_path(invocation.environ)
    with changing(path) as config:
        chosen = chosen_name(config, invocation.environ, name or invocation.context_name)
        known = config.contexts.get(chosen, ClientContext())
        if tenant is not None:
            known = replace(known, tenant=check_tenant(tenant))
        current = chosen if name else config.current
        save_config(path, replace(with_context(config, chosen, known), current=current))
    where = f", tenant {known.tenant}" if known.tenant else ""
    invocation.terminal.print(f"context {chosen!r}{where}")


@context.command("rm")
@click.argument("names", metavar="CONTEXT...", nargs=-1, required=True)
@click.option("--yes", is_flag=True, expose_value=False, help="Do not ask for confirmation.")
@pass_invocation
def remove_contexts(invocation: Invocation, names: tuple[str, ...]) -> None:
    """Delete saved logins from this machine. `novacron logout` also ends a user's session."""
    path = config_path(invocation.environ)
    with changing(path) as config:
        for name in names:
            chosen_name(config, {}, name)
        left = {name: each for name, each in config.contexts.items() if name not in names}
        current = config.current
        if current in names:
            current = min(left, default=DEFAULT_CONTEXT)
        save_config(path, ConfigFile(current=current, contexts=left))
    for name in names:
        invocation.terminal.print(f"context {name!r} deleted")
    if config.current in names and left:
        invocation.terminal.tell(f"the current context is now {current!r}")


def _table(config: ConfigFile) -> Table:
    rows = tuple(
        (
            "*" if name == config.current else "",
            name,
            _account(known),
            known.tenant or out.NOTHING,
            ",".join(known.endpoints) or out.NOTHING,
        )
        for name, known in sorted(config.contexts.items())
    )
    return Table(("", "NAME", "ACCOUNT", "TENANT", "ENDPOINTS"), rows)


def _account(known: ClientContext) -> str:
    if known.login is not None:
        return known.login.user
    return "a token" if known.token else "logged out"


def _public(config: ConfigFile, name: str) -> dict[str, object]:
    """Return a saved login without its tokens."""
    known = config.contexts[name]
    return {
        "name": name,
        "current": name == config.current,
        "user": None if known.login is None else known.login.user,
        "tenant": known.tenant or None,
        "endpoints": known.endpoints,
    }
