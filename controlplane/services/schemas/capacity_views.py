"""Defines the answers about the cluster's capacity."""

from __future__ import annotations

import enum
from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.services.schemas.plan_views import RoomMovesView
from controlplane.services.schemas.requests import VmOrder
from controlplane.services.schemas.summary_views import LargestVmView, RoomView
from shared.text.names import Name


class StrandedVmView(Struct, frozen=True, kw_only=True):
    """A VM that could not restart elsewhere. ``lacks_room``: the cause is a lack of capacity."""

    vm: str
    name: str
    tenant: str
    reason: str
    lacks_room: bool


class NodeLossView(Struct, frozen=True, kw_only=True):
    """A node whose failure the cluster could not absorb.

    ``vm_count`` of its VMs could not start elsewhere; ``vms`` has the first of those that the
    caller sees, the most important and oldest first.
    """

    node: str
    node_name: str
    vms: tuple[StrandedVmView, ...]
    vm_count: int


class WaitingVmView(Struct, frozen=True, kw_only=True):
    """``fits_after`` is computed for at most the first five VMs, each independently."""

    vm: str
    name: str
    tenant: str
    priority: int
    vcpus: int
    memory_mib: int
    since: datetime
    reason: str
    fits_after: RoomMovesView | None


class CapacityView(Struct, frozen=True, kw_only=True):
    """The capacity of all nodes, and the VMs waiting for capacity.

    ``largest_vm`` and ``cannot_lose`` are as of ``at``, since they are expensive to compute in
    large, nearly full clusters. ``waiting`` is in scheduling order. Lists are truncated; counts are
    totals.
    """

    at: datetime
    room: RoomView
    largest_vm: LargestVmView | None
    cannot_lose: tuple[NodeLossView, ...]
    cannot_lose_count: int
    waiting: tuple[WaitingVmView, ...]
    waiting_count: int


class FitOrder(VmOrder, frozen=True, kw_only=True):
    """A VM as in a request to create it; it needs no name, and nothing to boot from.

    ``lose``: count also without this many of the fullest nodes. ``lose_label``: count also without
    all nodes that have the same value of a label, such as ``rack``, whichever value it is.
    ``only_now``: skip the counts after failures, which take far longer.
    """

    name: Name = "new"
    lose: Annotated[int, Meta(ge=1, le=10_000)] | None = None
    lose_label: Name | None = None
    only_now: bool = False


class LossKind(enum.StrEnum):
    """The nodes assumed to fail: any one, all with the same label, or the fullest ones."""

    NODE = "node"
    LABEL = "label"
    FULLEST = "fullest"


class LossFitView(Struct, frozen=True, kw_only=True):
    """How many more VMs fit after a failure, once the failed nodes' VMs have restarted.

    This is the worst case of its kind: ``nodes`` names the first of ``node_count`` failed nodes,
    and ``label`` is what they have in common. ``without_place`` counts their VMs that do not fit.
    """

    kind: LossKind
    count: int
    at_least: bool
    nodes: tuple[str, ...]
    node_count: int
    label: str
    without_place: int


class FitView(Struct, frozen=True, kw_only=True):
    """How many more VMs fit now. ``at_least``: the count is a lower bound.

    ``reason`` says why none fits; empty if some do.
    """

    count: int
    at_least: bool
    losses: tuple[LossFitView, ...]
    reason: str
