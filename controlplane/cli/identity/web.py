"""Implements `novacron web`: a link that logs a browser in to the web console."""

from __future__ import annotations

from collections.abc import Mapping

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.login_link import new_link


@click.command()
@click.option(
    "--open",
    "opens",
    is_flag=True,
    help="Also open the link in a local browser. Other users of this machine may briefly see it.",
)
@output_option
@pass_invocation
def web(invocation: Invocation, opens: bool, form: str | None) -> None:
    """Print a one-time login link for the web console.

    The link expires after five minutes. The browser session has the permissions of this login, and
    lasts twelve hours or until you log out.
    """
    terminal, output = invocation.terminal, invocation.output(form)
    link = new_link(invocation.client)
    if output.form is out.Format.JSON:
        output.json(invocation.results()[0])
    else:
        terminal.print(link.url)
    terminal.tell(f"the link works once, until {out.stamp(link.expires_at)}")
    if not link.url.startswith(f"{(asked := invocation.client.address)}/"):
        terminal.tell(f"if your browser cannot reach that host, begin the link with {asked}")
    if opens and not _open(link.url, invocation.environ):
        terminal.tell("this machine has no graphical browser: open the link on another machine")


def _open(url: str, environ: Mapping[str, str]) -> bool:
    """Open a URL in the user's browser; return False if there is none with windows."""
    # Imported here, so that other commands start faster.
    import webbrowser

    try:
        browser = webbrowser.get()
    except webbrowser.Error:
        return False
    # Browsers for terminals are of this very type. They run no scripts, which the console needs.
    if type(browser) is webbrowser.GenericBrowser and "BROWSER" not in environ:
        return False
    return browser.open(url)
