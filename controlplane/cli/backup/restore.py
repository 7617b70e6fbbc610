"""Implements `novacron backup restore`: brings a VM, or one of its disks, back from a backup."""

from __future__ import annotations

from typing import Any

import click

from controlplane.cli.cloud.moves import is_cloud_restore, place_options, restore_at_cloud
from controlplane.cli.core.client import Response, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option, show_dry_runs
from controlplane.cli.core.invocation import (
    Invocation,
    KeyValue,
    confirm,
    once_each,
    output_option,
    pass_invocation,
    wait_options,
    yes_option,
)
from controlplane.cli.network.firewall import chosen_filter, group_option, unfiltered_option
from controlplane.cli.vm.actions import change
from controlplane.cli.vm.copy_labels import label_changes, remove_label_option, set_label_option
from controlplane.cli.vm.options import (
    HUGEPAGES_MIB,
    DeviceOption,
    Document,
    NicOption,
    hinting_options,
    link_option,
)
from controlplane.cli.vm.selectors import NodeRuleOption
from sdk.views.backup import BackupView

_OPTION_OF_POINTER = {
    "/name": "--name, --volume",
    "/pool": "--pool",
    "/labels": "--label, --remove-label",
    "/disk": "--disk",
    "/disks": "--disk",
    "/attach_to": "--attach",
    "/at_once": "--at-once",
    "/keep_addresses": "--keep-addresses",
    "/spec/nics": "--nic",
    "/spec/nics/groups": "--group",
    "/link": "--link",
    "/groups": "--group",
    "/spec/cpu": "--cpu",
    "/spec/placement/node_labels": "--node-label, --no-node-labels",
    "/spec/placement/node_rules": "--node-rule, --no-node-rules",
    "/spec/devices": "--device, --no-devices",
    "/spec/hugepages_mib": "--hugepages",
}
# Instead of a value: what a new VM has by default.
NONE = "none"
# What only a new VM can have otherwise than the one that was backed up.
_FOR_NEW = {
    "labels": "--label",
    "removed_labels": "--remove-label",
    "nics": "--nic",
    "groups": "--group",
    "unfiltered": "--unfiltered",
    "cpu": "--cpu",
    "node_labels": "--node-label",
    "no_node_labels": "--no-node-labels",
    "node_rules": "--node-rule",
    "no_node_rules": "--no-node-rules",
    "devices": "--device",
    "no_devices": "--no-devices",
    "hugepages": "--hugepages",
}


@example("Restore as a new VM", "BACKUP --name web-1-old")
@example("Restore a copy that is disconnected", "BACKUP --name web-1-old --link down")
@example("Overwrite the disks of an existing VM", "BACKUP --over web-1")
@example("Restore at a cloud (preview)", "BACKUP --name web-1 --cloud amazon --flavor m.small")
@click.command("restore")
@click.argument("backup", metavar="BACKUP")
@click.option("--name", metavar="NEW", help="Restore as a new VM with this name.")
@click.option("--over", metavar="VM", help="Replace the disks of the VM that was backed up.")
@click.option("--volume", metavar="NAME", help="Restore one disk as a new volume.")
@click.option(
    "--disk",
    "disks",
    metavar="DISK",
    multiple=True,
    help="Restore only this disk, with --volume or --over; repeatable with --over.",
)
@click.option("--attach", metavar="VM", help="Attach the volume to this VM, to recover files.")
@click.option("--pool", metavar="POOL", help="Storage pool.  [default: as in the backup]")
@click.option(
    "--nic",
    "nics",
    type=NicOption(),
    multiple=True,
    help="Replace the new VM's NICs with one on this network; repeatable.",
)
@group_option("Filter all NICs with this security group; repeatable.  [default: as in the backup]")
@unfiltered_option("Allow all traffic on all NICs of the new VM.")
@link_option("Link state of all NICs; down disconnects them. With --over, only down.")
@click.option(
    "--cpu",
    metavar="MODEL",
    help="CPU model of the new VM; none selects the cluster's.  [default: as in the backup]",
)
@click.option(
    "--node-label",
    "node_labels",
    type=KeyValue(),
    multiple=True,
    callback=once_each,
    help="Require this node label for the new VM, in addition to those in the backup.",
)
@click.option("--no-node-labels", is_flag=True, help="Drop the node labels that the VM required.")
@click.option(
    "--node-rule",
    "node_rules",
    type=NodeRuleOption(),
    multiple=True,
    help="Replace the new VM's node rules with this rule; repeatable.",
)
@click.option("--no-node-rules", is_flag=True, help="Drop the VM's node rules.")
@click.option(
    "--device",
    "devices",
    type=DeviceOption(),
    multiple=True,
    help="Replace the new VM's passthrough devices with this one; repeatable.",
)
@click.option("--no-devices", is_flag=True, help="Drop the VM's passthrough devices.")
@click.option(
    "--hugepages",
    type=click.Choice([*HUGEPAGES_MIB, NONE]),
    help="Huge page size for the new VM's memory.  [default: as in the backup]",
)
@click.option(
    "--at-once", is_flag=True, help="Live restore: start the VM while its disks are copied."
)
@set_label_option
@remove_label_option
@click.option("--stopped", is_flag=True, help="Do not start the VM.")
@click.option(
    "--keep-addresses",
    is_flag=True,
    help="Reuse the original MAC and IP addresses; the original VM must be deleted.",
)
@click.option(
    "--allow-damaged",
    is_flag=True,
    help="Restore damaged disks too; lost data is replaced with zeros.",
)
@place_options
@yes_option
@dry_run_option
@output_option
@wait_options
@pass_invocation
def restore(
    invocation: Invocation,
    /,
    backup: str,
    yes: bool,
    dry_run: bool,
    form: str | None,
    no_wait: bool,
    timeout: float | None,
    **options: Any,
) -> None:
    """Restore a backup as a new VM, in place, or as a volume. --over needs a stopped VM, and keeps
    its current disks as a snapshot, for as long as a deleted VM's (by default three days), unless
    their pool is low on space.

    --cloud (a preview) uploads the disks to AWS or OpenStack, and creates the VM there. It takes
    only --name, --flavor, --nic and --allow-clear.
    """
    if is_cloud_restore(options):
        restore_at_cloud(invocation, backup)
        return
    body, past_tense = _order(options)
    if (over := options["over"]) is not None:
        _check_owner(invocation, backup, over)

    def submit(_: str) -> Response:
        path = path_of("backups", backup, "actions", "restore")
        return invocation.client.post(path, body, DRY_RUN if dry_run else ())

    with hinting_options(_OPTION_OF_POINTER):
        if dry_run:
            show_dry_runs(invocation, form, (backup,), submit)
            return
        if over is not None:
            confirm(invocation, f"Replace the disks of {over} with those from {backup}?", yes=yes)
        change(invocation, (backup,), form, submit, past_tense, no_wait, timeout)


