"""Opens sessions in the terminal: with a password, or by a sign-on at an identity provider."""

from __future__ import annotations

from http import HTTPStatus
from pathlib import Path

import click
from msgspec import Struct

from controlplane.cli.core.client import Client, Response, path_of
from controlplane.cli.core.errors import ApiProblem, CliError, Exit
from controlplane.cli.core.output import printable
from controlplane.cli.core.passwords import ask, read_password
from controlplane.cli.core.terminal import Terminal
from sdk.views.login import SignOnView
from shared.errors import SecondFactorNeeded, SignOnPending, SlowDown

# Both by RFC 8628: the pause if a provider names none, and what slow_down adds to it.
INTERVAL_S = 5
SLOWER_S = 5
# Polls in a row that no replica can answer. The client repeats each for about ten seconds.
OUTAGES_MAX = 6

code_option = click.option(
    "--code", help="Two-factor authentication code.  [default: ask if needed]"
)


class Credentials(Struct, frozen=True):
    """What the command line says of a person; ``password_option`` is the option of the file."""

    user: str | None
    password_file: Path | None
    code: str | None
    password_option: str = "--password-file"


def post_login(client: Client, path: str, body: object) -> Response:
    """Send a step of a login. Raises like ``Client``, without advice on logins and roles."""
    try:
        return client.post(path, body)
    except ApiProblem as error:
        if error.problem.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            error.hint = ""
        raise


def open_with_password(
    terminal: Terminal, client: Client, body: dict[str, object], code: str | None
) -> Response:
    """Open a session; asks for a one-time password if the user has a second factor."""
    if code is None:
        try:
            return post_login(client, path_of("sessions"), body)
        except ApiProblem as error:
            if error.problem.code != SecondFactorNeeded.code:
                raise
        code = ask(terminal, "One-time password", "pass it with --code")
    return post_login(client, path_of("sessions"), body | {"code": code})


def finish_sign_on(
    terminal: Terminal, client: Client, provider: str, pending: SignOnView, given: Credentials
) -> Response:
    """Return the session of a sign-on. Raises UsageError, and what a client raises."""
    body: dict[str, object] = {"sign_on": {"handle": pending.handle}}
    if pending.kind == "directory":
        user = given.user or ask(terminal, f"User name at {provider}", "pass it with --user")
        question = f"Password for {user} at {provider}"
        password = read_password(terminal, given.password_file, question, given.password_option)
        body |= {"user": user, "password": password}
        return open_with_password(terminal, client, body, given.code)
    if given.user or given.password_file or given.code:
        raise click.UsageError(
            f"{provider} is not an LDAP directory, and asks for your credentials in a browser: "
            f"omit --user, {given.password_option} and --code"
        )
    terminal.tell(f"open this page in a browser: {printable(pending.url or '')}")
    terminal.tell(f"and confirm this code there: {printable(pending.user_code or '')}")
    terminal.tell(f"waiting for {provider}; press Ctrl-C to cancel")
    return _await_confirmation(terminal, client, body, pending.interval_s or INTERVAL_S)


def _await_confirmation(
    terminal: Terminal, client: Client, body: dict[str, object], interval_s: int
) -> Response:
    """Poll until the person has confirmed the code; the replica refuses one that has expired."""
    outages = 0
    while True:
        terminal.sleep(interval_s)
        try:
            return post_login(client, path_of("sessions"), body)
        except CliError as error:
            code = error.problem.code if isinstance(error, ApiProblem) else ""
            if code in (SignOnPending.code, SlowDown.code):
                outages = 0
                interval_s += SLOWER_S if code == SlowDown.code else 0
                continue
            outages += 1
            if error.exit_with() is not Exit.UNREACHABLE or outages == OUTAGES_MAX:
                raise
