"""Implements `novacron demo`, which runs a simulated sample cluster."""

from __future__ import annotations

import click

from controlplane.cli.cluster.up import check_cpu, missing_extra
from controlplane.cli.core.invocation import Invocation, pass_invocation


@click.command()
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=8443,
    show_default=True,
    help="Port of the console and the API on 127.0.0.1; 0 picks a free port.",
)
@pass_invocation
def demo(invocation: Invocation, port: int) -> None:
    """Run a simulated sample cluster to try NovaCron.

    The cluster has four nodes, 30 VMs and six months of generated history. It needs no root,
    libvirt or etcd. Ctrl-C stops the cluster and discards it.
    """
    try:
        check_cpu()
        # Imported here: not every installation has the packages that a cluster needs.
        from standalone.demo.command import run
    except ModuleNotFoundError as error:
        raise missing_extra(error, "simulated") from error
    run(invocation.terminal, invocation.environ, port)
