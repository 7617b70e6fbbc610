"""Implements `novacron cluster`: status, leader, etcd members, repair and upgrades."""

from __future__ import annotations

from datetime import datetime

import click

from controlplane.cli.cluster.backup import backup
from controlplane.cli.cluster.certificate import certificate
from controlplane.cli.cluster.rebalance import rebalance
from controlplane.cli.cluster.restore import restore
from controlplane.cli.cluster.restore_review import restore_review
from controlplane.cli.cluster.roll.options import roll
from controlplane.cli.cluster.selftest import selftest
from controlplane.cli.cluster.settings import settings
from controlplane.cli.cluster.shutdown import describe, shutdown, start
from controlplane.cli.core import output as out
from controlplane.cli.core.client import BASE, Response
from controlplane.cli.core.dry_run import DRY_RUN, dry_run_option
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    watch_options,
)
from controlplane.cli.core.output import Format, Output, Table
from controlplane.cli.core.watching import show
from sdk.views.cluster import ClusterView, LeaderView, RestoreView

NO_LEADER = "none"
# A large database is defragmented member by member, for at most 3 minutes each.
REPAIR_EXTRA_S = 900.0


@click.group()
def cluster() -> None:
    """Manage the control plane, settings and rebalancing."""


@cluster.command()
@output_option
@watch_options
@pass_invocation
def status(invocation: Invocation, form: str | None, watch: bool, interval: float) -> None:
    """Show the leader, replicas, etcd and node counts."""
    output = invocation.output(form)

    def view() -> None:
        answer = _fetch(invocation)
        if not _print_raw(output, answer):
            output.description(
                _status_fields(answer.decode(ClusterView), invocation.terminal.now())
            )

    show(invocation.terminal, view, watch=watch, interval_s=interval)


@cluster.command()
@output_option
@watch_options
@pass_invocation
def members(invocation: Invocation, form: str | None, watch: bool, interval: float) -> None:
    """List the members of the etcd cluster."""
    output = invocation.output(form)

    def view() -> None:
        answer = _fetch(invocation)
        seen = answer.decode(ClusterView)
        if output.form is Format.NAME:
            output.names([member.endpoint for member in seen.members if member.endpoint])
        elif not _print_raw(output, answer):
            output.table(_member_table(seen))

    show(invocation.terminal, view, watch=watch, interval_s=interval)


@cluster.command()
@output_option
@watch_options
@pass_invocation
def leader(invocation: Invocation, form: str | None, watch: bool, interval: float) -> None:
    """Show the current leader, its term and start time."""
    output = invocation.output(form)

    def view() -> None:
        answer = _fetch(invocation)
        seen = answer.decode(ClusterView).leader or LeaderView()
        if output.form is Format.NAME:
            output.names([seen.replica] if seen.replica else [])
        elif not _print_raw(output, answer):
            output.description(_leader_fields(seen))

    show(invocation.terminal, view, watch=watch, interval_s=interval)


@cluster.command("step-down")
@output_option
@pass_invocation
def step_down(invocation: Invocation, form: str | None) -> None:
    """Hand leadership over to another replica.

    Guests and running operations are not affected. If there is only one replica, it becomes leader
    again.
    """
    output = invocation.output(form)
    answer = invocation.client.post(f"{BASE}/cluster/actions/step-down")
    if _print_raw(output, answer):
        return
    seen = answer.decode(ClusterView).leader or LeaderView()
    output.line(
        f"{seen.replica} is stepping down from term {seen.term}; "
        "show the new leader: novacron cluster leader"
    )


@cluster.command("repair-store")
@output_option
@pass_invocation
def repair_store(invocation: Invocation, form: str | None) -> None:
    """Compact and defragment etcd, and clear its space alarm.

    Each member in turn stops responding, usually for a few seconds. Guests are not affected. If the
    live data alone exceeds etcd's quota, restart etcd with a larger quota.
    """
    output = invocation.output(form)
    path = f"{BASE}/cluster/actions/repair-store"
    answer = invocation.client.post(path, extra_timeout_s=REPAIR_EXTRA_S)
    if _print_raw(output, answer):
        return
    for each in answer.decode(ClusterView).members:
        sizes = f"{out.size(each.db_size_bytes)}, {out.size(each.db_in_use_bytes)} in use"
        output.line(f"{each.endpoint or each.id}: {sizes if each.reachable else each.problem}")


