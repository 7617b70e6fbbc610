"""Describes forecasts and their horizon in words, for the CLI and the console."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import date

from controlplane.features.forecast.schemas import ForecastQuery, ForecastView
from controlplane.features.forecast.simulation import DAYS_MIN, HALF_YEAR, YEAR
from shared.parts.spec_parts import DEFAULT_POOL


def outlook_text(
    earliest: date | None, probable: date | None, horizon_days: int, *, is_full: bool
) -> str:
    """Return a forecast's dates in a few words."""
    if is_full:
        return "full now"
    if not horizon_days:
        return "not enough history for a forecast" if probable is None else f"full on {probable}"
    if probable is not None:
        return f"probably full on {probable}, at the earliest on {earliest}"
    if earliest is not None:
        return f"probably not full within {_span(horizon_days)}, at the earliest on {earliest}"
    return f"not full within {_span(horizon_days)} at the current trend"


def _span(days: int) -> str:
    return "half a year" if days == HALF_YEAR else f"{days} days"


def notes_on(
    forecasts: Sequence[ForecastView], query: ForecastQuery, added_on: date, lead_days: int
) -> Iterator[str]:
    """Yield what a reader has to know of these forecasts."""
    if not forecasts:
        yield "No node has reported its capacity yet."
        return
    oldest = max(forecasts, key=lambda each: each.known_days)
    yield from _on_ledger(oldest, lead_days)
    if any(forecast.horizon_days < oldest.horizon_days for forecast in forecasts):
        yield "Newer pools and node groups have less history, so their forecasts are shorter."
    if any(forecast.spare for forecast in forecasts):
        where = "of each group " if query.by else ""
        yield (
            f"The largest node {where}is reserved as a spare and excluded from the limits "
            "(scheduler.spare_nodes)."
        )
    if query.add is not None:
        yield from _on_addition(forecasts, query, added_on)
    elif oldest.horizon_days:
        yield "The dates assume the current trend. Add planned VMs to include new projects."


def _on_ledger(oldest: ForecastView, lead_days: int) -> Iterator[str]:
    known, horizon = oldest.known_days, oldest.horizon_days
    if not horizon:
        yield f"A forecast needs {DAYS_MIN} full days of history; the cluster has {known}."
        return
    if horizon == HALF_YEAR:
        yield "Forecasts cover at most half a year."
    else:
        yield f"Forecasts cover at most {horizon} days, half of the {known} days of history."
    if known < YEAR - 1:
        yield "With less than a year of history, actual values fall outside the range more often."
    if missing := oldest.past.count(None):
        yield f"Days without data: {missing}. They are interpolated linearly."
    yield f'"Order by" is {lead_days} days before the earliest date (forecast.lead_days).'
    if horizon < lead_days:
        yield "The delivery time exceeds the forecast period, so warnings may come too late."


def _on_addition(
    forecasts: Sequence[ForecastView], query: ForecastQuery, on: date
) -> Iterator[str]:
    where = ", in each group" if query.by else ""
    yield f"Planned VMs added from {on}{where}: {query.add} of flavor {query.flavor}."
    if any(forecast.pool and forecast.added for forecast in forecasts):
        yield f"Their first disks are counted in pool {DEFAULT_POOL}."
    else:
        yield (
            "Their disks are not counted: this needs a flavor with a disk size and a pool "
            f"{DEFAULT_POOL}."
        )
    if on > max((forecast.ahead[-1].day for forecast in forecasts if forecast.ahead), default=on):
        yield f"{on} is beyond the forecast period, so the planned VMs change no date."
