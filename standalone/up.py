"""Implements `novacron up`: runs a cluster with this machine's libvirt until Ctrl-C.

Guests belong to libvirt: they keep running when the cluster stops, and the next run finds them.
Existing domains are counted but not changed.
"""

from __future__ import annotations

import contextlib
import fcntl
import signal
import sys
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from controlplane.cli.core.client import Client
from controlplane.cli.core.context import EVERY_TENANT
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.terminal import Terminal
from shared.errors import NovacronError
from standalone import container_guest, parts
from standalone.cell import Record, read_record
from standalone.joining import admit
from standalone.layout import Layout, is_installed, layout_for
from standalone.local_vault import LocalVault, vault_users
from standalone.ports import in_use
from standalone.preparation import CellOptions, prepare, refuse_proxmox
from standalone.programs import Programs
from standalone.python_env import readable_environment
from standalone.welcome import READY_LIMIT_S, connected, greet, is_connected

POLL_S = 1.0


def run(terminal: Terminal, environ: Mapping[str, str], options: CellOptions) -> None:
    """Run the cluster until it is asked to stop. Raises CliError with all problems found."""
    layout = layout_for(environ)
    refuse_proxmox(layout)
    if layout.is_system and is_installed():
        terminal.print(
            "This machine's cluster runs as systemd services: systemctl status novacron-agent"
        )
        return
    interrupt_on_signals()
    with locked(layout) as is_locked:
        if not is_locked:
            record = read_record(layout)
            where = "" if record is None else f": {record.url}"
            terminal.print(f"NovaCron is already running here{where}")
            return
        record = prepare(layout, options, terminal.tell)
        python = readable_environment() / "bin" / "python" if layout.is_system else sys.executable
        programs = Programs(layout.log_dir, terminal.tell)
        try:
            _start(layout, record, programs, Path(python), terminal)
            with connected(layout, record, terminal) as client:
                vault = LocalVault(layout, record, client, terminal.tell)
                _start_vault(layout, vault, programs, Path(python), options)
            greet(layout, record, terminal, environ, Path(python))
            with contextlib.suppress(KeyboardInterrupt):
                terminal.print(
                    f"Use another terminal for these commands. Logs: {layout.log_dir}\n"
                    "Ctrl-C stops the control plane; VMs keep running."
                )
                container_guest.build_in_background(layout, Path(python), terminal.tell)
                while True:
                    time.sleep(POLL_S)
                    programs.supervise()
            if layout.vault_record.exists():
                with connected(layout, record, terminal, EVERY_TENANT) as client:
                    await_vault_unused(client, programs, terminal)
        finally:
            # Ignore further signals, so that all programs are stopped in order.
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                signal.signal(number, signal.SIG_IGN)
            programs.end()
        terminal.print(
            "The control plane has stopped; VMs keep running. `novacron up` starts it again."
        )


def _start(
    layout: Layout, record: Record, programs: Programs, python: Path, terminal: Terminal
) -> None:
    """Start etcd, replica and agent, each after the previous one is ready."""
    terminal.tell("starting etcd, the control plane and this machine's agent")
    programs.start(parts.member(layout, record))
    programs.wait_until(parts.MEMBER, lambda: bool(in_use([record.ports.member])), READY_LIMIT_S)
    programs.start(parts.replica(layout, python))
    with connected(layout, record, terminal) as client:
        programs.wait_until(parts.REPLICA, lambda: _answers(client), READY_LIMIT_S)
        admit(layout, record, client, python)
        terminal.tell(f"the API is up at {record.url}; the agent is checking libvirt's features")
        programs.start(parts.agent(layout, python))
        programs.wait_until(parts.AGENT, lambda: is_connected(record), READY_LIMIT_S)


def _start_vault(
    layout: Layout, vault: LocalVault, programs: Programs, python: Path, options: CellOptions
) -> None:
    """Start the vault if possible; the cluster also runs without it."""
    try:
        if vault.prepare(python, is_requested=options.vault):
            port = vault.port
            programs.start(parts.vault(layout, python))
            programs.wait_until(parts.VAULT, lambda: bool(in_use([port])), READY_LIMIT_S)
            vault.ensure_target()
    except (NovacronError, OSError) as error:
        programs.stop(parts.VAULT)
        vault.report_absence(error)


def await_vault_unused(client: Client, programs: Programs, terminal: Terminal) -> None:
    """Keep the cluster running while a guest may need its vault, or until another Ctrl-C."""
    with contextlib.suppress(KeyboardInterrupt):
        if not (reasons := vault_users(client)):
            return
        with contextlib.suppress(OSError):  # the terminal may be closed
            terminal.tell("\n".join((*reasons, "Waiting. Another Ctrl-C may pause these guests.")))
        while vault_users(client):
            time.sleep(POLL_S)
            programs.supervise()


def interrupt_on_signals() -> None:
    """Treat SIGTERM and a closed terminal like Ctrl-C."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # as nohup has it
        signal.signal(signal.SIGHUP, signal.default_int_handler)


@contextlib.contextmanager
def locked(layout: Layout) -> Iterator[bool]:
    """Lock the cluster for the length of the block; yield False if another process runs it."""
    layout.run_dir.mkdir(parents=True, exist_ok=True)
    with (layout.run_dir / "up.lock").open("wb") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            yield False
        else:
            yield True


def _answers(client: Client) -> bool:
    try:
        client.get_once("/readyz")
    except CliError:
        return False
    return True
