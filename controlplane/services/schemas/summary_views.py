"""Defines the summary response: object counts and free capacity."""

from __future__ import annotations

from msgspec import Struct


class VmCounts(Struct, frozen=True, kw_only=True):
    """``by_phase`` has the phases in lower case. ``waiting`` VMs are not in their desired state."""

    total: int
    by_phase: dict[str, int]
    waiting: int


class NodeStates(Struct, frozen=True, kw_only=True):
    """``off`` nodes are confirmed off, and not among the ``silent`` ones."""

    total: int
    ready: int
    silent: int
    off: int
    cordoned: int


class OperationCounts(Struct, frozen=True, kw_only=True):
    """``failed_last_day`` is null while the replica cannot read its history."""

    open: int
    failed_last_day: int | None


class AmountView(Struct, frozen=True, kw_only=True):
    """``capacity`` is after overcommit and reserve; ``allocated`` may exceed it."""

    capacity: int
    allocated: int


class PoolRoom(Struct, frozen=True, kw_only=True):
    """The storage pools of one name: one if they are ``shared``, else the sum of all nodes."""

    name: str
    capacity_gib: float
    free_gib: float
    shared: bool
    overcommit: float = 1.0
    keep_free_percent: float = 0.0


class RoomView(Struct, frozen=True, kw_only=True):
    """The resources for VMs on all nodes that are not confirmed off."""

    vcpus: AmountView
    memory_mib: AmountView
    pools: tuple[PoolRoom, ...]


class LargestVmView(Struct, frozen=True, kw_only=True):
    vcpus: int
    memory_mib: int
    node: str
    node_name: str


class SummaryView(Struct, frozen=True, kw_only=True):
    """The VMs and operations of the caller's tenant, and the whole cluster's nodes and capacity.

    ``largest_vm`` is the VM with the most memory that could start now, null if none fits.
    ``can_lose_any_node``: whichever node fails, all its VMs could start elsewhere. ``cannot_lose``
    names nodes whose VMs could not. These three are up to 15 s old, or older in large clusters that
    are nearly full. All parts about nodes are null for callers who may not see them.
    ``tenant_name`` is the one tenant that is counted; it is empty for all tenants.
    """

    revision: str
    vms: VmCounts
    nodes: NodeStates | None
    operations: OperationCounts
    room: RoomView | None
    largest_vm: LargestVmView | None
    can_lose_any_node: bool | None
    cannot_lose: tuple[str, ...]
    tenant_name: str = ""
