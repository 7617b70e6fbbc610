"""Defines the requests and answers about recommendations."""

from __future__ import annotations

import enum
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.services.schemas.requests import PageQuery, ShutdownDeadline
from controlplane.services.schemas.views import OperationView
from shared.records.recommendations import Dismissal, RecommendationKind
from shared.text.names import OneLine

# Long enough for a guest that installs updates while it shuts down, and within the time of its
# operation.
SHUTDOWN_DEADLINE_S = 600.0


class RecommendationQuery(PageQuery, frozen=True, kw_only=True):
    kind: RecommendationKind | None = None
    object: (
        Annotated[str, Meta(max_length=100, description="the name or id of a VM or volume")] | None
    ) = None
    dismissed: Annotated[bool, Meta(description="list the dismissed ones instead")] = False


class ApplyOrder(Struct, frozen=True, kw_only=True):
    """``deadline_s``: an idle VM is stopped if its guest has not shut down after this time."""

    deadline_s: ShutdownDeadline = SHUTDOWN_DEADLINE_S


class DismissOrder(Struct, frozen=True, kw_only=True):
    """``undo``: show the recommendation again."""

    reason: OneLine = ""
    undo: bool = False


class RecommendedAction(enum.StrEnum):
    """The action of ``apply``, which never deletes data."""

    RESIZE = "resize"
    SHUT_DOWN = "shut_down"
    NONE = "none"


class RecommendedSize(Struct, frozen=True, kw_only=True):
    vcpus: int
    memory_mib: int
    flavor: str | None = None


class FreedRoom(Struct, frozen=True, kw_only=True):
    """The resources that a recommendation frees; negative if a VM needs more.

    ``at_most``: newer snapshots retain part of ``snapshot_gib``.
    """

    vcpus: int = 0
    memory_mib: int = 0
    disk_gib: int = 0
    snapshot_gib: int = 0
    at_most: bool = False


class MonthlySaving(Struct, frozen=True, kw_only=True):
    """A decimal ``amount`` by this month's price list; negative if it costs more."""

    amount: str
    currency: str


class UsageFigures(Struct, frozen=True, kw_only=True):
    """What a VM has used in 30 days, of which ``days`` have metrics.

    CPU use is in per cent of one CPU. ``cpu_percent_by_day`` has each day's busiest quarter hour,
    up to today. ``hot_percent`` of the quarter hours were above 90 % of its vCPUs.
    ``memory_used_mib`` is the peak, and null unless the guest reports it. Network and disks are
    those of their busiest day.
    """

    days: float
    busiest_cpu_percent: float
    cpu_percent_by_day: tuple[float | None, ...]
    hot_percent: float
    memory_used_mib: int | None
    network_bytes_per_day: int
    disk_bytes_per_day: int


class RecommendationView(Struct, frozen=True, kw_only=True):
    """``object`` is the id of a VM, or of a volume if ``kind`` is ``unattached``.

    ``reason`` summarizes the metrics, and ``advice`` says what to do. ``commands`` do that on the
    command line. ``saves`` is null without a price list, or the permission to see costs.
    """

    id: str
    kind: RecommendationKind
    tenant: str
    object: str
    object_name: str
    as_of: datetime
    reason: str
    advice: str
    action: RecommendedAction
    commands: tuple[str, ...]
    size: RecommendedSize | None = None
    new_size: RecommendedSize | None = None
    figures: UsageFigures | None = None
    snapshots: tuple[str, ...] = ()
    frees: FreedRoom
    saves: MonthlySaving | None = None
    dismissed: Dismissal | None = None


class RecommendationList(Struct, frozen=True, kw_only=True):
    """``count``, ``frees`` and ``saves`` cover all pages, and exclude what undersized VMs need.
    ``notes`` say what could not be evaluated.
    """

    items: tuple[RecommendationView, ...]
    next_cursor: str | None
    as_of: datetime
    count: int
    frees: FreedRoom
    saves: MonthlySaving | None = None
    notes: tuple[str, ...] = ()


class AppliedView(Struct, frozen=True, kw_only=True):
    """``detail`` says what happens next; ``operation`` shuts an idle VM down."""

    id: str
    object: str
    object_name: str
    detail: str
    operation: OperationView | None = None


class DismissedView(Struct, frozen=True, kw_only=True):
    """``dismissed`` is null after an undo."""

    id: str
    object: str
    object_name: str
    dismissed: Dismissal | None
