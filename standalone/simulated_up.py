"""Implements `novacron up --simulated`: runs a simulated cluster until Ctrl-C."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import signal
from collections.abc import Iterator, Mapping

from controlplane.cli.core.context import ClientContext, config_path, forget, load_config, remember
from controlplane.cli.core.login_link import browser_step
from controlplane.cli.core.terminal import Terminal
from standalone.first_template import make_first_template
from standalone.simulated import Login, Ready, serve
from standalone.simulated_source import SOURCE_URL
from standalone.welcome import client_of

CONTEXT = "simulated"
FIRST_STEPS = """\
3 simulated nodes are up: {url}
In another terminal:
  novacron node ls
  novacron vm create web-1 --vcpus 1 --memory 192MiB --kernel tiny-kernel --initrd tiny-initrd
  novacron vm ls
  novacron vm migrate web-1
  novacron top
To import VMs from a simulated Proxmox VE:
  novacron network create office --bridge br0
  novacron backup target create main /backups
  novacron import source create old {source}
  novacron import source vms old
{browser}
Ctrl-C stops the cluster and deletes it."""


def run(terminal: Terminal, environ: Mapping[str, str]) -> None:
    """Run the cluster until SIGINT or SIGTERM, then make the user's earlier login current again."""
    # Hides the agents' warnings while the control plane has no leader yet.
    logging.disable(logging.WARNING)
    with contextlib.ExitStack() as ends:

        def ready(login: Login) -> None:
            context = ends.enter_context(_logged_in(environ, login))
            with client_of(context, terminal) as client:
                make_first_template(client)
                browser = browser_step(client)
            terminal.print(FIRST_STEPS.format(url=login.url, source=SOURCE_URL, browser=browser))

        asyncio.run(_until_asked_to_stop(ready))


async def _until_asked_to_stop(ready: Ready) -> None:
    await serve(stop_on_signal(), ready)


def stop_on_signal() -> asyncio.Event:
    """Return an event that is set by Ctrl-C, by SIGTERM, and when the terminal closes."""
    stop, numbers = asyncio.Event(), [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # nohup ignores it
        numbers.append(signal.SIGHUP)
    for number in numbers:
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    return stop


def context_of(login: Login) -> ClientContext:
    return ClientContext(
        endpoints=(login.url,),
        ca=login.ca_file.read_text(),
        token=login.token_file.read_text().strip(),
    )


@contextlib.contextmanager
def _logged_in(environ: Mapping[str, str], login: Login) -> Iterator[ClientContext]:
    """Log the user in to the cluster for the length of the block."""
    path = config_path(environ)
    before = load_config(path).current
    context = context_of(login)
    remember(path, CONTEXT, context)
    try:
        yield context
    finally:
        forget(path, CONTEXT, context, before)
