"""Implements `novacron vm merge` for files of other tools, and shows the node's own merges."""

from __future__ import annotations

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.vm.actions import change
from sdk.views.vm import SnapshotList, VmView
from shared.errors import NotFound


@click.command("merge")
@click.argument("vms", metavar="VM...", nargs=-1, required=True)
@output_option
@wait_options
@pass_invocation
def merge_files(
    invocation: Invocation,
    vms: tuple[str, ...],
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Merge overlay files that other tools left on running VMs. First make sure that no tool is
    still copying the backing file.

    virsh snapshot-create-as and backup tools leave such files; `novacron vm show` names them.
    """

    def submit(vm: str) -> Response:
        return invocation.client.post(path_of("vms", vm, "actions", "merge"))

    change(invocation, vms, form, submit, "merged", no_wait, timeout)


def merge_fields(invocation: Invocation, seen: VmView) -> list[tuple[str, str]]:
    """Return the line of `vm show` on the files of deleted snapshots, if any remain."""
    if not seen.spec.disks or seen.adoption is not None:
        return []
    try:
        merge = invocation.client.get_as(SnapshotList, path_of("vms", seen.id, "snapshots")).merge
    except ApiProblem as error:
        if error.problem.code != NotFound.code:
            raise
        return []  # it was deleted just now
    if merge is None:
        return []
    text = f"{merge.files} {'file' if merge.files == 1 else 'files'} of deleted snapshots"
    if merge.disk:
        text += (
            f"; disk {merge.disk}: {out.size(merge.bytes_done)} of {out.size(merge.bytes_total)}"
        )
    return [("Merging", text)]