cluster.add_command(backup)
cluster.add_command(certificate)
cluster.add_command(rebalance)
cluster.add_command(restore)
cluster.add_command(restore_review)
cluster.add_command(roll)
cluster.add_command(selftest)
cluster.add_command(settings)
cluster.add_command(shutdown)
cluster.add_command(start)


@cluster.command("finalize-upgrade")
@dry_run_option
@output_option
@pass_invocation
def finalize_upgrade(invocation: Invocation, dry_run: bool, form: str | None) -> None:
    """Finalize an upgrade and enable its new features. Every replica and agent must run the new
    release. Afterwards you can no longer roll back to the previous release.
    """
    output = invocation.output(form)
    path = f"{BASE}/cluster/actions/finalize-upgrade"
    answer = invocation.client.post(path, query=DRY_RUN if dry_run else ())
    if _print_raw(output, answer):
        return
    seen = answer.decode(ClusterView)
    if seen.upgrade_pending:
        output.line(f"the upgrade can be finalized; the schema level is still {seen.schema_level}")
    else:
        output.line(
            f"the upgrade to {seen.version} is finalized, at schema level {seen.schema_level}"
        )


def _fetch(invocation: Invocation) -> Response:
    return invocation.client.get(f"{BASE}/cluster")


def _print_raw(output: Output, answer: Response) -> bool:
    if output.form is Format.JSON:
        output.json(answer.body)
    elif output.form is Format.NAME:
        output.names([answer.decode(ClusterView).id])
    return output.form is not Format.TABLE


def _status_fields(seen: ClusterView, now: datetime) -> list[tuple[str, str]]:
    leads = NO_LEADER
    if seen.leader is not None and seen.leader.replica:
        leads = f"{seen.leader.replica} ({seen.leader.url}), term {seen.leader.term}"
    replicas = [f"{r.name} ({r.url}), version {r.version}" for r in seen.replicas]
    members = [member for member in seen.members if member.endpoint]
    reachable = sum(member.reachable for member in members)
    alarms = [f"{m.endpoint or m.id}: {alarm}" for m in seen.members for alarm in m.alarms]
    nodes = ", ".join(f"{count} {state}" for state, count in seen.nodes.items() if count)
    doubt = seen.clock_doubt
    return [
        ("Cluster", seen.id),
        ("Name", seen.cell),
        ("Version", f"{seen.version}, schema level {seen.schema_level}, epoch {seen.epoch}"),
        *([("Upgrade", _upgrade(seen))] if seen.upgrade_pending else []),
        *([("Shutdown", describe(seen.shutdown))] if seen.shutdown else []),
        ("Leader", leads),
        ("Replicas", "\n".join(replicas) or out.NOTHING),
        ("Members", f"{reachable} of {len(members)} reachable"),
        ("Alarms", "\n".join(alarms) or ("none" if reachable else "unknown: no member responds")),
        ("Store", seen.store.detail or out.NOTHING),
        ("Last backup", _last_backup(seen, now)),
        *_overlay_networks(seen),
        ("Nodes", nodes.replace("silent", "unreachable") or "none"),
        *_not_switched_off(seen),
        ("VMs", str(seen.vms)),
        *(() if seen.restore is None else _restore_fields(seen.restore)),
        *([("Clock", f"{doubt.detail}: automation is on hold")] if doubt else []),
    ]


def _last_backup(seen: ClusterView, now: datetime) -> str:
    if seen.backed_up_at is None:
        return out.NOTHING
    text = f"{out.stamp(seen.backed_up_at)} ({out.age(seen.backed_up_at, now)} ago)"
    if seen.backup_interval_s is None:
        return text
    return f"{text}; changes are backed up every {round(seen.backup_interval_s / 60)} min"


