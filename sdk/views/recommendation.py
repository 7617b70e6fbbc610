"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from .operation import OperationView


class AppliedView(Struct, frozen=True):
    id: str = ""
    object: str = ""
    object_name: str = ""
    detail: str = ""
    operation: OperationView | None = None


class Dismissal(Struct, frozen=True):
    at: datetime | None = None
    by: str = ""
    reason: str = ""


class DismissedView(Struct, frozen=True):
    id: str = ""
    object: str = ""
    object_name: str = ""
    dismissed: Dismissal | None = None


class RecommendedSize(Struct, frozen=True):
    vcpus: int = 0
    memory_mib: int = 0
    flavor: str | None = None


class UsageFigures(Struct, frozen=True):
    days: float | None = None
    busiest_cpu_percent: float | None = None
    cpu_percent_by_day: tuple[float | None, ...] = ()
    hot_percent: float | None = None
    memory_used_mib: int | None = None
    network_bytes_per_day: int = 0
    disk_bytes_per_day: int = 0


class FreedRoom(Struct, frozen=True):
    vcpus: int = 0
    memory_mib: int = 0
    disk_gib: int = 0
    snapshot_gib: int = 0
    at_most: bool = False


class MonthlySaving(Struct, frozen=True):
    amount: str = ""
    currency: str = ""


class RecommendationView(Struct, frozen=True):
    id: str = ""
    kind: str = ""
    tenant: str = ""
    object: str = ""
    object_name: str = ""
    as_of: datetime | None = None
    reason: str = ""
    advice: str = ""
    action: str = ""
    commands: tuple[str, ...] = ()
    size: RecommendedSize | None = None
    new_size: RecommendedSize | None = None
    figures: UsageFigures | None = None
    snapshots: tuple[str, ...] = ()
    frees: FreedRoom = FreedRoom()
    saves: MonthlySaving | None = None
    dismissed: Dismissal | None = None


class RecommendationList(Struct, frozen=True):
    items: tuple[RecommendationView, ...] = ()
    next_cursor: str | None = None
    as_of: datetime | None = None
    count: int = 0
    frees: FreedRoom = FreedRoom()
    saves: MonthlySaving | None = None
    notes: tuple[str, ...] = ()