def _check_owner(invocation: Invocation, backup: str, vm: str) -> None:
    """Raise UsageError if a backup is not one of the VM whose disks it should replace."""
    found = invocation.client.get_as(BackupView, path_of("backups", backup))
    if vm not in (found.vm, found.vm_name):
        raise click.UsageError(
            f"{backup} is a backup of {found.vm_name}, not of {vm}: restore it with --name"
        )


def _spec(options: Document) -> Document:
    """Return what a new VM has otherwise than the one that was backed up; null is the default."""
    for key in ("node_labels", "node_rules", "devices"):
        if options[key] and options[f"no_{key}"]:
            raise click.UsageError(
                f"{_FOR_NEW[key]} and {_FOR_NEW[f'no_{key}']} are mutually exclusive"
            )
    spec: Document = {"nics": list(options["nics"])} if options["nics"] else {}
    if options["cpu"]:
        spec["cpu"] = None if options["cpu"] == NONE else options["cpu"]
    if options["hugepages"]:
        spec["hugepages_mib"] = HUGEPAGES_MIB.get(options["hugepages"])
    if options["devices"] or options["no_devices"]:
        spec["devices"] = list(options["devices"])
    placement: Document = {}
    if options["node_labels"] or options["no_node_labels"]:
        placement["node_labels"] = dict(options["node_labels"]) or None
    if options["node_rules"] or options["no_node_rules"]:
        placement["node_rules"] = [rule for rules in options["node_rules"] for rule in rules]
    return spec | ({"placement": placement} if placement else {})


def _order(options: Document) -> tuple[Document, str]:
    """Return the body of the request, and what has happened once it is done."""
    name, over, volume = options["name"], options["over"], options["volume"]
    if sum(each is not None for each in (name, over, volume)) != 1:
        raise click.UsageError("specify how to restore: --name NEW, --over VM or --volume NAME")
    if name is None and (given := [flag for key, flag in _FOR_NEW.items() if options[key]]):
        raise click.UsageError(
            f"{', '.join(given)}: valid only with --name, which creates a new VM"
        )
    body: Document = {"pool": options["pool"]} if options["pool"] else {}
    if options["allow_damaged"]:
        body["allow_damaged"] = True
    if volume is not None:
        return body | _volume(options), f"restored as volume {volume}"
    if options["attach"]:
        raise click.UsageError("--attach requires --volume")
    if options["stopped"]:
        body["start"] = False
    if options["at_once"]:
        body["at_once"] = True
    if options["link"]:
        body["link"] = options["link"]
    if over is not None:
        if options["pool"]:
            raise click.UsageError(
                "--pool cannot be used with --over, which keeps the disks' pools"
            )
        body |= {"disks": options["disks"]} if options["disks"] else {}
        return {"into": "same-vm", **body}, f"restored over {over}"
    if options["disks"]:
        raise click.UsageError("--disk requires --volume or --over: a new VM gets all disks")
    if options["keep_addresses"]:
        body["keep_addresses"] = True
    body |= chosen_filter(options)
    body |= label_changes(options["labels"], options["removed_labels"])
    if spec := _spec(options):
        body["spec"] = spec
    return {"into": "new-vm", "name": name, **body}, f"restored as {name}"


def _volume(options: Document) -> Document:
    if options["at_once"] or options["stopped"] or options["link"]:
        raise click.UsageError("--at-once, --stopped and --link cannot be used with --volume")
    if len(options["disks"]) > 1:
        raise click.UsageError("--volume restores one disk: specify --disk only once")
    body = {"into": "volume", "name": options["volume"]}
    if options["disks"]:
        (body["disk"],) = options["disks"]
    return body | ({"attach_to": options["attach"]} if options["attach"] else {})
