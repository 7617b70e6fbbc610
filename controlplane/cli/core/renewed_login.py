"""Renews the access token of a user's saved login, once for all commands that use it.

A refresh token works once. So a command renews under the lock of the file, after checking whether
another command already has; and the old refresh token stays there until the answer has arrived,
since the control plane gives it again to a client that missed it.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime, timedelta
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from pathlib import Path

from msgspec.structs import replace

from controlplane.cli.core.client import Client, Response, path_of
from controlplane.cli.core.context import (
    ClientContext,
    SavedLogin,
    changing,
    save_config,
    with_context,
)
from controlplane.cli.core.errors import ApiProblem, CliError, NotLoggedIn, UnexpectedAnswer
from controlplane.cli.core.terminal import Terminal
from sdk.views.login import LoginOptions, SessionTokens

# An access token lasts ten minutes; no request takes as long as this until it is checked.
EARLY = timedelta(minutes=1)


class RenewedLogin:
    """The login of the context ``name`` in the file at ``path``."""

    def __init__(
        self,
        path: Path,
        name: str,
        context: ClientContext,
        login: SavedLogin,
        terminal: Terminal,
        client_with: Callable[[ClientContext, None], Client],
    ) -> None:
        self._path = path
        self._name = name
        self._login = login
        self._terminal = terminal
        # Its requests have no token: the refresh token is in the body.
        self._replicas = ClientContext(endpoints=context.endpoints, ca=context.ca)
        self._client_with = client_with

    def token(self) -> str:
        """Return a valid access token. Raises NotLoggedIn, and what a client raises."""
        if self._ends(self._login):
            self._login = self._renewed()
        return self._login.access_token

    def _ends(self, login: SavedLogin) -> bool:
        return login.expires_at - self._terminal.now() < EARLY

    def _renewed(self) -> SavedLogin:
        with changing(self._path) as config:
            context = config.contexts.get(self._name, ClientContext())
            login = context.login
            if login is None or login.user != self._login.user:
                raise NotLoggedIn(
                    f"{self._login.user} was logged out by another command",
                    f"novacron login --user {self._login.user}, or --provider NAME",
                )
            if self._ends(login):
                login = self._ask(login)
                renewed = replace(context, login=login)
                save_config(self._path, with_context(config, self._name, renewed))
            return login

    def _ask(self, login: SavedLogin) -> SavedLogin:
        client = self._client_with(self._replicas, None)
        try:
            answer = client.post(
                path_of("sessions", "actions", "renew"), {"refresh_token": login.refresh_token}
            )
        except ApiProblem as error:
            if error.problem.status != HTTPStatus.UNAUTHORIZED:
                raise
            # The file does not say how the login began: commands of 0.5 refuse a further field.
            login_commands = (*provider_logins(client), f"novacron login --user {login.user}")
            raise NotLoggedIn(
                f"the session of {login.user} has expired or was revoked",
                ", or ".join(login_commands),
            ) from error
        finally:
            client.close()
        return login_of(answer, self._terminal.now())


def provider_logins(client: Client) -> list[str]:
    """Return the login command for each identity provider; none if the request fails."""
    try:
        options = client.get_once(path_of("login-options")).decode(LoginOptions)
    except CliError:
        return []
    return [f"novacron login --provider {provider.name}" for provider in options.providers]


def login_of(answer: Response, now: datetime) -> SavedLogin:
    """Return the login in a response. Raises UnexpectedAnswer if it has no tokens."""
    view = answer.decode(SessionTokens)
    if view.access_expires_at is None or not view.access_token or not view.refresh_token:
        raise UnexpectedAnswer("the response to the login has no tokens")
    return SavedLogin(
        user=view.user_name,
        access_token=view.access_token,
        expires_at=view.access_expires_at + (now - _sent_at(answer, now)),
        refresh_token=view.refresh_token,
    )


def _sent_at(answer: Response, now: datetime) -> datetime:
    """Return the time of a response by the replica's clock, which may differ from this one."""
    try:
        return parsedate_to_datetime(answer.headers.get("date", ""))
    except ValueError:
        return now
