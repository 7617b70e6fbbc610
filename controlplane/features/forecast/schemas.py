"""Defines the query and the answer of forecasts."""

from __future__ import annotations

from datetime import date
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.features.forecast.amounts import ForecastResource
from controlplane.features.forecast.cpu_use import CpuUseOfNodes
from controlplane.features.forecast.outlook import RangePoint
from controlplane.features.forecast.simulation import Accuracy

_Word = Annotated[str, Meta(min_length=1, max_length=320)]
# Text, so that a day that does not exist is named together with all other faults.
_Day = Annotated[str, Meta(max_length=32, description="a date, such as 2027-02-01")]


class ForecastQuery(Struct, frozen=True, kw_only=True):
    """``by``: a label of nodes, such as ``rack``, for a forecast of each of its values.

    ``add``: so many VMs of a ``flavor`` come on top, ``on`` a day or at once.
    """

    by: _Word | None = None
    add: Annotated[int, Meta(ge=1, le=1_000_000)] | None = None
    flavor: _Word | None = None
    on: _Day | None = None


class ForecastView(Struct, frozen=True, kw_only=True):
    """When memory (in MiB), vCPUs or a pool (in GiB) will be full.

    ``group`` names the nodes, such as ``rack=a``; empty: all. ``promised`` (allocated), a pool's
    ``used`` and ``limit`` are current values; the limit excludes the ``spare`` capacity for a
    failed node. ``added`` is what the planned VMs need. A pool's ``limit`` includes its
    overcommit ratio, and ``used_limit`` is its size less the space that it keeps free.

    It is full by ``probably_full_on`` with a probability of 50 %, and by ``earliest_full_on`` with
    10 %; null: not within ``horizon_days``, which is 0 while there are too few ``known_days``.
    ``outlook`` says this in words. ``alerts``: the alert fires a week before ``order_by``.

    ``past`` has a value for each day from ``past_from`` on, null without data, and ``ahead`` one
    range a week. They, the dates and ``accuracy`` refer to used space if a pool ``fills_by_use``.
    """

    group: str
    resource: ForecastResource
    pool: str
    shared: bool
    promised: int
    used: int | None
    limit: int
    used_limit: int | None = None
    spare: int
    added: int
    is_full: bool
    fills_by_use: bool
    probably_full_on: date | None
    earliest_full_on: date | None
    order_by: date | None
    alerts: bool
    outlook: str
    known_days: int
    horizon_days: int
    accuracy: tuple[Accuracy, ...]
    past_from: date | None
    past: tuple[int | None, ...]
    ahead: tuple[RangePoint, ...]


class ForecastsView(Struct, frozen=True, kw_only=True):
    """The forecasts computed on ``made_on`` from the earlier history.

    ``order_by`` is ``lead_days`` before the earliest date. ``notes`` say how far the forecasts look
    and what they count; show them beside the dates. ``cpu_use`` is historical, for each group.
    """

    made_on: date
    lead_days: int
    forecasts: tuple[ForecastView, ...]
    cpu_use: tuple[CpuUseOfNodes, ...]
    notes: tuple[str, ...]
