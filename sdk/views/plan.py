"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from msgspec import Struct

from .problem import ReasonView
from .vm import VmSpec


class CandidateView(Struct, frozen=True):
    node: str = ""
    node_name: str = ""
    fits: bool = False
    score: float | None = None
    reasons: tuple[ReasonView, ...] = ()
    scores: dict[str, float] = {}


class RoomMovesView(Struct, frozen=True):
    node: str = ""
    node_name: str = ""
    moves: int = 0
    copy_gib: float | None = None
    copy_disks: bool = False
    under_way: bool = False


class ArtifactView(Struct, frozen=True):
    kind: str = ""
    id: str = ""
    size_gib: int = 0
    price: str | None = None


class CloudPriceView(Struct, frozen=True):
    month: str = ""
    currency: str | None = None
    running: str | None = None
    stopped: str | None = None
    unpriced: tuple[str, ...] = ()
    artifacts: tuple[ArtifactView, ...] = ()


class CloudOffer(Struct, frozen=True):
    cloud: str = ""
    chosen: bool = False
    type: str | None = None
    price: CloudPriceView | None = None
    limit: str = ""
    available: str = ""
    reasons: tuple[str, ...] = ()


class MonthPriceView(Struct, frozen=True):
    month: str = ""
    price_list: str = ""
    currency: str = ""
    running: str = ""
    stopped: str = ""
    unpriced: tuple[str, ...] = ()


class PlacementView(Struct, frozen=True):
    node: str | None = None
    node_name: str | None = None
    at_odds: tuple[ReasonView, ...] = ()
    candidates: tuple[CandidateView, ...] = ()
    refusals: dict[str, int] = {}
    policy: str = ""
    revision: str = ""
    fits_after: RoomMovesView | None = None
    clouds: tuple[CloudOffer, ...] = ()
    price: MonthPriceView | None = None


class PlannedSpec(Struct, frozen=True):
    labels: dict[str, str] = {}
    flavor: str | None = None
    spec: VmSpec = VmSpec()
    on_node_loss: str = ""


class PlannedDiskMove(Struct, frozen=True):
    disk: str = ""
    source: str = ""
    pool: str = ""
    size_bytes: int | None = None
    duration_s: int | None = None
    outlives_node_before: bool = False
    outlives_node: bool = False


class PlannedVm(Struct, frozen=True):
    vm: str | None = None
    vm_name: str = ""
    action: str = ""
    node: str | None = None
    node_name: str | None = None
    target: str | None = None
    target_name: str | None = None
    reasons: tuple[ReasonView, ...] = ()
    placement: PlacementView | None = None
    made_as: PlannedSpec | None = None
    missing_s: float | None = None
    notes: tuple[str, ...] = ()
    disk_move: PlannedDiskMove | None = None
    price: MonthPriceView | None = None
    clouds: tuple[CloudOffer, ...] = ()
    copy_gib: int | None = None
    keep_s: int | None = None
    coded_warnings: tuple[ReasonView, ...] = ()


class LossView(Struct, frozen=True):
    kind: str = ""
    name: str = ""
    pool: str = ""
    size_gib: int = 0


class PlanView(Struct, frozen=True):
    kind: str = ""
    vms: tuple[PlannedVm, ...] = ()
    blocked: int = 0
    revision: str = ""
    losses: tuple[LossView, ...] = ()
    notes: tuple[str, ...] = ()
    coded_warnings: tuple[ReasonView, ...] = ()
