"""Implements `novacron vm` with its sub-commands, and lists and describes VMs."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime

import click

from controlplane.cli.cloud.vms import instance_fields, original_fields
from controlplane.cli.cluster.events import events_command
from controlplane.cli.cluster.top import top_command
from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.errors import ApiProblem, CliError
from controlplane.cli.core.invocation import (
    Invocation,
    all_tenants_option,
    label_option,
    output_option,
    pass_invocation,
    watch_options,
)
from controlplane.cli.core.listing import (
    label_query,
    query_of,
    search_option,
    search_query,
    show_command,
    watch_list,
)
from controlplane.cli.core.output import Table
from controlplane.cli.exports.commands import export_command
from controlplane.cli.policies.violations import violation_fields
from controlplane.cli.vm.actions import ACTIONS, remove
from controlplane.cli.vm.adoption import manage_vms, release_vms
from controlplane.cli.vm.change import set_fields
from controlplane.cli.vm.clone import clone
from controlplane.cli.vm.console import console, screenshot
from controlplane.cli.vm.containers import container_fields
from controlplane.cli.vm.create import create
from controlplane.cli.vm.deleted import deleted_option, list_deleted
from controlplane.cli.vm.disk_moves import encrypt, move_disk
from controlplane.cli.vm.disks import cdrom, grow_disk, limit_disk, remove_disk, snapshot
from controlplane.cli.vm.explain import explain
from controlplane.cli.vm.fields import spec_fields
from controlplane.cli.vm.file_merges import merge_fields, merge_files
from controlplane.cli.vm.guest import guest
from controlplane.cli.vm.label import label, protect, unprotect
from controlplane.cli.vm.locate import locate, reclaim
from controlplane.cli.vm.nics import firewall_fields, nic
from controlplane.cli.vm.relations import relation_fields
from controlplane.cli.vm.standby_copies import after_node_loss, copies_of, standby_fields
from controlplane.cli.vm.state import describe_failed, node_of, peer_fields, state_of, vm_of_row
from controlplane.cli.vm.tpm import reset_tpm, tpm_fields
from sdk.views.vm import VmView

LOG_BYTES = 16 * 1024
# The API's limit for one response.
LOG_BYTES_MAX = 1024 * 1024
# --follow misses output if a guest prints more than this between two polls.
FOLLOW_BYTES = 64 * 1024
FOLLOW_INTERVAL_S = 2.0


@click.group()
def vm() -> None:
    """Create, run, migrate and inspect virtual machines. Refer to a VM by name or ID."""


@example("List the VMs on one node", "--node n1")
@example("List the VMs in a network", "--network office")
@example("Watch the VMs that have a label", "--label tier=web --watch")
@example("List the VMs that can be undeleted", "--deleted")
@vm.command("ls")
@label_option
@click.option("--node", help="List only VMs on this node.")
@click.option("--phase", help="List only VMs in this phase, such as Running.")
@click.option("--network", help="List only VMs with a NIC in this network.")
@click.option("--pool", help="List only VMs with a disk in this pool.")
@click.option("--security-group", help="List only VMs with a NIC in this security group.")
@click.option("--image", help="List only VMs whose first disk was made from this image.")
@deleted_option
@search_option
@all_tenants_option
@output_option
@watch_options
@pass_invocation
def list_vms(
    invocation: Invocation,
    /,
    labels: tuple[tuple[str, str], ...],
    node: str | None,
    phase: str | None,
    deleted: bool,
    search: str | None,
    form: str | None,
    watch: bool,
    interval: float,
    **uses: str | None,
) -> None:
    """List VMs."""
    if deleted:
        if labels or node or phase or search or any(uses.values()):
            raise click.UsageError("--deleted takes no filter, such as --label, --node or --search")
        list_deleted(invocation, form, "vms", watch=watch, interval_s=interval)
        return
    named = query_of(node=node, phase=phase, **uses)
    query = (*label_query(labels), *named, *search_query(invocation, search))
    try:
        watch_list(
            invocation,
            form,
            "vms",
            query,
            VmView,
            _vm_table,
            watch=watch,
            interval_s=interval,
            from_row=vm_of_row,
        )
    except ApiProblem as error:
        # "network: is unknown" would seem to be about the network.
        unknown = [f.pointer[1:] for f in error.problem.errors if f.code == "unknown_field"]
        if not (options := [f"--{name.replace('_', '-')}" for name in unknown if name in uses]):
            raise
        message = f"this cluster's release cannot filter by {' or '.join(options)}"
        raise CliError(message, "upgrade the cluster to release 0.8") from error


@vm.command("logs")
@click.argument("name", metavar="VM")
@click.option(
    "--bytes",
    "count",
    type=click.IntRange(1, LOG_BYTES_MAX),
    default=LOG_BYTES,
    show_default=True,
    help="Number of bytes to print.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new output until Ctrl-C.")
@pass_invocation
def show_log(invocation: Invocation, name: str, count: int, follow: bool) -> None:
    """Print the recent output of a VM's serial console. A cloud's can be minutes behind."""
    terminal, size = invocation.terminal, max(count, FOLLOW_BYTES) if follow else count
    path, query = path_of("vms", name, "console-log"), (("offset", -size), ("limit", size))
    window = invocation.client.get(path, query).body
    terminal.print_bytes(window[-count:])
    with suppress(KeyboardInterrupt):
        while follow:
            terminal.sleep(FOLLOW_INTERVAL_S)
            before, window = window, invocation.client.get(path, query).body or window
            terminal.print_bytes(new_output(before, window))


def new_output(before: bytes, window: bytes) -> bytes:
    """Return what follows the overlap of two windows on a log; a provider's has no offsets."""
    old = memoryview(before)
    start = next(index for index in range(len(old) + 1) if window.startswith(old[index:]))
    return window[len(old) - start :]


