"""Implements `novacron volume`: disks that outlive the VMs that use them."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.changes import naming_fields
from controlplane.cli.core.client import BASE, Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import (
    Invocation,
    all_tenants_option,
    confirm,
    for_each,
    output_option,
    pass_invocation,
    wait_options,
    watch_options,
    yes_option,
)
from controlplane.cli.core.listing import show_created, watch_list
from controlplane.cli.core.named_resources import add_list_commands
from controlplane.cli.core.output import Table
from controlplane.cli.core.protection import add_protection
from controlplane.cli.vm.actions import change, distinct
from controlplane.cli.vm.deleted import (
    FOR_GOOD,
    delete,
    deleted_option,
    list_deleted,
    name_option,
    purge_command,
    purge_option,
    undelete_order,
)
from controlplane.cli.vm.options import Size
from sdk.views.deleted import VolumeDeletionView
from sdk.views.resource import SalvageView, VolumeView


@click.group()
def volume() -> None:
    """Create volumes and attach them to VMs."""


@example("Create a volume in the pool fast", "orders --size 100GiB --pool fast")
@volume.command("create")
@click.argument("name", metavar="VOLUME")
@click.option("--size", type=Size("GiB"), required=True, help="Size, such as 20GiB.")
@click.option("--pool", help="Storage pool.  [default: default]")
@click.option("--protected", is_flag=True, help="Protect the volume from deletion.")
@output_option
@pass_invocation
def create_volume(
    invocation: Invocation,
    name: str,
    size: int,
    pool: str | None,
    protected: bool,
    form: str | None,
) -> None:
    """Create a volume. It uses no disk space until it is attached to a VM."""
    body: dict[str, object] = {"name": name, "size_gib": size, "protected": protected}
    if pool is not None:
        body["pool"] = pool
    answer = invocation.client.post(path_of("volumes"), body)
    show_created(invocation.output(form), answer, VolumeView, _size)


@example("Recover a volume after a restore", "volume-06b4qk06sdlhfe3ilar275u6a6.qcow2 orders")
@volume.command("recover")
@click.argument("file", metavar="FILE")
@click.argument("name", metavar="VOLUME")
@click.option("--node", metavar="NODE", help="The node with its files, if several have some.")
@output_option
@pass_invocation
def recover_volume(
    invocation: Invocation, file: str, name: str, node: str | None, form: str | None
) -> None:
    """Recover a volume that is newer than a restored cluster backup.

    FILE is one of its files in `novacron cluster restore-review`, or its ID. The volume comes back
    detached, with its newest data. It keeps its name and tenant if it still has a record.
    """
    body = {"id": file.removesuffix(".qcow2").partition("+")[0], "name": name, "node": node}
    answer = invocation.client.post(f"{BASE}/cluster/actions/recover-volume", body)
    show_created(invocation.output(form), answer, VolumeView, _size)


@example("Attach a volume to a VM", "orders db-1")
@volume.command("attach")
@click.argument("name", metavar="VOLUME")
@click.argument("vm", metavar="VM")
@click.option(
    "--as", "disk", metavar="NAME", help="Name of the disk in the VM.  [default: the volume's name]"
)
@click.option(
    "--accept-outdated",
    is_flag=True,
    help="Attach it although another tool had changed the disks of its deleted VM.",
)
@output_option
@wait_options
@pass_invocation
def attach_volume(
    invocation: Invocation,
    name: str,
    vm: str,
    disk: str | None,
    accept_outdated: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
) -> None:
    """Attach a volume to a running or stopped VM.

    In the guest it is /dev/disk/by-id/virtio-NAME.
    """

    def submit(_: str) -> Response:
        given = {"vm": vm, "disk": disk, "accept_outdated": accept_outdated}
        body = {field: value for field, value in given.items() if value not in (None, False)}
        return invocation.client.post(path_of("volumes", name, "actions", "attach"), body)

    change(invocation, (name,), form, submit, f"attached to {vm}", no_wait, timeout)


@volume.command("detach")
@click.argument("name", metavar="VOLUME")
@output_option
@wait_options
@pass_invocation
def detach_volume(
    invocation: Invocation, name: str, form: str | None, no_wait: bool, timeout: float | None
) -> None:
    """Detach a volume from its VM. Unmount it in the guest first."""

    def submit(_: str) -> Response:
        return invocation.client.post(path_of("volumes", name, "actions", "detach"))

    change(invocation, (name,), form, submit, "detached", no_wait, timeout)


add_protection(volume, "volumes", "VOLUME")


def _table(volumes: Sequence[VolumeView], _: datetime) -> Table:
    rows = tuple(
        (
            each.name,
            f"{each.size_gib} GiB",
            each.pool,
            _holder(each),
            _yes(each.protected),
            _yes(each.encrypted),
        )
        for each in volumes
    )
    return Table(("NAME", "SIZE", "POOL", "VM", "PROTECTED", "ENCRYPTED"), rows)


def _fields(seen: VolumeView) -> list[tuple[str, str]]:
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Size", _size(seen)),
        ("VM", _holder(seen)),
        ("Node", seen.node or out.NOTHING),
        *([("Salvaged", _origin(seen.salvage))] if seen.salvage else []),
        ("Protected", _yes(seen.protected)),
        ("Encrypted", _yes(seen.encrypted)),
        ("Created", out.stamp(seen.created_at)),
    ]


def _size(seen: VolumeView) -> str:
    return f"{seen.size_gib} GiB in pool {seen.pool}"


def _holder(seen: VolumeView) -> str:
    if seen.deleting:
        return "is being deleted"
    if seen.vm is None and seen.salvage is not None:
        return "salvaged, its node is offline" if seen.salvage.waits else "salvaged"
    if seen.vm is None:
        return out.NOTHING
    return f"{seen.vm_name or seen.vm}, as {seen.disk}"


def _origin(salvage: SalvageView) -> str:
    away = "; its node has not returned yet" if salvage.waits else ""
    vm = salvage.vm_name or "a deleted VM"
    return f"disk {salvage.disk} of {vm}, from before its failover to a standby copy{away}"


def _yes(truth: bool) -> str:
    return "yes" if truth else "no"


add_list_commands(volume, "volume", VolumeView, _table, _fields)
volume.add_command(purge_command("volume"))


# It replaces the common ``ls``.
@volume.command("ls")
@deleted_option
@all_tenants_option
@output_option
@watch_options
@pass_invocation
def list_volumes(
    invocation: Invocation, deleted: bool, form: str | None, watch: bool, interval: float
) -> None:
    """List volumes, oldest first."""
    if deleted:
        list_deleted(invocation, form, "volumes", watch=watch, interval_s=interval)
        return
    watch_list(
        invocation, form, "volumes", (), VolumeView, _table, watch=watch, interval_s=interval
    )


@volume.command("rm")
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@purge_option
@yes_option
@pass_invocation
def remove_volumes(invocation: Invocation, names: tuple[str, ...], purge: bool, yes: bool) -> None:
    """Delete detached volumes. Their data is kept for a while, for `novacron volume undelete`."""
    terminal = invocation.terminal
    notes = {} if purge else {name: _deletion_note(invocation, name) for name in names}
    if not yes and terminal.stdin_is_tty:
        for note in filter(None, notes.values()):
            terminal.tell(note)
    end = FOR_GOOD if purge else "?"
    confirm(invocation, f"Delete {', '.join(names)} and all its data{end}", yes=yes)

    def remove(name: str) -> None:
        delete(invocation, path_of("volumes", name), purge=purge)
        terminal.print(f"{name} deleted{' for good' if purge else ''}")
        if note := notes.get(name):
            terminal.tell(note)

    for_each(names, remove)


def _deletion_note(invocation: Invocation, name: str) -> str:
    """Return whether the data will be kept; empty if the server does not say, as 0.7 does not."""
    try:
        seen = invocation.client.get_as(VolumeDeletionView, path_of("volumes", name, "deletion"))
    except ApiProblem:
        return ""
    return out.printable(f"{name}: {seen.note}")


@example("Bring back a deleted volume", "orders")
@volume.command("undelete")
@click.argument("names", metavar="DELETED-VOLUME...", nargs=-1, required=True)
@name_option
@pass_invocation
def undelete_volumes(invocation: Invocation, names: tuple[str, ...], new_name: str | None) -> None:
    """Bring back deleted volumes, detached. `novacron volume ls --deleted` lists them."""
    body = undelete_order(names, new_name)

    def undelete(name: str) -> None:
        path = path_of("deleted-volumes", name, "actions", "undelete")
        with naming_fields(body, name="--name"):
            back = invocation.client.post(path, body).decode(VolumeView)
        invocation.terminal.print(f"{back.name} undeleted: {_size(back)}")

    for_each(distinct(names), undelete)
