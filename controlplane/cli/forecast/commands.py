"""Implements `novacron forecast`: when memory, vCPUs and pools will be full."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem, CliError, Exit
from controlplane.cli.core.invocation import Invocation, output_option, pass_invocation
from controlplane.cli.core.output import Format, Table
from sdk.views.forecast import CpuUseOfNodes, ForecastsView, ForecastView

Row = tuple[str, ...]

# The first answer for 50 groups of nodes whose dates are near takes about a minute.
EXTRA_TIMEOUT_S = 150.0

DATES = ("RESOURCE", "ALLOCATED", "LIMIT", "PROBABLY FULL", "EARLIEST (1 IN 10)", "ORDER BY")
ACCURACY = ("RESOURCE", "DAYS AHEAD", "FORECASTS", "ERROR", "NO-CHANGE ERROR", "IN THE 80 % RANGE")
CPU = ("NODES", "HOURS WITH DATA", "MEAN", "15-MINUTE PEAKS (UTC)")


@click.command()
@click.option(
    "--by", metavar="LABEL", help="Forecast for each value of a node label, such as rack."
)
@click.option("--add", type=int, metavar="N", help="Simulate N additional VMs of --flavor.")
@click.option("--flavor", metavar="NAME", help="Flavor of the VMs added with --add.")
@click.option(
    "--on",
    metavar="DATE",
    help="Date on which the VMs are added, such as 2027-02-01.  [default: now]",
)
@output_option
@pass_invocation
def forecast(
    invocation: Invocation,
    by: str | None,
    add: int | None,
    flavor: str | None,
    on: str | None,
    form: str | None,
) -> None:
    """Forecast when memory, vCPUs and storage run out.

    Also shows when to order hardware, and how accurate the forecasts were over the last year. CPU
    usage is shown for the last four weeks, but is not forecast.
    """
    output = invocation.output(form)
    options = {"by": by, "add": add, "flavor": flavor, "on": on}
    query = tuple((name, str(value)) for name, value in options.items() if value is not None)
    try:
        answer = invocation.client.get(path_of("forecasts"), query, EXTRA_TIMEOUT_S)
    except ApiProblem as error:
        if error.exit_with() is Exit.NOT_FOUND:
            raise CliError(
                "this replica runs a release before 0.6, which has no forecasts",
                "upgrade the cluster, and then: novacron cluster finalize-upgrade",
            ) from None
        if wrong := [name for name in options if _is_about(error, name)]:
            error.hint = f"correct {', '.join(f'--{name}' for name in wrong)}"
        raise
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    seen = answer.decode(ForecastsView)
    if output.form is Format.NAME:
        output.names([_name(each) for each in seen.forecasts if each.order_by is not None])
        return
    if seen.forecasts:
        output.table(Table(DATES, tuple(_dates(each, seen.made_on) for each in seen.forecasts)))
        output.line("")
    output.line("\n".join(seen.notes))
    if rows := tuple(row for each in seen.forecasts for row in _accuracy(each)):
        output.line("\nForecast accuracy over the last year:")
        output.table(Table(ACCURACY, rows))
    elif any(each.horizon_days for each in seen.forecasts):
        output.line("There is not enough history yet to measure forecast accuracy.")
    if seen.cpu_use:
        output.line("\nCPU usage over the last four weeks, as 15-minute averages (not forecast):")
        output.table(Table(CPU, tuple(map(_cpu, seen.cpu_use))))


def _is_about(error: ApiProblem, option: str) -> bool:
    return any(each.pointer == f"/{option}" for each in error.problem.errors)


def _name(each: ForecastView) -> str:
    what = {"vcpus": "vCPUs", "pool": f"pool {each.pool}"}.get(each.resource, each.resource)
    what += " (shared)" if each.shared else ""
    return f"{each.group}: {what}" if each.group else what


def _amount(each: ForecastView, amount: int) -> str:
    if each.resource == "pool":
        return out.mebibytes(amount * 1024)
    return out.mebibytes(amount) if each.resource == "memory" else str(amount)


def _dates(each: ForecastView, made_on: date | None) -> Row:
    allocated = _amount(each, each.promised)
    if each.added:
        allocated += f" + {_amount(each, each.added)}"
    if each.used is not None and each.used_limit and each.used_limit != each.limit:
        allocated += f", {_amount(each, each.used)} of {_amount(each, each.used_limit)} used"
    elif each.used is not None and (each.fills_by_use or each.used > each.promised):
        allocated += f", {_amount(each, each.used)} used"
    later = f"not within {each.horizon_days} days" if each.horizon_days else "too little history"
    probable, earliest = (
        "full now" if each.is_full else str(day or later)
        for day in (each.probably_full_on, each.earliest_full_on)
    )
    order_by = str(each.order_by or out.NOTHING)
    if each.order_by is not None and made_on is not None and each.order_by < made_on:
        order_by += " (past)"
    return _name(each), allocated, _amount(each, each.limit), probable, earliest, order_by


def _accuracy(each: ForecastView) -> Iterator[Row]:
    for tried in each.accuracy:
        percents = (tried.off_percent, tried.unchanged_off_percent, tried.in_range_percent)
        yield _name(each), str(tried.days_ahead), str(tried.count), *map(_percent, percents)


def _percent(value: float | None) -> str:
    return out.NOTHING if value is None else f"{out.percent(value)} %"


def _cpu(use: CpuUseOfNodes) -> Row:
    nodes = use.group or "all"
    if use.nodes_read < use.nodes:
        nodes += f" ({use.nodes_read} of {use.nodes} read)"
    busiest = [f"{_percent(each.percent)} at {each.at:%m-%d %H:%M}" for each in use.busiest]
    return nodes, f"{use.hours or 0:g}", _percent(use.mean_percent), ", ".join(busiest) or "unknown"
