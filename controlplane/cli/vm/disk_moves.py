"""Implements `novacron vm move-disk`, for one disk or for all in a pool, and `vm encrypt`."""

from __future__ import annotations

from collections.abc import Callable

import click
import msgspec

from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option, show_dry_runs
from controlplane.cli.core.errors import Detached, WaitTimedOut
from controlplane.cli.core.invocation import (
    Invocation,
    all_tenants_option,
    for_each,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.core.output import Format
from controlplane.cli.core.wait import (
    SUCCEEDED,
    Started,
    Waiting,
    await_operation,
    check_ended_in,
)
from controlplane.cli.vm.actions import change
from sdk.views.operation import OperationView
from sdk.views.vm import VmView

_REMEDY = "resolve these problems, or choose another pool"

_bandwidth_option = click.option(
    "--mib-per-s", type=click.IntRange(min=1), metavar="N", help="Bandwidth limit in MiB/s."
)


@example("Move one disk", "web-1 root --pool fast")
@example("Empty a pool, with a bandwidth limit", "--from-pool old --pool fast --mib-per-s 50")
@click.command("move-disk")
@click.argument("vm", metavar="[VM]", required=False)
@click.argument("disk", metavar="[DISK]", required=False)
@click.option("--pool", required=True, metavar="POOL", help="Destination pool.")
@click.option(
    "--from-pool",
    metavar="POOL",
    help="Instead of VM and DISK: move the disks of all VMs out of this pool, one at a time.",
)
@_bandwidth_option
@all_tenants_option
@dry_run_option
@output_option
@wait_options
@pass_invocation
def move_disk(
    invocation: Invocation,
    vm: str | None,
    disk: str | None,
    pool: str,
    from_pool: str | None,
    mib_per_s: int | None,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Move a disk and its snapshots to another storage pool. The pool must be on the VM's node;
    the VM may be running.
    """
    if from_pool is None and vm is not None and disk is not None:
        disks = {vm: (vm, disk)}
    elif from_pool is None or vm is not None:
        raise click.UsageError("specify either VM and DISK, or --from-pool")
    elif from_pool == pool:
        raise click.UsageError("--from-pool and --pool name the same pool")
    elif no_wait and not dry_run:
        raise click.UsageError("--from-pool waits for each disk before the next: omit --no-wait")
    else:
        disks = _disks_in(invocation, from_pool)
    body = {"pool": pool, "mib_per_s": mib_per_s or 0}

    def submit(name: str) -> Response:
        path = path_of("vms", disks[name][0], "disks", disks[name][1], "actions", "move")
        return invocation.client.post(path, body, query=DRY_RUN if dry_run else ())

    if not disks and invocation.output(form).form is Format.TABLE:
        invocation.output(form).line(f"no VM has a disk in pool {from_pool}")
    elif dry_run:
        show_dry_runs(invocation, form, tuple(disks), submit, _REMEDY)
    elif vm is not None:
        change(
            invocation, (vm,), form, submit, f"now has disk {disk} in pool {pool}", no_wait, timeout
        )
    else:
        _move_sequentially(invocation, form, tuple(disks), submit, pool, timeout)


@example("See how much would be copied", "db-1 --dry-run")
@click.command()
@click.argument("vm", metavar="VM")
@_bandwidth_option
@dry_run_option
@output_option
@wait_options
@pass_invocation
def encrypt(
    invocation: Invocation,
    vm: str,
    mib_per_s: int | None,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Encrypt a VM's existing disks with its tenant's key.

    Each disk is copied within its pool. The VM may be running, but must have no snapshots.
    """

    def submit(name: str) -> Response:
        path, body = path_of("vms", name, "actions", "encrypt"), {"mib_per_s": mib_per_s or 0}
        return invocation.client.post(path, body, query=DRY_RUN if dry_run else ())

    if dry_run:
        show_dry_runs(invocation, form, (vm,), submit, "resolve these problems")
    else:
        change(invocation, (vm,), form, submit, "is encrypted", no_wait, timeout)


def _disks_in(invocation: Invocation, pool: str) -> dict[str, tuple[str, str]]:
    """Return the disks in a pool, each with its VM's id, by a name for messages."""
    listed = invocation.client.collect(path_of("vms")).items
    vms = [msgspec.json.decode(item, type=VmView) for item in listed]
    has_tenants = len({vm.tenant for vm in vms}) > 1
    return {
        f"{f'{vm.tenant}/' if has_tenants else ''}{vm.name}/{disk.name}": (vm.id, disk.name)
        for vm in vms
        for disk in vm.spec.disks
        if disk.pool == pool
    }


def _move_sequentially(
    invocation: Invocation,
    form: str | None,
    names: tuple[str, ...],
    submit: Callable[[str], Response],
    pool: str,
    timeout: float | None,
) -> None:
    """Move disks one after the other; one that cannot move does not hold up the others."""
    output = invocation.output(form)
    waiting = Waiting.begin(invocation.terminal, no_wait=False, timeout=timeout)
    ended: list[msgspec.Raw] = []
    given_up: list[Detached | WaitTimedOut] = []

    def move(name: str) -> None:
        if given_up:
            return
        answer = submit(name)
        started = Started(name, answer, answer.decode(OperationView))
        try:
            answer = await_operation(invocation, started, waiting.until_s)
        except (Detached, WaitTimedOut) as error:
            given_up.append(error)
            return
        ended.append(msgspec.Raw(answer.body))
        check_ended_in(name, answer.decode(OperationView), SUCCEEDED)
        if output.form is not Format.JSON:
            output.line(name if output.form is Format.NAME else f"{name} is in pool {pool}")

    try:
        for_each(names, move)
    finally:
        if output.form is Format.JSON:
            output.json(msgspec.json.encode({"items": ended}))
    if given_up:
        raise given_up[0]