vm.add_command(create)
vm.add_command(clone)
vm.add_command(export_command("vm", "web-1", "Export a running or stopped VM to files."))
vm.add_command(remove)
vm.add_command(console)
vm.add_command(screenshot)
vm.add_command(guest)
vm.add_command(explain)
vm.add_command(label)
vm.add_command(locate)
vm.add_command(reclaim)
vm.add_command(reset_tpm)
vm.add_command(set_fields)
vm.add_command(grow_disk)
vm.add_command(limit_disk)
vm.add_command(remove_disk)
vm.add_command(move_disk)
vm.add_command(encrypt)
vm.add_command(manage_vms)
vm.add_command(merge_files)
vm.add_command(release_vms)
vm.add_command(protect)
vm.add_command(unprotect)
vm.add_command(snapshot)
vm.add_command(cdrom)
vm.add_command(nic)
for action in ACTIONS:
    vm.add_command(action)


def _vm_table(vms: Sequence[VmView], now: datetime) -> Table:
    rows = tuple(
        (
            each.name,
            state_of(each),
            f"cloud {each.cloud.name}" if each.cloud else node_of(each) or out.NOTHING,
            ", ".join(each.status.addresses) or out.NOTHING,
            str(each.spec.vcpus),
            out.mebibytes(each.spec.memory_mib),
            out.age(each.created_at, now),
        )
        for each in vms
    )
    return Table(("NAME", "STATE", "NODE", "ADDRESSES", "VCPU", "MEMORY", "AGE"), rows)


def _vm_fields(invocation: Invocation, seen: VmView) -> list[tuple[str, str]]:
    status, now = seen.status, invocation.terminal.now()
    failed = [describe_failed(each) for each in status.failed_on]
    head = [
        ("Name", seen.name),
        ("Id", seen.id),
        *([("Description", seen.description)] if seen.description else []),
    ]
    tail = [
        *violation_fields(invocation, seen.id),
        ("Error", _fault(seen)),
        ("Created", f"{out.stamp(seen.created_at)} ({out.age(seen.created_at, now)} ago)"),
        ("Changed", f"{out.stamp(seen.updated_at)} ({out.age(seen.updated_at, now)} ago)"),
    ]
    if seen.cloud is not None:
        return [*head, ("State", state_of(seen)), *instance_fields(invocation, seen), *tail]
    return [
        *head,
        ("State", f"{state_of(seen)}, desired: {seen.spec.power}"),
        *peer_fields(seen),
        *original_fields(seen),
        ("Node", node_of(seen) or out.NOTHING),
        *([("Node loss", status.node_loss)] if status.node_loss else []),
        *container_fields(invocation, seen),
        *relation_fields(invocation, seen.id),
        *merge_fields(invocation, seen),
        ("Domain", seen.domain_name),
        ("UUID", seen.uuid or ""),
        ("Adopted", _adoption(seen)),
        ("Addresses", "\n".join(status.addresses) or out.NOTHING),
        *firewall_fields(invocation, seen),
        ("Migration", status.migration or out.NOTHING),
        ("Leftovers on", ", ".join(status.left_on) or out.NOTHING),
        *([("Failed starts", "\n".join(failed))] if failed else []),
        ("Generation", str(status.generation)),
        ("Protected", "yes" if seen.protected else "no"),
        *spec_fields(seen, after_node_loss(invocation, seen.id)),
        *tpm_fields(invocation, seen),
        ("Conditions", _conditions(seen)),
        *tail,
        *standby_fields(seen, copies_of(invocation, seen.id), now),
    ]


def _adoption(seen: VmView) -> str:
    if seen.adoption is None:
        return "no"
    ties = (f"bound to its node: {tie}" for tie in seen.adoption.ties)
    return "\n".join((seen.adoption.stage, *ties, *seen.adoption.notes))


def _conditions(seen: VmView) -> str:
    lines = [
        f"{condition.type}: {'yes' if condition.status else 'no'}"
        + (f" ({condition.reason})" if condition.reason else "")
        + (f": {condition.message}" if condition.message else "")
        for condition in seen.status.conditions
    ]
    return "\n".join(lines) or out.NOTHING


def _fault(seen: VmView) -> str:
    fault = seen.status.fault
    return out.NOTHING if fault is None else f"{fault.title}: {fault.detail}"


vm.add_command(show_command("VM", VmView, lambda *_: [], more=_vm_fields))
vm.add_command(events_command("VM"))
vm.add_command(top_command("VM"))
example("Print all fields, for a script", "web-1 -o json")(vm.commands["show"])
