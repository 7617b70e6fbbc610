"""Implements `novacron up`, which runs a whole cluster on this machine."""

from __future__ import annotations

import ipaddress
from typing import Any

import click

from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import Invocation, pass_invocation
from shared.derived.findings import lines


class Address(click.ParamType[str]):
    """An IPv4 address."""

    name = "address"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            return str(ipaddress.IPv4Address(value)) if value else ""
        except ValueError:
            self.fail(f"{value!r} is not an IPv4 address", param, ctx)


@click.command()
@click.option(
    "--simulated",
    is_flag=True,
    help="Run an empty cluster of three simulated nodes, without root, libvirt or etcd.",
)
@click.option(
    "--address",
    type=Address(),
    default="",
    help="Address at which other machines reach this one.  [default: from the default route]",
)
@click.option(
    "--api-port",
    type=click.IntRange(1, 65535),
    help="Port of the API; later runs reuse it.  [default: 8443]",
)
@click.option("--vault", is_flag=True, help="Add this machine's vault and backup target again.")
@click.option(
    "--install",
    is_flag=True,
    help="Install as systemd services, or upgrade them to this version (needs root).",
)
@click.option(
    "--rollback",
    is_flag=True,
    help="Return the services to the previous version, unless the upgrade is finalized.",
)
@click.option("--uninstall", is_flag=True, help="Remove the services; VMs keep running.")
@pass_invocation
def up(
    invocation: Invocation, /, address: str, api_port: int | None, vault: bool, **modes: bool
) -> None:
    """Run a single-node cluster on this machine.

    Logs you in and runs until Ctrl-C. The machine needs libvirt, QEMU and etcd, and borg for
    backups and imports; the command lists missing packages. VMs keep running when the cluster
    stops, and the next `novacron up` manages them again. Existing libvirt domains are not changed.
    For a sample cluster, use `novacron demo`.
    """
    chosen = [mode for mode, is_set in modes.items() if is_set]
    for mode in ("simulated", "rollback"):
        if modes[mode] and (address or api_port is not None or vault or len(chosen) > 1):
            raise click.UsageError(f"--{mode} cannot be combined with other options")
    if len(chosen) > 1:
        raise click.UsageError("--install cannot be combined with --uninstall")
    simulated = modes["simulated"]
    try:
        # Imported here: nodes of a larger cluster have this command, but not all packages it needs.
        if simulated:
            check_cpu()
            from standalone import simulated_up
        else:
            from standalone.preparation import CellOptions
            from standalone.service import install, rollback, uninstall
            from standalone.up import run
    except ModuleNotFoundError as error:
        raise missing_extra(error, "simulated" if simulated else "node") from error
    if simulated:
        simulated_up.run(invocation.terminal, invocation.environ)
    elif modes["rollback"]:
        rollback(invocation.terminal)
    elif modes["uninstall"]:
        uninstall(invocation.terminal)
    else:
        cell_options = CellOptions(address=address, api_port=api_port or 0, vault=vault)
        start = install if modes["install"] else run
        start(invocation.terminal, invocation.environ, cell_options)


def missing_extra(error: ModuleNotFoundError, extra: str) -> CliError:
    return CliError(
        f"this installation cannot run a cluster: the Python module {error.name!r} is missing",
        "install the Debian package, as docs/install.md describes"
        if extra == "node"
        else f"python3 -m pip install 'novacron[{extra}]'",
    )


def check_cpu() -> None:
    """Raise CliError if the control plane's modules cannot even be imported on this CPU."""
    from standalone.cpu import cpu

    if findings := list(cpu()):
        raise CliError("\n".join(lines(findings)))
