"""Implements `novacron cluster restore-review --recover`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE
from controlplane.cli.core.dry_run import DRY_RUN
from controlplane.cli.core.errors import CliError
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import Format, Output, Table
from sdk.views.cluster import UnrecordedVmView
from sdk.views.vm_recovery import RecoveryView, VmRecoveryView

# The API begins VMs for 20 s, and the last one may wait for its nodes.
_ANSWER_S = 60.0
# The most VMs that a request may name.
_NAMED_MAX = 1000


def print_unrecorded(output: Output, vms: Sequence[UnrecordedVmView]) -> None:
    output.line("\nThe nodes have VMs that the records lack:")
    rows = tuple(
        (
            vm.tenant_name or out.NOTHING,
            vm.name,
            ", ".join(vm.nodes),
            "running" if vm.is_running else "stopped",
            ", ".join(vm.addresses) or out.NOTHING,
            vm.group or out.NOTHING,
            "--recover" if vm.has_copy else f"novacron node adopt {vm.nodes[0]} {vm.id} --manage",
        )
        for vm in vms
    )
    titles = ("TENANT", "VM", "NODE", "STATE", "ADDRESSES", "GROUP", "TO TAKE IT BACK")
    output.table(Table(titles, rows))


def recover_vms(
    invocation: Invocation, output: Output, vms: tuple[str, ...], *, dry_run: bool
) -> None:
    """Recover VMs, with as many requests as that takes. Raises CliError if any is left."""
    path, query = f"{BASE}/cluster/actions/recover-vms", DRY_RUN if dry_run else ()
    results, documents = list[VmRecoveryView](), list[Any]()
    waiting = list(vms)
    while True:
        named, waiting = waiting[:_NAMED_MAX], waiting[_NAMED_MAX:]
        answer = invocation.client.post(path, {"vms": named}, query, _ANSWER_S)
        view = answer.decode(RecoveryView)
        results += view.items
        documents += msgspec.json.decode(answer.body)["items"]
        for result in view.items if output.form is Format.TABLE else ():
            _print_result(output, result, dry_run=dry_run)
        if not (waiting := [*view.remaining, *waiting]):
            break
    if output.form is Format.JSON:
        output.json(msgspec.json.encode({"items": documents, "remaining": []}))
    elif output.form is Format.NAME:
        output.names([result.name for result in results if result.recovered])
    elif not results:
        output.line("No node reports a VM without a record.")
    if left := sum(not result.recovered for result in results):
        raise CliError(
            f"{left} of {len(results)} VMs cannot be recovered yet; their guests are not affected",
            "remove the obstacles, and repeat the command",
        )


def _print_result(output: Output, result: VmRecoveryView, *, dry_run: bool) -> None:
    name = "/".join(filter(None, (result.tenant_name, result.name)))
    if result.recovered:
        verb = "would be recovered" if dry_run else "recovered"
        output.line(f"{name}: {verb}, {result.phase}")
    else:
        output.line(f"{name}: cannot be recovered")
    for sentence in (*result.obstacles, *result.notes):
        output.line(f"  {sentence}")
