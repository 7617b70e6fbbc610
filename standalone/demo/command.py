"""Runs the sample cluster until Ctrl-C, logs the user in, and prints what to try."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import logging
import secrets
from collections.abc import Iterator, Mapping
from datetime import timedelta
from functools import partial

from msgspec.structs import replace

from controlplane.cli.core.client import path_of
from controlplane.cli.core.context import (
    ClientContext,
    ConfigFile,
    changing,
    config_path,
    forget,
    load_config,
    parse_endpoint,
    save_config,
)
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.login_link import browser_step
from controlplane.cli.core.terminal import Terminal
from controlplane.features.traces.settings import TraceExport, TraceSettings, trace_export
from sdk.views.account import NewApiKeyView
from sdk.views.login import SessionTokens
from shared.errors import ConfigInvalid
from standalone.demo.builder import HISTORY_DAYS
from standalone.demo.clock import DemoClock, SkippingLoop
from standalone.demo.cluster import CELL, sample_setup
from standalone.demo.topics.federation import ADMIN, MIGRATE, with_member_cell
from standalone.demo.topics.saved_views import PREFERENCES
from standalone.demo.topics.tenants import MEMBER
from standalone.demo.topics.updates import ROLL
from standalone.ports import in_use
from standalone.simulated import Login, serve_cluster
from standalone.simulated_up import context_of, stop_on_signal
from standalone.welcome import client_of

CONTEXT = "demo"
# These would send the suggested commands to another cluster or tenant.
OVERRIDES = ("NOVACRON_ENDPOINT", "NOVACRON_TOKEN", "NOVACRON_CA", "NOVACRON_TENANT")
COMMANDS = (
    "novacron vm list",
    "novacron vm create web-1 --template tiny",
    "novacron vm migrate web-1",
    "novacron backup run web-1",
    "novacron backup restore $(novacron backup list --vm web-1 -o name) --name web-2",
    "novacron template create web --from-vm web-1 --clean",
    "novacron vm export web-1 web-1.ova",
    MIGRATE,
    ROLL,
    "novacron forecast",
)
WELCOME = """\
The sample cluster is running at {url}
Its nodes and VMs are simulated, and its history is generated.

{browser}
The browser warns about the certificate, which the cluster's own CA issued.
To see a tenant member's view, log in as {member} with the password {password}

Try in another terminal:
{commands}

Ctrl-C stops the sample cluster and discards it."""


def run(terminal: Terminal, environ: Mapping[str, str], port: int) -> None:
    """Run the cluster until a signal stops it; port 0 picks a free port. Raises CliError."""
    if port and in_use([port]):
        raise CliError(
            f"port {port} is in use or not permitted",
            "novacron demo --port 0, which picks a free port",
        )
    load_config(config_path(environ))  # reports an invalid file before the slow part
    try:
        traces = trace_export(TraceSettings(), environ, "in the environment")
    except ConfigInvalid as error:
        raise CliError(str(error), "correct these variables, or unset them") from error
    is_ready = False
    terminal.tell("creating the sample cluster and six months of history")
    logging.disable(logging.WARNING)
    clock, password = DemoClock(timedelta(days=HISTORY_DAYS)), secrets.token_hex(8)
    with contextlib.ExitStack() as cleanup:

        def ready(login: Login) -> None:
            nonlocal is_ready
            is_ready = True
            context = _admin_context(context_of(login), terminal, password)
            selection = cleanup.enter_context(temporary_login(environ, context))
            with client_of(context, terminal) as client:
                browser = browser_step(client)
            commands = "\n".join(f"  {command}" for command in (*selection, *COMMANDS))
            terminal.print(
                WELCOME.format(
                    url=login.url,
                    browser=browser,
                    member=MEMBER,
                    password=password,
                    commands=commands,
                )
            )

        async def serve() -> None:
            setup = sample_setup(clock, port, password)
            setup.adapters[TraceExport] = replace(traces, is_paused=lambda: not is_ready)
            async with contextlib.AsyncExitStack() as member:
                setup = with_member_cell(setup, clock, member, password)
                await serve_cluster(setup, stop_on_signal(), ready)

        with asyncio.Runner(loop_factory=partial(SkippingLoop, clock)) as runner:
            runner.run(serve())


def _admin_context(first: ClientContext, terminal: Terminal, password: str) -> ClientContext:
    """Return a login with an API key of the administrator: the first token counts in no member."""
    with client_of(first, terminal) as client:
        proof = {"user": ADMIN, "password": password}
        session = client.post(path_of("sessions"), proof).decode(SessionTokens)
    assert session.access_token is not None, "only browsers get a cookie instead"
    with client_of(replace(first, token=session.access_token), terminal) as client:
        key = client.post(path_of("api-keys"), {"name": "terminal"}).decode(NewApiKeyView)
        client.put(path_of("me", "preferences"), PREFERENCES)
    return replace(first, token=key.token)


@contextlib.contextmanager
def temporary_login(environ: Mapping[str, str], context: ClientContext) -> Iterator[list[str]]:
    """Save a context for the length of the block, and yield the shell commands that select it.

    The context gets an unused name, and becomes the current one only if there is none.
    """
    path = config_path(environ)
    with changing(path) as config:
        others = {
            name: saved for name, saved in config.contexts.items() if not _is_stale(saved, context)
        }
        names = itertools.chain([CONTEXT], (f"{CONTEXT}-{number}" for number in itertools.count(2)))
        name = next(name for name in names if name not in others)
        current = config.current if config.current in others else name
        save_config(path, ConfigFile(current=current, contexts={**others, name: context}))
    selection = [f"unset {variable}" for variable in OVERRIDES if environ.get(variable)]
    if (environ.get("NOVACRON_CONTEXT") or current) != name:
        selection.append(f"export NOVACRON_CONTEXT={name}")
    try:
        yield selection
    finally:
        forget(path, name, context, config.current)


def _is_stale(saved: ClientContext, new: ClientContext) -> bool:
    """Return whether a saved context was left behind by a demo that was killed."""
    if not saved.token.startswith(f"nck_key-{CELL}"):
        return False
    ports = (parse_endpoint(url).port for url in saved.endpoints)
    return saved.endpoints == new.endpoints or not in_use(ports)
