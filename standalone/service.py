"""Installs the cluster as systemd services, with the same units as the Ansible roles.

This implements `novacron up --install` and `--uninstall`. Neither affects guests or stored data.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.terminal import Terminal
from shared.runtime import durable_files, timeouts
from standalone.cell import Record
from standalone.joining import admit
from standalone.layout import SERVICES, SYSTEM, Layout, is_installed, unit_file
from standalone.parts import member_settings
from standalone.preparation import UNITS, CellOptions, prepare, refuse_proxmox
from standalone.programs import POLL_S
from standalone.python_env import PLACE, own_environment
from standalone.welcome import READY_LIMIT_S, connected, greet, is_connected

SYSTEMD = Path("/run/systemd/system")
MEMBER, REPLICA, AGENT = SERVICES
# The units run the environments behind these links; the roles point the links to their own.
LINKS = tuple(PLACE.parents[1] / "current" / part for part in ("controlplane", "agent"))
SETTINGS = SYSTEM.member_tls_dir / "settings"
# As in the units.
START_LIMIT_S = 300


def install(terminal: Terminal, environ: Mapping[str, str], options: CellOptions) -> None:
    """Install and start the cluster's services with this version. Raises CliError."""
    _require_systemd()
    refuse_proxmox(SYSTEM)
    was_installed = is_installed()
    if was_installed:
        # The running services occupy the ports. Guests keep running.
        _systemctl("stop", *reversed(SERVICES))
    try:
        record = prepare(SYSTEM, options, terminal.tell)
        _place(SYSTEM, record)
    except BaseException:
        if was_installed:
            _systemctl("start", *SERVICES)
        raise
    _systemctl("daemon-reload")
    _systemctl("enable", "--quiet", *SERVICES)
    terminal.tell("starting etcd and the control plane")
    _systemctl("start", MEMBER, REPLICA)
    python = PLACE / "bin" / "python"
    with connected(SYSTEM, record, terminal) as client:
        admit(SYSTEM, record, client, python)
    terminal.tell("starting the agent")
    _systemctl("start", AGENT)
    deadline_s = time.monotonic() + READY_LIMIT_S
    while not is_connected(record):
        if time.monotonic() > deadline_s:
            raise CliError(
                "the agent did not connect to the control plane", f"journalctl -u {AGENT}"
            )
        time.sleep(POLL_S)
    greet(SYSTEM, record, terminal, environ, python)
    terminal.print(
        f"The cluster runs as systemd services and starts at boot: "
        f"systemctl status {' '.join(SERVICES)}\n"
        "`novacron up --uninstall` removes them; VMs keep running."
    )


def uninstall(terminal: Terminal) -> None:
    """Stop and remove the cluster's services. Raises CliError."""
    _require_systemd()
    if not is_installed():
        raise CliError("nothing to uninstall: `novacron up --install` has not been run here")
    if any(link.exists() and link.resolve().name != PLACE.name for link in LINKS):
        raise CliError("an Ansible playbook has taken over these services, so they are not removed")
    _systemctl("disable", "--quiet", "--now", *reversed(SERVICES))
    for name in SERVICES:
        unit_file(name).unlink(missing_ok=True)
        set_timeout_factor(unit_file(name), 1)
    for link in LINKS:
        link.unlink(missing_ok=True)
    SETTINGS.unlink(missing_ok=True)
    _systemctl("daemon-reload")
    terminal.print(
        "The services are removed; VMs keep running. The cluster's data is kept: `novacron up` "
        "starts the cluster again."
    )


def _place(layout: Layout, record: Record) -> None:
    environment = own_environment()
    for link in LINKS:
        link.parent.mkdir(parents=True, exist_ok=True)
        link.unlink(missing_ok=True)
        link.symlink_to(os.path.relpath(environment, link.parent))
    settings = member_settings(layout, record)
    text = "".join(f"{name}={value}\n" for name, value in settings.items())
    durable_files.replace(SETTINGS, text.encode(), 0o644)
    for name in SERVICES:
        shutil.copyfile(UNITS / f"{name}.service", unit_file(name))
        set_timeout_factor(unit_file(name), timeouts.TIMEOUT_FACTOR)


def set_timeout_factor(unit: Path, factor: int) -> None:
    """Give a service the factor of its time limits, in a drop-in file; 1 needs none."""
    drop_in = Path(f"{unit}.d", "timeout-factor.conf")
    if factor == 1:
        drop_in.unlink(missing_ok=True)
        return
    drop_in.parent.mkdir(exist_ok=True)
    settings = f"Environment={timeouts.VARIABLE}={factor}\nTimeoutStartSec={START_LIMIT_S * factor}"
    durable_files.replace(drop_in, f"[Service]\n{settings}\n".encode(), 0o644)


def _require_systemd() -> None:
    if not SYSTEMD.exists():
        raise CliError(
            "systemd is not running on this machine", "novacron up, which does not need systemd"
        )
    if os.geteuid() != 0:
        raise CliError("only root can install or remove services", "sudo novacron up --install")


def _systemctl(*words: str) -> None:
    done = subprocess.run(("systemctl", *words), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise CliError(f"systemctl {' '.join(words)}: {done.stderr.strip()}", "journalctl -xe")
