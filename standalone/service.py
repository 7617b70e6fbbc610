"""Implements `novacron up --install`, `--rollback` and `--uninstall`; none affects guests.

An upgrade backs up the control plane, points the link ``FALLBACK`` to the running version, and
switches replica, agent and vault in that order. Once all of them run, it renames that link to
``PREVIOUS``. A run that finds ``FALLBACK`` therefore continues an upgrade that was killed.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from msgspec.structs import replace

from controlplane.cli.core.context import EVERY_TENANT
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.terminal import Terminal
from shared.errors import NovacronError
from shared.runtime import durable_files
from shared.version import VERSION
from standalone import container_guest, versions
from standalone import systemd_units as units
from standalone.cell import Record, read_record, write_record
from standalone.joining import admit
from standalone.layout import SERVICES, SYSTEM, VAULT_SERVICE, is_installed, unit_file
from standalone.local_vault import LocalVault, vault_users
from standalone.parts import member_settings
from standalone.preparation import CellOptions, prepare, refuse_newer, refuse_proxmox
from standalone.programs import POLL_S
from standalone.python_env import PLACE, own_environment
from standalone.systemd_units import AGENT, MEMBER, REPLICA
from standalone.up import interrupt_on_signals, locked
from standalone.versions import version_of
from standalone.welcome import READY_LIMIT_S, connected, greet, is_connected

SYSTEMD = Path("/run/systemd/system")
SETTINGS = SYSTEM.member_tls_dir / "settings"
# The Debian package keeps the versions to which these links point.
FALLBACK = units.CURRENT / "fallback"
PREVIOUS = units.CURRENT.with_name("previous")


def install(terminal: Terminal, environ: Mapping[str, str], options: CellOptions) -> None:
    """Install the cluster's services, or switch them to this version. Raises CliError."""
    refuse_proxmox(SYSTEM)
    with _managing("--install"):
        refuse_newer(read_record(SYSTEM))
        _check_vault_unused(terminal)
        old = _begin_upgrade(terminal) if is_installed() else None
        with _returning_to(old, terminal):
            record = _install(terminal, options)
        if FALLBACK.is_symlink():
            FALLBACK.replace(PREVIOUS)
        greet(SYSTEM, record, terminal, environ, PLACE / "bin" / "python")
    terminal.print(
        "The cluster runs as systemd services and starts at boot: systemctl status 'novacron-*'\n"
        "`novacron up --uninstall` removes them; VMs keep running."
    )
    if old is not None:
        terminal.print(
            f"Switched from {version_of(old)} to {VERSION}. `sudo novacron up --rollback` returns "
            f"to {version_of(old)}.\nOnce you are satisfied, `{versions.FINALIZE}` enables the "
            "features of a new release, and rules out a rollback to an older release."
        )
    container_guest.build(SYSTEM, PLACE / "bin" / "python", terminal.tell)


def rollback(terminal: Terminal) -> None:
    """Return to the version that ran before the last upgrade. Raises CliError."""
    with _managing("--rollback"):
        link = FALLBACK if FALLBACK.is_symlink() else PREVIOUS
        previous, running = units.target_of(link), units.target_of(units.link_of(REPLICA))
        if previous is None or not is_installed():
            raise CliError(
                "there is no previous version: a rollback undoes only the last upgrade by "
                "`novacron up --install`"
            )
        with connected(SYSTEM, _record(), terminal) as client:
            cluster = versions.read_cluster(client)
        versions.check_rollback(previous, cluster, _why_vault_is_needed(terminal))
        if cluster is None:
            terminal.tell("the control plane is down: cannot check if the upgrade was finalized")
        had_vault = _has_own_vault()
        terminal.tell(f"starting {version_of(previous)}")
        with _returning_to(None if running == previous else running, terminal):
            _activate(previous, with_vault=had_vault and versions.has_vault(previous))
        link.unlink()
    terminal.print(
        f"The cluster runs {version_of(previous)} again; `sudo novacron up --install` switches to "
        f"{VERSION}."
    )
    if had_vault and not versions.has_vault(previous):
        terminal.print(
            f"{version_of(previous)} runs no vault, so backups and restores fail until then. "
            "Existing backups are kept."
        )


def uninstall(terminal: Terminal) -> None:
    """Stop and remove the cluster's services. Raises CliError."""
    with _managing("--uninstall"):
        if not is_installed():
            raise CliError("nothing to uninstall: `novacron up --install` has not been run here")
        _check_vault_unused(terminal)
        _remove_vault()
        for service in reversed(SERVICES):
            units.remove(service)
        for file in (FALLBACK, PREVIOUS, SETTINGS):
            file.unlink(missing_ok=True)
    terminal.print(
        "The services are removed; VMs keep running. The cluster's data and backups are kept: "
        "`novacron up` starts the cluster again."
    )


@contextlib.contextmanager
def _managing(option: str) -> Iterator[None]:
    """Lock the services for the block. Raises CliError if this process may not change them."""
    if not SYSTEMD.exists():
        raise CliError(
            "systemd is not running on this machine", "novacron up, which does not need systemd"
        )
    if os.geteuid() != 0:
        raise CliError("only root can install or remove services", f"sudo novacron up {option}")
    if any(map(units.is_taken_over, SERVICES)):
        raise CliError(
            "an Ansible playbook has taken over these services, so they are not changed",
            "the playbooks `upgrade` and `rollback`",
        )
    interrupt_on_signals()
    with locked(SYSTEM) as is_locked:
        if not is_locked:
            raise CliError("another `novacron up` is running", "stop it, or wait until it ends")
        yield


def _check_vault_unused(terminal: Terminal) -> None:
    if reasons := _why_vault_is_needed(terminal):
        raise CliError("\n  ".join(("this would stop the vault; nothing was changed", *reasons)))


