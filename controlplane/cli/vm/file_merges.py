"""Implements `novacron vm merge`, which ends what other tools have left on a VM's disks."""

from __future__ import annotations

import click

from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    wait_options,
)
from controlplane.cli.vm.actions import change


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