def _overlay_networks(seen: ClusterView) -> list[tuple[str, str]]:
    ovn = seen.ovn
    if ovn is None:
        return []
    if ovn.state != "serving":
        why = ovn.state.replace("_", " ")
        return [("Overlay networks", f"changes pending ({why}): see novacron doctor")]
    copies = [r.name for r in seen.replicas if r.has_ovn_copy and r.name != ovn.replica]
    copies_text = f"copies on {', '.join(copies)}" if copies else "no copy"
    return [("Overlay networks", f"served by {ovn.replica} (OVN {ovn.release}), {copies_text}")]


def _not_switched_off(seen: ClusterView) -> list[tuple[str, str]]:
    """Return the unreachable nodes whose VMs wait for an operator."""
    lines = [f"{each.node}: {each.why}" for each in seen.not_switched_off]
    return [("Not fenced", "\n".join(lines))] if lines else []


def _leader_fields(seen: LeaderView) -> list[tuple[str, str]]:
    if not seen.replica:
        return [("Leader", NO_LEADER)]
    return [
        ("Leader", seen.replica),
        ("URL", seen.url),
        ("Term", str(seen.term)),
        ("Since", out.stamp(seen.since)),
    ]


def _restore_fields(restore: RestoreView) -> list[tuple[str, str]]:
    """Return what a restored cluster still waits for, and what an operator has to decide."""
    fields = [("Restored", f"{out.stamp(restore.at)}, to {out.stamp(restore.backup_at)}")]
    if restore.recovering:
        fields.append(("Recovery", _recovery(restore)))
    elif restore.waits_for:
        fields.append(("Yet to report", ", ".join(restore.waits_for)))
    if restore.awaits_review:
        fields.append(("Automation", "on hold until reviewed: novacron cluster restore-review"))
    if restore.expiring:
        fields.append(("Expiry on hold", ", ".join(restore.expiring)))
    if restore.gone:
        fields.append(("Gone", ", ".join(restore.gone)))
    if restore.unproven:
        hint = "novacron vm ls --phase Unknown lists them, vm show gives the reason"
        fields.append(("Unverified", f"{_vms(restore.unproven)} not managed: {hint}"))
    if restore.unrecorded:
        hint = "they keep running, unmanaged; novacron cluster restore-review lists them"
        fields.append(("Unrecorded", f"{_vms(restore.unrecorded)} without a record: {hint}"))
    return fields


def _vms(count: int) -> str:
    return "1 VM is" if count == 1 else f"{count} VMs are"


def _recovery(restore: RestoreView) -> str:
    if not restore.waits_for:
        return "almost complete"
    return (
        "no VM is started, placed or moved until these nodes have reported their VMs:\n"
        f"{', '.join(restore.waits_for)}\n"
        "(for a node that is permanently off: novacron node confirm-off NODE)"
    )


def _upgrade(seen: ClusterView) -> str:
    if not seen.upgrade_blockers:
        return "ready to finalize: novacron cluster finalize-upgrade"
    blockers = [f"{each.pointer}: {each.message}".lstrip(": ") for each in seen.upgrade_blockers]
    return "\n".join(["not finished:", *blockers])


def _member_table(seen: ClusterView) -> Table:
    rows = tuple(
        (
            member.endpoint or member.id,
            "yes" if member.reachable else "no",
            "leader" if member.is_leader else "follower" if member.reachable else out.NOTHING,
            member.version or out.NOTHING,
            out.size(member.db_size_bytes) if member.reachable else out.NOTHING,
            out.size(member.db_in_use_bytes) if member.reachable else out.NOTHING,
            str(member.raft_term) if member.reachable else out.NOTHING,
            str(member.revision) if member.reachable else out.NOTHING,
            ", ".join(member.alarms) or out.NOTHING,
            member.problem or out.NOTHING,
        )
        for member in seen.members
    )
    columns = (
        *("ENDPOINT", "REACHABLE", "ROLE", "VERSION", "SIZE", "IN USE", "RAFT TERM", "REVISION"),
        *("ALARMS", "PROBLEM"),
    )
    return Table(columns, rows, states=("REACHABLE",))
