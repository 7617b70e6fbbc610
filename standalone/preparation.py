"""Prepares this machine for its cluster: checks the requirements, then creates the files.

All problems are reported at once, before anything is changed.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
from msgspec import Struct
from msgspec.structs import replace

import standalone
from controlplane.cli.core.errors import CliError
from shared.derived.findings import Finding, Verdict, lines, worst
from shared.version import VERSION, release_of
from standalone import requirements
from standalone.cell import PortNumbers, Record, make_cell, read_record
from standalone.cpu import cpu
from standalone.layout import SERVICES, VAULT_SERVICE, Layout, is_installed, unit_file
from standalone.machine import node_name, own_address
from standalone.ports import in_use

UNITS = Path(standalone.__file__).parent / "units"
# A new cluster adds one of these to a default port that is in use. This is common: Debian starts
# etcd when its package is installed.
PORT_OFFSETS = (0, 10_000, 20_000)


class CellOptions(Struct, frozen=True, kw_only=True):
    """The user's options for the cluster; later runs keep them."""

    address: str = ""
    api_port: int = 0
    vault: bool = False


def prepare(layout: Layout, options: CellOptions, warn: Callable[[str], None]) -> Record:
    """Create or update the cluster's files. Raises CliError with all problems."""
    before = read_record(layout)
    _refuse_others(layout, before)
    refuse_newer(before)
    record = _new_record(before, options)
    findings = list(_examine(layout, record))
    report = "\n".join(lines(findings))
    if worst(findings) is Verdict.FAILED:
        raise CliError(f"this machine cannot run a cluster yet\n{report}")
    if findings:
        warn(report)
    if layout.is_system:
        # The programs' users must be able to enter new parent directories, such as /etc/pki.
        os.umask(0o022)
        _make_users()
    make_cell(layout, record, before)
    return record


def refuse_proxmox(layout: Layout) -> None:
    """Raise CliError for a new cluster on a host of Proxmox VE, before anything is written."""
    if read_record(layout) is None and (
        findings := list(requirements.proxmox(requirements.SYSTEM_PATH))
    ):
        raise CliError("this machine cannot run a cluster\n" + "\n".join(lines(findings)))


def _examine(layout: Layout, record: Record) -> Iterator[Finding]:
    yield from cpu()
    yield from requirements.packages(requirements.SYSTEM_PATH)
    yield from requirements.libvirt(requirements.LIBVIRT_SOCKET)
    ports = record.ports
    yield from requirements.ports(
        {
            "API": ports.api,
            "agents": ports.agents,
            "nodes": ports.relay,
            "the agent's metrics": ports.metrics,
            "etcd": ports.member,
            "etcd's peers": ports.member + 1,
        }
    )
    yield from requirements.free_space((layout.data_dir, layout.member_dir, layout.log_dir))


def _refuse_others(layout: Layout, before: Record | None) -> None:
    """Raise CliError if a node or a replica was set up by other means."""
    found = [path for path in (layout.replica_config, layout.agent_config) if path.exists()]
    if before is not None:
        units = [unit_file(name) for name in SERVICES] if layout.is_system else []
        found = [] if is_installed() else [unit for unit in units if unit.exists()]
    if found:
        raise CliError(
            f"this machine belongs to a cluster not created by novacron up: {found[0]} exists",
            "systemctl status novacron-agent novacron-controlplane",
        )


def refuse_newer(before: Record | None) -> None:
    if before is not None and release_of(before.version) > release_of(VERSION):
        raise CliError(
            f"NovaCron {before.version} last ran this cluster, and this is {VERSION}: an older "
            "version cannot read all stored data",
            f"install {before.version} or newer; its `novacron up --rollback` undoes an upgrade",
        )


def _new_record(before: Record | None, options: CellOptions) -> Record:
    """Return the new record: the previous one, updated for the machine and the options."""
    address = options.address
    if not address and before is not None and before.address in _addresses():
        address = before.address
    ports = free_numbers() if before is None else before.ports
    if options.api_port:
        ports = replace(ports, api=options.api_port)
    return Record(
        name=node_name() if before is None else before.name,
        address=address or own_address(),
        ports=ports,
    )


def free_numbers() -> PortNumbers:
    """Return the default ports, each replaced by another one if it is in use."""
    usual = PortNumbers()

    def free(port: int, count: int = 1) -> int:
        choices = [port + more for more in PORT_OFFSETS]
        return next(
            (choice for choice in choices if not in_use(range(choice, choice + count))), port
        )

    return PortNumbers(
        api=free(usual.api),
        agents=free(usual.agents),
        relay=free(usual.relay),
        metrics=free(usual.metrics),
        member=free(usual.member, count=2),
    )


def _addresses() -> set[str]:
    return {each.address for found in psutil.net_if_addrs().values() for each in found}


def _make_users() -> None:
    """Create the system users that the programs run as."""
    files = [str(UNITS / f"{service}.sysusers") for service in (*SERVICES, VAULT_SERVICE)]
    try:
        subprocess.run(("systemd-sysusers", *files), check=True, capture_output=True, text=True)
    except subprocess.CalledProcessError as error:
        raise CliError(f"cannot create the system users: {error.stderr.strip()}") from error
