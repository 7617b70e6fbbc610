"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import date, datetime

from msgspec import Struct


class Accuracy(Struct, frozen=True):
    days_ahead: int = 0
    count: int = 0
    off_percent: float | None = None
    unchanged_off_percent: float | None = None
    in_range_percent: float | None = None


class RangePoint(Struct, frozen=True):
    day: date | None = None
    low: int = 0
    middle: int = 0
    high: int = 0


class ForecastView(Struct, frozen=True):
    group: str = ""
    resource: str = ""
    pool: str = ""
    shared: bool = False
    promised: int = 0
    used: int | None = None
    limit: int = 0
    used_limit: int | None = None
    spare: int = 0
    added: int = 0
    is_full: bool = False
    fills_by_use: bool = False
    probably_full_on: date | None = None
    earliest_full_on: date | None = None
    order_by: date | None = None
    alerts: bool = False
    outlook: str = ""
    known_days: int = 0
    horizon_days: int = 0
    accuracy: tuple[Accuracy, ...] = ()
    past_from: date | None = None
    past: tuple[int | None, ...] = ()
    ahead: tuple[RangePoint, ...] = ()


class BusyQuarter(Struct, frozen=True):
    at: datetime | None = None
    percent: float | None = None


class CpuUseOfNodes(Struct, frozen=True):
    group: str = ""
    nodes: int = 0
    nodes_read: int = 0
    hours: float | None = None
    mean_percent: float | None = None
    busiest: tuple[BusyQuarter, ...] = ()


class ForecastsView(Struct, frozen=True):
    made_on: date | None = None
    lead_days: int = 0
    forecasts: tuple[ForecastView, ...] = ()
    cpu_use: tuple[CpuUseOfNodes, ...] = ()
    notes: tuple[str, ...] = ()
