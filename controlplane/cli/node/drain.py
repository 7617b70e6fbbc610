"""Implements `novacron node drain`, which migrates all VMs off a node."""

from __future__ import annotations

import click

from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option, show_dry_runs
from controlplane.cli.core.errors import CliError, OperationFailed
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.core.output import Format
from controlplane.cli.core.wait import Waiting, run_operations
from controlplane.cli.vm.migration import busy_fields, busy_options
from sdk.views.node import NodeView
from sdk.views.operation import OperationView


@example("Empty a node for maintenance", "n1 --reason 'new memory'")
@click.command()
@click.argument("name", metavar="NODE")
@click.option("--reason", default="", help="Reason to record.")
@click.option(
    "--skip",
    multiple=True,
    metavar="VM",
    help="Leave this VM on the node, or do not wait for its standby copies; repeatable.",
)
@busy_options
@dry_run_option
@output_option
@wait_options
@pass_invocation
def drain(
    invocation: Invocation,
    name: str,
    reason: str,
    skip: tuple[str, ...],
    auto_converge: bool,
    max_downtime_ms: int | None,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Migrate all VMs off a node (maintenance mode). Cordons the node and live-migrates its VMs.

    The drain succeeds only when no VMs or VM files remain on the node, and every VM with standby
    copies there has a copy elsewhere. Ctrl-C only stops waiting; `novacron op cancel` undoes the
    drain.
    """

    def submit(node: str) -> Response:
        path = path_of("nodes", node, "actions", "drain")
        body = {"reason": reason, "skip": list(skip), **busy_fields(auto_converge, max_downtime_ms)}
        return invocation.client.post(path, body, DRY_RUN if dry_run else ())

    if dry_run:
        show_dry_runs(invocation, form, (name,), submit)
        _warn_of_unmanaged(invocation, name)
        return
    output = invocation.output(form)

    def done(node: str, operation: OperationView) -> None:
        output.line(node if output.form is Format.NAME else f"{node} drained; it stays cordoned")

    waiting = Waiting.begin(invocation.terminal, no_wait=no_wait, timeout=timeout)
    try:
        run_operations(invocation, output, (name,), submit, done, waiting)
    except OperationFailed:
        _warn_of_unmanaged(invocation, name)
        raise
    _warn_of_unmanaged(invocation, name)


def _unmanaged_guests(node: NodeView) -> list[str]:
    """Return the running libvirt domains that are no VMs of NovaCron."""
    loads = () if node.inventory is None else node.inventory.foreign_loads
    running = {load.name for load in loads}
    return [name for name in node.foreign_domains if name in running]


def _warn_of_unmanaged(invocation: Invocation, name: str) -> None:
    """Name the guests that a drain leaves running, since switching the machine off ends them."""
    try:
        node = invocation.client.get_as(NodeView, path_of("nodes", name))
    except CliError as error:
        invocation.terminal.tell(f"could not check {name} for unmanaged domains: {error}")
        return
    if names := ", ".join(_unmanaged_guests(node)):
        invocation.terminal.tell(
            f"do not power off {node.name} yet: it runs unmanaged domains, "
            f"which a drain does not move: {names}. Shut them down (virsh shutdown), "
            f"or adopt them (novacron node adopt {node.name} --manage) and drain again"
        )
