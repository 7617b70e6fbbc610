"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from .plan import RoomMovesView


class AmountView(Struct, frozen=True):
    capacity: int = 0
    allocated: int = 0


class PoolRoom(Struct, frozen=True):
    name: str = ""
    capacity_gib: float | None = None
    free_gib: float | None = None
    shared: bool = False
    overcommit: float | None = None
    keep_free_percent: float | None = None


class RoomView(Struct, frozen=True):
    vcpus: AmountView = AmountView()
    memory_mib: AmountView = AmountView()
    pools: tuple[PoolRoom, ...] = ()


class LargestVmView(Struct, frozen=True):
    vcpus: int = 0
    memory_mib: int = 0
    node: str = ""
    node_name: str = ""


class StrandedVmView(Struct, frozen=True):
    vm: str = ""
    name: str = ""
    tenant: str = ""
    reason: str = ""
    lacks_room: bool = False


class NodeLossView(Struct, frozen=True):
    node: str = ""
    node_name: str = ""
    vms: tuple[StrandedVmView, ...] = ()
    vm_count: int = 0


class WaitingVmView(Struct, frozen=True):
    vm: str = ""
    name: str = ""
    tenant: str = ""
    priority: int = 0
    vcpus: int = 0
    memory_mib: int = 0
    since: datetime | None = None
    reason: str = ""
    fits_after: RoomMovesView | None = None


class CapacityView(Struct, frozen=True):
    at: datetime | None = None
    room: RoomView = RoomView()
    largest_vm: LargestVmView | None = None
    cannot_lose: tuple[NodeLossView, ...] = ()
    cannot_lose_count: int = 0
    waiting: tuple[WaitingVmView, ...] = ()
    waiting_count: int = 0


class LossFitView(Struct, frozen=True):
    kind: str = ""
    count: int = 0
    at_least: bool = False
    nodes: tuple[str, ...] = ()
    node_count: int = 0
    label: str = ""
    without_place: int = 0


class FitView(Struct, frozen=True):
    count: int = 0
    at_least: bool = False
    losses: tuple[LossFitView, ...] = ()
    reason: str = ""


class VmCounts(Struct, frozen=True):
    total: int = 0
    by_phase: dict[str, int] = {}
    waiting: int = 0


class NodeStates(Struct, frozen=True):
    total: int = 0
    ready: int = 0
    silent: int = 0
    off: int = 0
    cordoned: int = 0


class OperationCounts(Struct, frozen=True):
    open: int = 0
    failed_last_day: int | None = None


class SummaryView(Struct, frozen=True):
    revision: str = ""
    vms: VmCounts = VmCounts()
    nodes: NodeStates | None = None
    operations: OperationCounts = OperationCounts()
    room: RoomView | None = None
    largest_vm: LargestVmView | None = None
    can_lose_any_node: bool | None = None
    cannot_lose: tuple[str, ...] = ()
    tenant_name: str = ""
