"""Asks for links that log a browser in, and shows them below the first steps with a cluster."""

from __future__ import annotations

from controlplane.cli.core.client import Client, path_of
from sdk.views.login import LoginLinkView


def new_link(client: Client) -> LoginLinkView:
    """Return a new link that logs a browser in as the client. Raises CliError."""
    return client.post(path_of("login-links")).decode(LoginLinkView)


def browser_step(client: Client) -> str:
    """Return two lines of text with a new link. Raises CliError."""
    return (
        "Web console (single-use link, valid for 5 minutes; `novacron web` prints a new one):\n"
        f"  {new_link(client).url}"
    )
