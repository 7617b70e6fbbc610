"""Implements `novacron status`: the state of the whole cluster on one screen."""

from __future__ import annotations

import functools
from http import HTTPStatus

import click
import msgspec

from controlplane.cli.cluster.capacity_totals import capacity_fields
from controlplane.cli.cluster.health_scope import choose_health_scope
from controlplane.cli.core.client import Client, decode, path_of
from controlplane.cli.core.errors import ApiProblem, CliError
from controlplane.cli.core.invocation import (
    Invocation,
    output_option,
    pass_invocation,
    watch_options,
)
from controlplane.cli.core.output import NOTHING, Format, Output, Table
from controlplane.cli.core.watching import show
from sdk.views.capacity import SummaryView
from sdk.views.cluster import FindingList

PROBLEMS_SHOWN_MAX = 5


@click.command()
@output_option
@watch_options
@pass_invocation
def status(invocation: Invocation, form: str | None, watch: bool, interval: float) -> None:
    """Summarize VMs, nodes, capacity and problems.

    For a cluster role it covers all tenants, unless --tenant is given.
    """
    output = invocation.output(form)
    scope = functools.cache(lambda: choose_health_scope(invocation))

    def view() -> None:
        tenant = scope()
        client = invocation.client
        if invocation.every_cell:
            _show_all_cells(invocation, output)
            return
        try:
            answer = client.get(path_of("summary"))
        except ApiProblem as error:
            if error.problem.status != HTTPStatus.NOT_FOUND:
                raise
            raise CliError(
                "this replica runs a release before 0.5, which has no summary",
                "connect to an upgraded replica, or use novacron cluster status",
            ) from None
        if output.form is Format.JSON:
            output.json(answer.body)
            return
        seen = answer.decode(SummaryView)
        named = [("Tenant", tenant)] if tenant else []
        output.description(
            [*named, *_counts(seen), *_nodes(seen), ("Problems", "\n".join(_problems(client)))]
        )

    show(invocation.terminal, view, watch=watch, interval_s=interval)


def _show_all_cells(invocation: Invocation, output: Output) -> None:
    from controlplane.cli.core.all_cells import Origin, fetch, with_cells

    listing = fetch(invocation, "summary", ())
    if output.form is Format.JSON:
        output.json(msgspec.json.encode(listing))
        return
    origins = [decode(item, Origin) for item in listing.items]
    summaries = [decode(item, SummaryView) for item in listing.items]
    fields = [dict((*_counts(seen), *_nodes(seen))) for seen in summaries]
    titles = ("VMs", "Nodes", "Operations")
    rows = [tuple(known.get(title, NOTHING) for title in titles) for known in fields]
    for part in listing.cells:
        if part.as_of is None:
            origins.append(Origin(part.cell, stale=not part.reachable))
            rows.append((NOTHING,) * len(titles))
    output.table(with_cells(invocation, Table(tuple(map(str.upper, titles)), tuple(rows)), origins))


def _counts(seen: SummaryView) -> list[tuple[str, str]]:
    phases = sorted(seen.vms.by_phase.items(), key=lambda each: (-each[1], each[0]))
    vms = ", ".join(f"{count} {phase}" for phase, count in phases) or "none"
    waiting = f"; {seen.vms.waiting} not in the desired state" if seen.vms.waiting else ""
    failed = seen.operations.failed_last_day
    ended = "" if failed is None else f", {failed} failed in the last day"
    return [("VMs", vms + waiting), ("Operations", f"{seen.operations.open} in progress{ended}")]


def _nodes(seen: SummaryView) -> list[tuple[str, str]]:
    nodes = seen.nodes
    if nodes is None or seen.room is None:
        return []
    states = {
        "ready": nodes.ready,
        "unreachable": nodes.silent,
        "off": nodes.off,
        "cordoned": nodes.cordoned,
    }
    return [
        ("Nodes", ", ".join(f"{n} {word}" for word, n in states.items() if n) or "none"),
        *capacity_fields(seen.room, seen.largest_vm),
        ("Tolerates node failure", _loss(seen)),
    ]


def _loss(seen: SummaryView) -> str:
    if seen.can_lose_any_node is None:
        return "unknown: the cluster is too large for this replica's release"
    if seen.can_lose_any_node:
        return "yes: any node's VMs fit on the others"
    if not seen.cannot_lose:
        return "no: there is no other node"
    return f"no: VMs of {', '.join(seen.cannot_lose)} could not all start elsewhere"


def _problems(client: Client) -> list[str]:
    """Return the worst findings, one a line."""
    found = client.get_as(FindingList, path_of("findings")).items
    bad = [each for each in found if each.verdict != "well"]
    lines = [f"{each.verdict}: {each.subject}: {each.detail}" for each in bad[:PROBLEMS_SHOWN_MAX]]
    if len(bad) > len(lines):
        lines.append(f"and {len(bad) - len(lines)} more")
    return [*lines, "(novacron doctor suggests fixes)"] if bad else ["none"]
