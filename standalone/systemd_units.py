"""Installs and removes the cluster's systemd units, and the links to the version that they run.

A version is its Python environment, ``/opt/novacron/VERSION/up``, which also contains its units.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from agent import files_unit
from controlplane.cli.core.errors import CliError
from shared.runtime import durable_files, timeouts
from standalone.layout import SERVICES, SYSTEM, VAULT_SERVICE, unit_file
from standalone.python_env import PLACE

MEMBER, REPLICA, AGENT = SERVICES
# The units run the environments behind the links in here; the roles point them to their own.
CURRENT = PLACE.parents[1] / "current"
# Creates the directory for QEMU's sockets at each boot.
TMPFILES = Path(f"/etc/tmpfiles.d/{AGENT}.conf")
# Installed with the agent; only an administrator enables it.
BRIDGE_FIREWALL = "novacron-bridge-firewall"
# Installed with the agent, whose unit starts them.
GUARDS = ("novacron-flush-guard", "novacron-start-guard")
# Installed and enabled with the agent.
HARDWARE = "novacron-hardware"
HARDWARE_SCRIPT = Path(f"/usr/local/lib/novacron/{HARDWARE}.sh")
FILES = "novacron-files"
FILES_PROGRAM = Path(f"/usr/local/lib/novacron/{FILES}.py")
FILES_CONFIG = Path(f"/etc/{FILES}.toml")
# As in the units.
START_LIMIT_S = 300


def place(service: str, environment: Path) -> None:
    """Have a service run a version from its next start on, with that version's unit."""
    units = package_of(environment) / "units"
    durable_files.replace(unit_file(service), (units / f"{service}.service").read_bytes(), 0o644)
    set_timeout_factor(unit_file(service), timeouts.TIMEOUT_FACTOR)
    if service == AGENT:
        _write(TMPFILES, (units / f"{service}.tmpfiles").read_text(encoding="utf-8"))
        for helper in (BRIDGE_FIREWALL, *GUARDS):
            if (unit := units / f"{helper}.service").exists():
                _write(unit_file(helper), unit.read_text(encoding="utf-8"))
            else:
                remove(helper)  # a rollback to a version without it
        _place_triggered(_hardware_files(), units)
        if (units / FILES_PROGRAM.name).exists():
            _write(FILES_CONFIG, files_unit.config_text(SYSTEM.agent_config))
        else:
            FILES_CONFIG.unlink(missing_ok=True)
        _place_triggered(_files_unit_files(), units)
    if service == VAULT_SERVICE:
        _write(_vault_drop_in(), f"[Service]\nReadWritePaths=-{SYSTEM.target_dir.parent}\n")
    if service != MEMBER:
        set_link(link_of(service), Path(os.path.relpath(environment, CURRENT)))
    systemctl("daemon-reload")
    systemctl("enable", "--quiet", service)


def remove(service: str) -> None:
    """Stop a service and remove its unit; its data is kept."""
    if not unit_file(service).exists():
        return
    systemctl("disable", "--quiet", "--now", service)
    link_of(service).unlink(missing_ok=True)
    set_timeout_factor(unit_file(service), 1)
    if service == AGENT:
        TMPFILES.unlink(missing_ok=True)
        for helper in (BRIDGE_FIREWALL, *GUARDS):
            remove(helper)
        _remove_triggered(_hardware_files())
        _remove_triggered(_files_unit_files())
        FILES_CONFIG.unlink(missing_ok=True)
    if service == VAULT_SERVICE:
        _vault_drop_in().unlink(missing_ok=True)
    unit_file(service).unlink()
    systemctl("daemon-reload")


def package_of(environment: Path) -> Path:
    """Return this package's directory in an environment. Raises CliError."""
    for package in environment.glob("lib/python*/site-packages/standalone"):
        return package
    raise CliError(f"NovaCron is not installed in {environment} any more")


def link_of(service: str) -> Path:
    return CURRENT / service.removeprefix("novacron-")


def target_of(link: Path) -> Path | None:
    """Return where a link points, without resolving links above it, such as a moved /opt."""
    return Path(os.path.normpath(link.parent / link.readlink())) if link.is_symlink() else None


def set_link(link: Path, target: Path) -> None:
    """Create or replace a symbolic link atomically."""
    link.parent.mkdir(parents=True, exist_ok=True)
    link.parent.chmod(0o755)
    draft = link.with_name(f".{link.name}.draft")
    draft.unlink(missing_ok=True)
    draft.symlink_to(target)
    draft.replace(link)
    durable_files.sync_directory(link.parent)


def is_taken_over(service: str) -> bool:
    """Return whether a service runs an environment that a playbook has installed."""
    environment = target_of(link_of(service))
    return environment is not None and environment.name != PLACE.name


def set_timeout_factor(unit: Path, factor: int) -> None:
    """Give a service the factor of its time limits, in a drop-in file; 1 needs none."""
    drop_in = Path(f"{unit}.d", "timeout-factor.conf")
    if factor == 1:
        drop_in.unlink(missing_ok=True)
        return
    settings = f"Environment={timeouts.VARIABLE}={factor}\nTimeoutStartSec={START_LIMIT_S * factor}"
    _write(drop_in, f"[Service]\n{settings}\n")


def is_active(service: str) -> bool:
    try:
        systemctl("is-active", "--quiet", service)
    except CliError:
        return False
    return True


def systemctl(*words: str) -> None:
    done = subprocess.run(("systemctl", *words), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise CliError(f"systemctl {' '.join(words)}: {done.stderr.strip()}", "journalctl -xe")


def _hardware_files() -> tuple[Path, Path, Path]:
    service = unit_file(HARDWARE)
    return HARDWARE_SCRIPT, service, service.with_suffix(".timer")


def _files_unit_files() -> tuple[Path, Path, Path]:
    return FILES_PROGRAM, unit_file(f"{FILES}@"), unit_file(FILES).with_suffix(".socket")


def _place_triggered(files: tuple[Path, Path, Path], units: Path) -> None:
    """Install a program, its service, and the timer or socket that starts it."""
    program, _, trigger = files
    if not (units / program.name).exists():
        _remove_triggered(files)  # a rollback to a version without it
        return
    for file in files:
        _write(file, (units / file.name).read_text(encoding="utf-8"))
    systemctl("daemon-reload")
    systemctl("enable", "--quiet", "--now", trigger.name)


def _remove_triggered(files: tuple[Path, Path, Path]) -> None:
    *_, trigger = files
    if trigger.exists():
        systemctl("disable", "--quiet", "--now", trigger.name)
        for file in files:
            file.unlink(missing_ok=True)


def _vault_drop_in() -> Path:
    return Path(f"{unit_file(VAULT_SERVICE)}.d", "directories.conf")


def _write(file: Path, text: str) -> None:
    file.parent.mkdir(exist_ok=True)
    durable_files.replace(file, text.encode(), 0o644)
