"""Prints the usage of a node or VM since a date: a row with a small graph for each figure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from statistics import fmean

from controlplane.cli.core import output as out
from controlplane.cli.core.client import path_of
from controlplane.cli.core.invocation import Invocation
from controlplane.cli.core.output import Format, Output, Table
from sdk.views.usage import SeriesView

BARS = "▁▂▃▄▅▆▇█"
GRAPH_WIDTH = 40

# The rows: a figure's name in the API, its title, and how its values are written.
_ROWS: tuple[tuple[str, str, Callable[[float | None], str]], ...] = (
    ("cpu_percent", "CPU%", out.percent),
    ("memory_bytes", "MEMORY", out.size),
    ("disk_read_bytes_per_s", "DISK READ", out.rate),
    ("disk_write_bytes_per_s", "DISK WRITE", out.rate),
    ("network_receive_bytes_per_s", "NET IN", out.rate),
    ("network_transmit_bytes_per_s", "NET OUT", out.rate),
)


def show_usage_since(
    invocation: Invocation, output: Output, noun: str, name: str, since: str
) -> None:
    """Print the least, mean and highest use of one node or VM, and how it went over time."""
    answer = invocation.client.get(path_of(f"{noun}s", name, "metrics"), (("since", since),))
    if output.form is Format.JSON:
        output.json(answer.body)
        return
    if output.form is Format.NAME:
        output.names([name])
        return
    seen = answer.decode(SeriesView)
    if not seen.at or not seen.since or not seen.period_s:
        output.line(f"{name} has no metrics since {out.stamp(seen.since)}")
        return
    period = timedelta(seconds=seen.period_s)
    output.line(f"{name} from {out.stamp(seen.since)} to {out.stamp(seen.at[-1])}, every {period}")
    rows = tuple(_row(seen, *row) for row in _ROWS)
    columns = ("METRIC", "MIN", "MEAN", "MAX", "OVER TIME")
    width = len(columns) if invocation.terminal.shows(BARS) else len(columns) - 1
    output.table(Table(columns[:width], tuple(row[:width] for row in rows), states=()))


def _row(
    seen: SeriesView, name: str, title: str, written: Callable[[float | None], str]
) -> tuple[str, ...]:
    values = seen.series[name]
    highest = max(seen.peaks.get(name, values))
    return (title, *map(written, (min(values), fmean(values), highest)), graph(seen, values))


def graph(seen: SeriesView, values: Sequence[float]) -> str:
    """Return a bar for each part of the time, as high as the mean there; blank without samples."""
    assert seen.since, "a history has a begin"
    assert seen.period_s, "and periods"
    span_s = (seen.at[-1] - seen.since).total_seconds()
    width = max(1, min(GRAPH_WIDTH, round(span_s / seen.period_s)))
    # Each value stands for the period that ends at its time.
    middles = [(at - seen.since).total_seconds() - seen.period_s / 2 for at in seen.at]
    places = [min(width - 1, max(0, int(width * each / span_s))) for each in middles]
    groups: dict[int, list[float]] = {}
    for place, value in zip(places, values, strict=True):
        groups.setdefault(place, []).append(value)
    means = {place: fmean(group) for place, group in groups.items()}
    top = max(means.values()) or 1.0
    bars = {place: BARS[min(len(BARS) - 1, int(len(BARS) * m / top))] for place, m in means.items()}
    return "".join(bars.get(place, " ") for place in range(width))
