"""Logs in the user who started a cluster, and prints its addresses and the first steps."""

from __future__ import annotations

import contextlib
import http.client
import os
import random
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from msgspec.structs import replace

from controlplane.cli.core.client import Client, decode, path_of
from controlplane.cli.core.context import ClientContext
from controlplane.cli.core.errors import ApiProblem, CliError
from controlplane.cli.core.login_link import browser_step
from controlplane.cli.core.terminal import Terminal
from sdk.views.backup import BackupTargetView
from sdk.views.node import NodeView
from shared.runtime.timeouts import TIMEOUT_FACTOR
from standalone.cell import Record
from standalone.layout import SYSTEM, Layout
from standalone.login import log_in
from standalone.ports import LOOPBACK

# Allows for a slow disk and a large store that has to be read first.
READY_LIMIT_S = 120.0 * TIMEOUT_FACTOR
ANSWER_LIMIT_S = 5.0 * TIMEOUT_FACTOR
IN_SESSION = b"novacron_agent_session_connected 1.0"
FIRST_STEPS = """\
To list VMs:
  novacron vm ls
To create a VM with SSH access (`novacron image catalog` lists other distributions):
  novacron image import debian-13
  novacron network create nat --nat --subnet 10.77.1.0/24
  novacron vm create web-1 --vcpus 1 --memory 1GiB --image debian-13 --nic nat \
--ssh-key ~/.ssh/id_ed25519.pub
  ssh debian@ADDRESS    # `vm create` prints this command"""
BRIDGE_FIREWALL = """\
Security groups need the bridge firewall, which sends all bridged traffic through iptables:
  {command}"""
FIRST_BACKUP = """\
To back it up to {directory}:
  novacron backup run web-1
The backups' passphrase is in {passphrase}.
Save a copy on another machine: backups cannot be read without it."""


def greet(
    layout: Layout,
    record: Record,
    terminal: Terminal,
    environ: Mapping[str, str],
    python: Path,
) -> None:
    """Log the user in, and print the cluster's addresses and the first steps."""
    with connected(layout, record, terminal) as client:
        node = client.get_as(NodeView, path_of("nodes", record.name))
        targets = client.collect(path_of("backup-targets")).items
        in_browser = _in_browser(client)
    try:
        log_in(environ, _context(layout, record), python)
    except (CliError, OSError, subprocess.SubprocessError) as error:
        terminal.tell(
            f"you are not logged in ({error}); log in with: novacron login --endpoint {record.url} "
            f"--ca {layout.tls_dir / 'ca.crt'} --token-file {layout.pki_dir / 'admin.token'}"
        )
    others = len(node.foreign_domains)
    outer = "" if record.address == LOOPBACK else f", from other machines {record.outer_url}"
    terminal.print(f"NovaCron runs on {record.name}: {record.url}{outer}")
    if others:
        terminal.print(
            f"{others} existing {'domain is' if others == 1 else 'domains are'} not managed; "
            f"`novacron node adopt {record.name} --dry-run` shows how to adopt them"
        )
    terminal.print(FIRST_STEPS)
    if node.inventory is not None and not node.inventory.filters_bridges:
        once = f"sudo {python} -m agent filter-bridges    # again after each boot"
        always = "sudo systemctl enable --now novacron-bridge-firewall"
        terminal.print(BRIDGE_FIREWALL.format(command=always if layout == SYSTEM else once))
    if any(decode(target, BackupTargetView).url == str(layout.target_dir) for target in targets):
        terminal.print(
            FIRST_BACKUP.format(directory=layout.target_dir, passphrase=layout.passphrase_file)
        )
    terminal.print(in_browser)
    scripts = python.parent
    path = environ.get("PATH", "")
    if str(scripts) not in path.split(os.pathsep) and not shutil.which("novacron", path=path):
        terminal.print(f"The command is in {scripts}: export PATH={scripts}:$PATH")


@contextlib.contextmanager
def connected(
    layout: Layout, record: Record, terminal: Terminal, tenant: str = ""
) -> Iterator[Client]:
    """Yield a client that acts as the cluster's first administrator."""
    with client_of(replace(_context(layout, record), tenant=tenant), terminal) as client:
        yield client


@contextlib.contextmanager
def client_of(context: ClientContext, terminal: Terminal) -> Iterator[Client]:
    """Yield a client that is logged in as a context says."""
    client = Client(context, terminal, random.SystemRandom())
    try:
        yield client
    finally:
        client.close()


def _in_browser(client: Client) -> str:
    """Return how to log in with a browser; before the end of an upgrade there are no links."""
    try:
        return browser_step(client)
    except ApiProblem as refused:
        return f"No login link is available yet: {refused}"


def _context(layout: Layout, record: Record) -> ClientContext:
    return ClientContext(
        endpoints=(record.url,),
        ca=(layout.tls_dir / "ca.crt").read_text(),
        token=(layout.pki_dir / "admin.token").read_text().strip(),
    )


def is_connected(record: Record) -> bool:
    """Return whether the agent is connected to the control plane, according to its metrics."""
    connection = http.client.HTTPConnection(LOOPBACK, record.ports.metrics, timeout=ANSWER_LIMIT_S)
    try:
        connection.request("GET", "/metrics")
        return IN_SESSION in connection.getresponse().read()
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()
