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
    """A VM that could not start elsewhere. ``lacks_room``: another node with more room could."""

    vm: str
    name: str
    tenant: str
    reason: str
    lacks_room: bool


class NodeLossView(Struct, frozen=True, kw_only=True):
    """A node that the cluster cannot lose.

    ``vm_count`` of its VMs could not start elsewhere; ``vms`` has the first of those that the
    caller sees, the most important and oldest first.
    """

    node: str
    node_name: str
    vms: tuple[StrandedVmView, ...]
    vm_count: int


class WaitingVmView(Struct, frozen=True, kw_only=True):
    """``fits_after`` is worked out for the first five at most, each as if it alone waited."""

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
    """The room on all nodes, and the VMs that wait for some.

    ``largest_vm`` and ``cannot_lose`` are as of ``at``: planning them is costly in large cells that
    are nearly full. ``waiting`` has the VMs in the order in which they get room. The lists have the
    first entries, and the counts are of all.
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
    """

    name: Name = "new"
    lose: Annotated[int, Meta(ge=1, le=10_000)] | None = None
    lose_label: Name | None = None


class LossKind(enum.StrEnum):
    """The nodes that are lost: any one, all with the same label, or the fullest ones."""

    NODE = "node"
    LABEL = "label"
    FULLEST = "fullest"


class LossFitView(Struct, frozen=True, kw_only=True):
    """How many more VMs fit after a loss, once the VMs of the lost nodes have their places.

    It is the worst of its kind: ``nodes`` names the first of ``node_count`` lost nodes, and
    ``label`` is what they have in common. ``without_place`` of their VMs do not fit themselves.
    """

    kind: LossKind
    count: int
    at_least: bool
    nodes: tuple[str, ...]
    node_count: int
    label: str
    without_place: int


class FitView(Struct, frozen=True, kw_only=True):
    """How many more VMs fit now. ``at_least``: there may be room for more, which is not counted.

    ``reason`` says why none fits; empty if some do.
    """

    count: int
    at_least: bool
    losses: tuple[LossFitView, ...]
    reason: str