def _why_vault_is_needed(terminal: Terminal) -> list[str]:
    """Return why stopping the vault could pause a guest, and how to do it regardless."""
    if not (_has_own_vault() and units.is_active(VAULT_SERVICE)):
        return []
    with connected(SYSTEM, _record(), terminal, EVERY_TENANT) as client:
        versions.read_cluster(client)  # starts a control plane that a killed run has stopped
        reasons = vault_users(client)
    override = f"to accept that guests pause, first run: sudo systemctl stop {VAULT_SERVICE}"
    return [*reasons, override] if reasons else []


def _begin_upgrade(terminal: Terminal) -> Path | None:
    """Back up a cluster of another version; return the version to start if this one fails."""
    running = units.target_of(units.link_of(REPLICA))
    old = units.target_of(FALLBACK) if running == PLACE else running
    if old is None or old == PLACE:
        FALLBACK.unlink(missing_ok=True)
        return None
    with connected(SYSTEM, _record(), terminal) as client:
        cluster = versions.read_cluster(client)
        if running == PLACE:
            # The interrupted upgrade may have been finalized since.
            return old if cluster is None or versions.can_lead(old, cluster) else None
        versions.check_upgrade(cluster)
        try:
            terminal.tell(f"the control plane is backed up in {versions.back_up(client, cluster)}")
        except (CliError, OSError) as error:
            raise CliError(
                f"nothing was upgraded, because the control plane's backup failed: {error}"
            ) from error
    units.set_link(FALLBACK, old)
    return old


@contextlib.contextmanager
def _returning_to(environment: Path | None, terminal: Terminal) -> Iterator[None]:
    """If the block fails, start that version again; without one, the installed services."""
    was_installed, had_vault = is_installed(), _has_own_vault()
    try:
        yield
    except BaseException as error:
        if environment is None:
            if was_installed:
                with contextlib.suppress(CliError):
                    units.systemctl("start", "--no-block", *SERVICES)
            raise
        version = version_of(environment)
        try:
            _activate(environment, with_vault=had_vault and versions.has_vault(environment))
        except (CliError, OSError) as second:
            raise CliError(
                f"{error}\n{version} did not start again either: {second}\nVMs keep running.",
                "fix the cause (journalctl -u 'novacron-*'), and repeat this command",
            ) from error
        if units.target_of(FALLBACK) == environment:
            FALLBACK.unlink()
        terminal.tell(f"the switch failed, so {version} runs again")
        raise


def _install(terminal: Terminal, options: CellOptions) -> Record:
    if is_installed():
        _stop()
    record = prepare(SYSTEM, options, terminal.tell)
    environment = own_environment()
    settings = "".join(f"{key}={value}\n" for key, value in member_settings(SYSTEM, record).items())
    durable_files.replace(SETTINGS, settings.encode(), 0o644)
    for service in SERVICES:
        units.place(service, environment)
    terminal.tell("starting etcd and the control plane")
    units.systemctl("start", MEMBER, REPLICA)
    with connected(SYSTEM, record, terminal) as client:
        admit(SYSTEM, record, client, environment / "bin" / "python")
        terminal.tell("starting the agent")
        _start_agent(record)
        if not units.is_taken_over(VAULT_SERVICE):
            _install_vault(LocalVault(SYSTEM, record, client, terminal.tell), options)
    return record


def _install_vault(vault: LocalVault, options: CellOptions) -> None:
    """Run this version's vault. A failure is an error only if the vault worked before."""
    was_running = _has_own_vault() and units.is_active(VAULT_SERVICE)
    try:
        python = PLACE / "bin" / "python"
        if not vault.prepare(python, is_requested=options.vault, is_running=was_running):
            _remove_vault()
            return
        units.place(VAULT_SERVICE, PLACE)
        units.systemctl("restart", VAULT_SERVICE)
    except (NovacronError, OSError) as error:
        if was_running:
            raise
        _remove_vault()
        vault.report_absence(error)
    else:
        vault.ensure_target()


def _activate(environment: Path, *, with_vault: bool) -> None:
    """Run a version that has run this cluster before."""
    _stop()
    # The replica last: after a reboot halfway back, nothing may be newer than the replica.
    if with_vault:
        units.place(VAULT_SERVICE, environment)
    else:
        _remove_vault()
    for service in reversed(SERVICES):
        units.place(service, environment)
    record = replace(_record(), version=version_of(environment))
    write_record(SYSTEM, record)
    units.systemctl("start", MEMBER, REPLICA)
    _start_agent(record)
    if with_vault:
        units.systemctl("restart", VAULT_SERVICE)


def _stop() -> None:
    """Stop all services except the vault, from which a guest may be running."""
    for service in reversed(SERVICES):
        if unit_file(service).exists():
            units.systemctl("stop", service)


def _start_agent(record: Record) -> None:
    units.systemctl("start", AGENT)
    deadline_s = time.monotonic() + READY_LIMIT_S
    while not is_connected(record):
        if time.monotonic() > deadline_s:
            raise CliError(
                "the agent did not connect to the control plane", f"journalctl -u {AGENT}"
            )
        time.sleep(POLL_S)


def _has_own_vault() -> bool:
    is_own = SYSTEM.vault_record.exists() and not units.is_taken_over(VAULT_SERVICE)
    return is_own and unit_file(VAULT_SERVICE).exists()


def _remove_vault() -> None:
    if _has_own_vault():
        units.remove(VAULT_SERVICE)


def _record() -> Record:
    record = read_record(SYSTEM)
    if record is None:
        raise CliError(f"the services are installed, but {SYSTEM.record_file} is missing")
    return record
