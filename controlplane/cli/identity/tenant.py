"""Implements `novacron tenant`: teams with VMs, members and limits of their own."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import Any

import click
import msgspec

from controlplane.cli.core import output as out
from controlplane.cli.core.client import Response, decode, path_of
from controlplane.cli.core.command_tree import example
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.invocation import Invocation, confirm, output_option, pass_invocation
from controlplane.cli.core.listing import show_created
from controlplane.cli.core.named_resources import add_resource_commands
from controlplane.cli.core.output import Format, Table
from controlplane.cli.identity.field_errors import naming_options
from controlplane.cli.identity.quotas import describe_usage, limits_option, usage_table
from controlplane.cli.identity.tenant_cells import notes_on_joining, notes_on_leaving
from controlplane.cli.identity.tenant_key import key
from sdk.views.account import ShareView, TenantMemberView, TenantView
from shared.parts.placement_policies import POLICY_NAMES
from shared.records.images import SHARED_IDENTITY

# The cluster's policy counts again.
NO_POLICY = "none"
NO_BUDGET = "none"
SHARED = ("network", "pool", "node", "image", "flavor", "template")
OWNED = ("image", "template")

Limits = tuple[tuple[str, int | None], ...]


@click.group()
def tenant() -> None:
    """Manage tenants, their quotas, disk keys and shared resources."""


@example("Create a tenant with a quota", "web --set vms=20 --set memory=128GiB")
@tenant.command("create")
@click.argument("name", metavar="TENANT")
@click.option("--description", default="", help="Description, such as the tenant's purpose.")
@click.option(
    "--placement-policy",
    type=click.Choice(POLICY_NAMES),
    help="How to choose among eligible nodes.  [default: the cluster's]",
)
@limits_option("A limit, such as vms=10 or memory=64GiB; repeatable.  [default: none]")
@output_option
@pass_invocation
def create_tenant(
    invocation: Invocation,
    name: str,
    description: str,
    placement_policy: str | None,
    limits: Limits,
    form: str | None,
) -> None:
    """Create a tenant. Its VMs are hidden from other tenants."""
    output = invocation.output(form)
    body: dict[str, Any] = {"name": name, "description": description, "quota": dict(limits)}
    if placement_policy is not None:
        body["placement_policy"] = placement_policy
    answer = invocation.client.post(path_of("tenants"), body)
    grant = f"add members with novacron user grant USER ROLE --in {name}"
    show_created(output, answer, TenantView, lambda _: grant)


@tenant.command("set")
@click.argument("name", metavar="TENANT")
@click.option("--description", help="New description; '' removes it.")
@click.option(
    "--placement-policy",
    type=click.Choice((*POLICY_NAMES, NO_POLICY)),
    help="How to choose a node for VMs without their own policy; none uses the cluster's.",
)
@click.option(
    "--budget",
    metavar="AMOUNT",
    help="Warn when a month's costs approach this amount, such as 500; none removes it.",
)
@click.option(
    "--cells",
    metavar="CELL,...",
    help="At a hub: the other cells in which the tenant and its roles count; '' for none.",
)
@click.option(
    "--share-memory/--no-share-memory",
    default=None,
    help="Let KSM merge its VMs' memory with that of all such tenants, from each VM's next start "
    "or migration. Merged pages leak information between guests.",
)
@output_option
@pass_invocation
def set_tenant(
    invocation: Invocation,
    name: str,
    description: str | None,
    placement_policy: str | None,
    budget: str | None,
    cells: str | None,
    share_memory: bool | None,
    form: str | None,
) -> None:
    """Change a tenant's description, policy, budget, cells or memory sharing.

    Running VMs are not affected.
    """
    output = invocation.output(form)
    changes: dict[str, object] = {} if description is None else {"description": description}
    if placement_policy is not None:
        changes["placement_policy"] = None if placement_policy == NO_POLICY else placement_policy
    if budget is not None:
        changes["budget"] = None if budget == NO_BUDGET else budget
    if share_memory is not None:
        changes["share_memory"] = share_memory
    path, notes = path_of("tenants", name), list[str]()
    before: TenantView | None = None
    if cells is not None:
        changes["cells"] = wanted = cells.replace(",", " ").split()
        before = invocation.client.get_as(TenantView, path)
        notes += notes_on_leaving(invocation, before, sorted({*before.cells} - {*wanted}))
    if not changes:
        raise click.UsageError("nothing to change: add an option, such as --placement-policy")
    with naming_options({"/budget": "--budget", "/cells": "--cells"}):
        answer = invocation.client.patch(path, changes)
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([answer.decode(TenantView).name])
    else:
        output.line(f"{name} changed")
    if before is not None:
        added = {*answer.decode(TenantView).cells} - {*before.cells}
        for note in (*notes, *notes_on_joining(invocation, before, sorted(added))):
            invocation.terminal.tell(out.printable(f"warning: {note}"))


@example("Change a quota", "web --set vms=10 --set memory=64GiB")
@tenant.command("quota")
@click.argument("name", metavar="TENANT")
@limits_option("A new limit, such as vms=10, memory=64GiB or vms=none; repeatable.")
@output_option
@pass_invocation
def tenant_quota(invocation: Invocation, name: str, limits: Limits, form: str | None) -> None:
    """Show or change a tenant's quota.

    Omitted limits are unchanged. A limit below the current usage only blocks new allocations.
    """
    output, path = invocation.output(form), path_of("tenants", name)
    answer = invocation.client.get(path)
    if limits:
        # The API replaces all limits at once.
        quota = answer.decode(TenantView).quota | dict(limits)
        answer = invocation.client.patch(path, {"quota": quota})
    if output.form is Format.TABLE:
        output.table(usage_table(answer.decode(TenantView)))
    elif output.form is Format.JSON:
        output.json(answer.body)
    else:
        output.names([answer.decode(TenantView).name])


@tenant.command("members")
@click.argument("name", metavar="TENANT")
@output_option
@pass_invocation
def tenant_members(invocation: Invocation, name: str, form: str | None) -> None:
    """List a tenant's users and service accounts.

    Accounts with a cluster-wide role can use every tenant, and are not listed.
    """
    output = invocation.output(form)
    listing = invocation.client.collect(path_of("tenants", name, "members"))
    if output.form is Format.JSON:
        output.json(msgspec.json.encode({"items": listing.items}))
        return
    found = [decode(item, TenantMemberView) for item in listing.items]
    if output.form is Format.NAME:
        output.names([each.name for each in found])
        return
    rows = tuple((each.name, each.kind.replace("-", " "), each.role, _note(each)) for each in found)
    output.table(Table(("NAME", "KIND", "ROLE", "NOTE"), rows))


def _note(member: TenantMemberView) -> str:
    notes = {"disabled": member.disabled, "through a group": member.by_group}
    return ", ".join(note for note, holds in notes.items() if holds)


def _set_share(
    invocation: Invocation, path: str, tenants: tuple[str, ...] | None, is_confirmed: bool
) -> Response:
    """Set a share; at a terminal, ask for the confirmation if the API needs one."""
    body = {"tenants": tenants}
    if not is_confirmed:
        try:
            return invocation.client.put(path, body)
        except ApiProblem as refused:
            pointers = [fault.pointer for fault in refused.problem.errors]
            if pointers != ["/share_identity"] or not invocation.terminal.stdin_is_tty:
                raise
        question = f"This shares an image that was not cleaned: {SHARED_IDENTITY}. Share it?"
        confirm(invocation, question, yes=False)
    return invocation.client.put(path, {**body, "share_identity": True})


@tenant.command("share")
@click.argument("kind", type=click.Choice(SHARED))
@click.argument("name", metavar="NAME")
@click.option(
    "--with",
    "tenants",
    metavar="TENANT",
    multiple=True,
    help="Share only with this tenant; repeatable.",
)
@click.option("--with-none", is_flag=True, help="Allow only the owning tenant, if any.")
@click.option("--reset", is_flag=True, help="Restore the default for this kind of object.")
@click.option(
    "--share-identity",
    is_flag=True,
    help="Confirm that others get the identity and secrets in an uncleaned image from a VM.",
)
@output_option
@pass_invocation
def share(
    invocation: Invocation,
    kind: str,
    name: str,
    tenants: tuple[str, ...],
    with_none: bool,
    reset: bool,
    share_identity: bool,
    form: str | None,
) -> None:
    """Show or change which tenants may use an object.

    By default, all tenants may use networks, pools, nodes and flavors, and the images and templates
    of the tenant 'default'. Other images and templates are private to their tenant, and VLAN trunks
    are for 'default' alone. A template with environment values is created as if with --with-none.
    """
    if bool(tenants) + with_none + reset > 1:
        raise click.UsageError("--with, --with-none and --reset are mutually exclusive")
    output, path = invocation.output(form), path_of("shares", kind, name)
    if tenants or with_none or reset:
        answer = _set_share(invocation, path, None if reset else tenants, share_identity)
    else:
        answer = invocation.client.get(path)
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    seen = answer.decode(ShareView)
    shared = seen.tenants
    if output.form is Format.NAME:
        output.names(list(shared or ()))
    elif shared is None:
        output.line(f"{kind} {name}: default sharing (novacron tenant share --help)")
    else:
        nobody = "only the tenant that owns it" if kind in OWNED else "no tenant"
        output.line(f"{kind} {name}: {', '.join(shared) or nobody}")
    if seen.standby_copies:
        invocation.terminal.tell(
            f"{name} still has standby copies of {', '.join(seen.standby_copies)}: these VMs "
            "cannot start from them, and the copies are removed once another node has one"
        )


def _table(tenants: Sequence[TenantView], now: datetime) -> Table:
    has_cells = any(seen.cells for seen in tenants)
    rows = tuple(
        (
            each.name,
            _used(each, "vms"),
            _used(each, "vcpus"),
            out.mebibytes(each.usage.get("memory_mib")),
            *((",".join(each.cells) or out.NOTHING,) if has_cells else ()),
            out.age(each.created_at, now),
            each.description or out.NOTHING,
        )
        for each in tenants
    )
    cells = ("ALSO IN",) if has_cells else ()
    return Table(("NAME", "VMS", "VCPUS", "MEMORY", *cells, "AGE", "DESCRIPTION"), rows)


def _used(seen: TenantView, measure: str) -> str:
    limit = seen.quota.get(measure)
    return f"{seen.usage.get(measure, 0)}" + ("" if limit is None else f"/{limit}")


def _fields(seen: TenantView) -> list[tuple[str, str]]:
    return [
        ("Name", seen.name),
        ("Id", seen.id),
        ("Description", seen.description or out.NOTHING),
        ("Usage", describe_usage(seen)),
        ("Placement policy", seen.placement_policy or "the cluster's"),
        ("Budget", "none" if seen.budget is None else f"{seen.budget} per month"),
        ("Shares memory", "yes, on nodes with KSM" if seen.share_memory else "no"),
        ("Encrypts disks", f"yes (novacron tenant key show {seen.name})" if seen.has_key else "no"),
        *([("Also in cells", ", ".join(seen.cells))] if seen.cells else []),
        *([("Origin", "shared with the hub")] if seen.from_hub else []),
        ("Created", out.stamp(seen.created_at)),
    ]


def _key_note(deleted: TenantView) -> str:
    cancel = f"to cancel that: novacron tenant key restore {deleted.id}"
    note = f"the key of {deleted.name} will be destroyed within 7 days; {cancel}"
    return note if deleted.has_key else ""


tenant.add_command(key)
add_resource_commands(
    tenant,
    "tenant",
    TenantView,
    _table,
    _fields,
    delete_help="Delete tenants that own nothing, and are in no other cell. Their roles end, and "
    "their disk keys are destroyed in 7 days.",
    deletion_note=_key_note,
)
