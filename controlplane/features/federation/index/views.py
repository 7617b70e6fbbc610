"""Defines the rows and answers of the lists over all cells."""

from __future__ import annotations

import functools
from collections.abc import Callable
from datetime import datetime

from msgspec import Struct, structs

from controlplane.features.alerts.schemas import AlertView
from controlplane.services.schemas.rows import NodeRow, VmRow
from controlplane.services.schemas.summary_views import SummaryView
from controlplane.services.schemas.views import EventView, OperationView


class CellTenants(Struct, frozen=True):
    """``names`` of a cell's tenants by their ids; ``shared`` has these ids by those at the hub."""

    names: dict[str, str] = {}
    shared: dict[str, str] = {}


class CellPartView(Struct, frozen=True, kw_only=True, gc=False):
    """The state of one cell's part of an answer.

    ``as_of`` is when the part was last known to be current; null if the answer has no complete list
    of the cell. ``problem`` says why the part is old, incomplete or missing; else it is empty.
    """

    cell: str
    reachable: bool
    as_of: datetime | None
    problem: str


class GlobalVmRow(VmRow, frozen=True, kw_only=True, gc=False):
    """A VM summary with the name of its cell. ``tenant`` is the tenant's id in that cell.

    ``stale``: the cell is unreachable, and the row shows the last known state.
    """

    cell: str = ""
    stale: bool = False
    tenant_name: str = ""


class GlobalNodeRow(NodeRow, frozen=True, kw_only=True, gc=False):
    """A node summary with the name of its cell. ``stale``: the cell is unreachable."""

    cell: str = ""
    stale: bool = False


class GlobalAlertView(AlertView, frozen=True, kw_only=True):
    """An alert with the name of its cell. ``stale``: the cell is unreachable."""

    cell: str = ""
    stale: bool = False


class GlobalOperationView(OperationView, frozen=True, kw_only=True):
    """An operation with the name of its cell."""

    cell: str = ""
    tenant_name: str = ""


class GlobalEventView(EventView, frozen=True, kw_only=True, gc=False):
    """An event with the name of its cell; ``id`` and ``seq`` are valid only in that cell."""

    cell: str = ""
    tenant_name: str = ""


class CellSummaryView(SummaryView, frozen=True, kw_only=True):
    """The summary of one cell: of one tenant, or of all if ``tenant_name`` is empty."""

    cell: str = ""


class IndexView(Struct, frozen=True, kw_only=True):
    """``cells`` are all that the caller may see. ``revision`` changes when their rows or their
    reachability do: poll it, and list again when it differs.
    """

    revision: str
    cells: tuple[CellPartView, ...]


class GlobalVmList(IndexView, frozen=True, kw_only=True):
    items: tuple[GlobalVmRow, ...]
    next_cursor: str | None


class GlobalNodeList(IndexView, frozen=True, kw_only=True):
    items: tuple[GlobalNodeRow, ...]
    next_cursor: str | None


class GlobalAlertList(IndexView, frozen=True, kw_only=True):
    items: tuple[GlobalAlertView, ...]
    next_cursor: str | None


class GlobalOperationList(Struct, frozen=True, kw_only=True):
    items: tuple[GlobalOperationView, ...]
    cells: tuple[CellPartView, ...]


class GlobalEventList(Struct, frozen=True, kw_only=True):
    items: tuple[GlobalEventView, ...]
    cells: tuple[CellPartView, ...]


class GlobalSummaryView(Struct, frozen=True, kw_only=True):
    """``items`` has the summary of each cell that has answered."""

    items: tuple[CellSummaryView, ...]
    cells: tuple[CellPartView, ...]


def has_local_time(row: Struct) -> bool:
    """Return whether a date has no time zone; clients could not compare it with other cells'."""
    return any(date is not None and date.tzinfo is None for date in _dates_of(type(row))(row))


@functools.cache
def _dates_of(kind: type[Struct]) -> Callable[[object], list[datetime | None]]:
    dates = (datetime, datetime | None)
    names = [field.name for field in structs.fields(kind) if field.type in dates]
    return lambda row: [getattr(row, name) for name in names]
