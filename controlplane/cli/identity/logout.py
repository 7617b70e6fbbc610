"""Implements `novacron logout`, which ends a user's session and deletes the saved token."""

from __future__ import annotations

from contextlib import closing
from http import HTTPStatus

import click
from msgspec.structs import replace

from controlplane.cli.core.client import Client, path_of
from controlplane.cli.core.context import (
    ClientContext,
    changing,
    chosen_name,
    config_path,
    load_config,
    save_config,
    with_context,
)
from controlplane.cli.core.errors import ApiProblem, CliError, NotLoggedIn
from controlplane.cli.core.invocation import Invocation, pass_invocation
from controlplane.cli.core.output import printable
from controlplane.cli.core.terminal import Terminal
from sdk.views.login import MeView, ProviderLogOutView


@click.command()
@click.option(
    "--at-provider/--only-here",
    default=None,
    help="Also print your identity provider's logout URL.  "
    "[default: ask; --only-here without a terminal]",
)
@pass_invocation
def logout(invocation: Invocation, at_provider: bool | None) -> None:
    """End your session, or delete the saved token.

    The saved login keeps its endpoints and CA. To log in again, run `novacron login` with --user
    NAME or --provider NAME.
    """
    path = config_path(invocation.environ)
    config = load_config(path)
    name = chosen_name(config, invocation.environ, invocation.context_name)
    context = config.contexts.get(name, ClientContext())
    if not context.token and context.login is None:
        raise NotLoggedIn("no login is saved")
    page = None
    # The access token of a program's login has three parts, an API key has one.
    is_session = context.login is not None or context.token.count(".") == 2
    if is_session:
        with closing(invocation.client_of(replace(context, tenant=""))) as client:
            # First: only the session knows its provider.
            page = _provider_page(invocation.terminal, client, at_provider)
            _end_session(invocation.terminal, client)
    with changing(path) as config:
        left = replace(config.contexts.get(name, context), token="", login=None)
        save_config(path, with_context(config, name, left))
    invocation.result = {"name": name, "provider_logout_url": page}
    if context.login is None:
        invocation.terminal.print(f"the token of context {name!r} was deleted from this machine")
    else:
        invocation.terminal.print(f"{context.login.user} is logged out of context {name!r}")
    if not is_session:
        invocation.terminal.tell(
            "it remains valid until it expires or is deleted with novacron api-key rm"
        )
    if page is not None:
        invocation.terminal.print(f"to log out at the provider too, open {printable(page)}")


def _provider_page(terminal: Terminal, client: Client, wanted: bool | None) -> str | None:
    """Return where the user logs out at their provider, if they want to and it has such a page."""
    if wanted is False or (wanted is None and not terminal.stdin_is_tty):
        return None
    provider = page = None
    try:
        provider = client.get_once(path_of("me")).decode(MeView).provider
        if provider is not None:
            page = client.get_as(ProviderLogOutView, path_of("me", "provider-logout")).url
    except CliError as error:
        if wanted or provider:
            terminal.tell(f"you are still logged in at the provider: {printable(str(error))}")
        return None
    if page is None and wanted:
        terminal.tell("this login has no provider with a logout page")
    while page is not None and wanted is None:
        typed = terminal.ask(f"Log out only here, or at {provider} too? [here/too]")
        wanted = {"here": False, "h": False, "too": True, "t": True}.get(typed.strip().lower())
    return page if wanted else None


def _end_session(terminal: Terminal, client: Client) -> None:
    """End the session; one that cannot be ended at present only loses its tokens here."""
    try:
        client.delete(path_of("sessions", "current"))
    except NotLoggedIn:
        pass  # it has ended already
    except CliError as error:
        ended = isinstance(error, ApiProblem) and error.problem.status == HTTPStatus.UNAUTHORIZED
        if not ended:
            terminal.tell(f"the session was not ended: {error}; it expires within a week")
