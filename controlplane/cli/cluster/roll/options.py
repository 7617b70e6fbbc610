"""Declares `novacron cluster roll`; its code loads only when it runs."""

from __future__ import annotations

from typing import Any

import click

from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import dry_run_option
from controlplane.cli.core.invocation import (
    Invocation,
    KeyValue,
    Whole,
    output_option,
    pass_invocation,
    yes_option,
)
from controlplane.cli.vm.migration import busy_options

_SECONDS = Whole(1, "seconds")


@example("Preview an update of the nodes that need a reboot", "--all --needs-reboot --dry-run")
@example("Update a rack with a script, until 05:00", "--label rack=a --run ./update --until 05:00")
@example("Continue a run that has stopped", "--resume roll-3")
@click.command()
@click.argument("nodes", metavar="[NODE]...", nargs=-1)
@click.option("-l", "--label", type=KeyValue(), multiple=True, help="Update nodes with this label.")
@click.option("--all", is_flag=True, help="Update all nodes.")
@click.option("--needs-reboot", is_flag=True, help="Of these, only those that need a reboot.")
@click.option("--run", metavar="COMMAND", help="Shell command that updates and reboots a node.")
@click.option("--no-reboot", is_flag=True, help="The command does not reboot the node.")
@click.option("--check", metavar="COMMAND", help="Must succeed before and after each node.")
@click.option("--at-once", type=int, metavar="N", help="Nodes to update at a time. Default: 1.")
@click.option("--until", metavar="TIME", help="Begin no node after this local time, such as 05:00.")
@click.option(
    "--healthy-within",
    type=_SECONDS,
    help="Time for a node to return, and for --check to succeed. Default: 20m.",
)
@click.option("--stop-pinned", is_flag=True, help="Shut down VMs that cannot migrate, meanwhile.")
@click.option("--stop-local", is_flag=True, help="Also those whose disks would be copied.")
@click.option("--deadline", type=_SECONDS, help="Power off such a VM after this time. Default: 5m.")
@busy_options
@click.option("--list", is_flag=True, help="List the runs.")
@click.option("--show", metavar="RUN", help="Show a run and its nodes.")
@click.option("--cancel", metavar="RUN", help="End a run; a running command may finish.")
@click.option("--resume", metavar="RUN", help="Continue a run that has stopped or has no terminal.")
@click.option(
    "--repeat", metavar="NODE", multiple=True, help="With --resume: run this node's command again."
)
@click.option(
    "--accept", metavar="NODE", multiple=True, help="With --resume: this node's update is complete."
)
@click.option("--no-wait", is_flag=True, help="Do not follow a run without --run and --check.")
@dry_run_option
@yes_option
@output_option
@pass_invocation
def roll(invocation: Invocation, /, form: str | None, **options: Any) -> None:
    """Update nodes one after another while their guests run (a rolling update).

    Each node is cordoned, evacuated, updated, checked and uncordoned. --run and --check run on this
    machine, with NOVACRON_NODE and NOVACRON_NODE_ADDRESS set. They cannot ask questions, and their
    output goes to stderr. Without --run, update each evacuated node, then `novacron node uncordon`
    it. Ctrl-C lets running commands finish, and leaves the run to --resume or --cancel.
    """
    from controlplane.cli.cluster.roll.command import carry_out

    chosen = {name: v for name, v in options.items() if v is not False and v not in (None, ())}
    carry_out(invocation, invocation.output(form), chosen)
