"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime
from typing import Any

from msgspec import Struct

from ..errors import Problem
from .capacity import LargestVmView, NodeStates, OperationCounts, RoomView, VmCounts
from .node import Allocated, MachineSize, NodeFault, NodeMaintenanceView, PoolFacts, Taint
from .operation import CopyFigures, OperationStep, Progress
from .problem import ReasonView
from .vm import PeerMigrationView


class GlobalVmRow(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    revision: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    description: str = ""
    labels: dict[str, str] = {}
    protected: bool = False
    power: str = ""
    phase: str = ""
    node: str | None = None
    node_name: str | None = None
    generation: int = 0
    vcpus: int = 0
    memory_mib: int = 0
    disk_gib: int = 0
    addresses: tuple[str, ...] = ()
    flavor: str | None = None
    migration: str | None = None
    waits: ReasonView | None = None
    node_silent_since: datetime | None = None
    node_off_since: datetime | None = None
    adoption: str | None = None
    on_node_loss: str = ""
    started_at: datetime | None = None
    vm_group: str | None = None
    cloud: str | None = None
    cloud_as_of: datetime | None = None
    cloud_held: bool = False
    moved_to: str | None = None
    links_down: int = 0
    networks: tuple[str, ...] | None = None
    network_keys: tuple[str, ...] | None = None
    pools: tuple[str, ...] | None = None
    security_groups: tuple[str, ...] | None = None
    image: str | None = None
    os: str | None = None
    peer_migration: PeerMigrationView | None = None
    cell: str = ""
    stale: bool = False
    tenant_name: str = ""


class GlobalNodeRow(Struct, frozen=True):
    id: str = ""
    name: str = ""
    revision: str = ""
    created_at: datetime | None = None
    labels: dict[str, str] = {}
    state: str = ""
    state_since: datetime | None = None
    cordoned: bool = False
    cordon_reason: str = ""
    hands_off: bool = False
    taints: tuple[Taint, ...] = ()
    address: str = ""
    left_at: datetime | None = None
    off_at: datetime | None = None
    gone: bool = False
    must_tell: bool = False
    not_switched_off: ReasonView | None = None
    has_power: bool = False
    power_proven: bool = False
    power_says_on: bool | None = None
    power_faults: int = 0
    faults: tuple[NodeFault, ...] = ()
    vcpus: int | None = None
    memory_mib: int | None = None
    machine: MachineSize | None = None
    allocated: Allocated = Allocated()
    pools: tuple[PoolFacts, ...] = ()
    virtualization: str = ""
    agent_version: str = ""
    failing_parts: tuple[str, ...] = ()
    watchdog: str | None = None
    needs_reboot: bool = False
    maintenance: NodeMaintenanceView | None = None
    cell: str = ""
    stale: bool = False


class GlobalAlertView(Struct, frozen=True):
    id: str = ""
    rule: str = ""
    severity: str = ""
    summary: str = ""
    labels: dict[str, str] = {}
    value: float | None = None
    began_at: datetime | None = None
    resolved_at: datetime | None = None
    runbook: str = ""
    silenced_until: datetime | None = None
    silences: tuple[str, ...] = ()
    cell: str = ""
    stale: bool = False


class CellPartView(Struct, frozen=True):
    cell: str = ""
    reachable: bool = False
    as_of: datetime | None = None
    problem: str = ""


class IndexView(Struct, frozen=True):
    revision: str = ""
    cells: tuple[CellPartView, ...] = ()


class GlobalOperationView(Struct, frozen=True):
    id: str = ""
    kind: str = ""
    target: str = ""
    target_kind: str = ""
    target_name: str = ""
    tenant: str = ""
    state: str = ""
    phase: str = ""
    steps: tuple[OperationStep, ...] = ()
    progress: Progress | None = None
    error: Problem | None = None
    by: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    deadline_at: datetime | None = None
    cancellable: bool = False
    parent: str | None = None
    notes: tuple[str, ...] = ()
    details: dict[str, Any] | None = None
    trace: str = ""
    waits: str = ""
    copied: CopyFigures | None = None
    cell: str = ""
    tenant_name: str = ""


class GlobalOperationList(Struct, frozen=True):
    items: tuple[GlobalOperationView, ...] = ()
    cells: tuple[CellPartView, ...] = ()


class GlobalEventView(Struct, frozen=True):
    id: str = ""
    seq: int = 0
    kind: str = ""
    object: str = ""
    object_kind: str = ""
    object_name: str = ""
    tenant: str = ""
    at: datetime | None = None
    by: str = ""
    data: dict[str, Any] = {}
    cell: str = ""
    tenant_name: str = ""


class GlobalEventList(Struct, frozen=True):
    items: tuple[GlobalEventView, ...] = ()
    cells: tuple[CellPartView, ...] = ()


class CellSummaryView(Struct, frozen=True):
    revision: str = ""
    vms: VmCounts = VmCounts()
    nodes: NodeStates | None = None
    operations: OperationCounts = OperationCounts()
    room: RoomView | None = None
    largest_vm: LargestVmView | None = None
    can_lose_any_node: bool | None = None
    cannot_lose: tuple[str, ...] = ()
    tenant_name: str = ""
    cell: str = ""


class GlobalSummaryView(Struct, frozen=True):
    items: tuple[CellSummaryView, ...] = ()
    cells: tuple[CellPartView, ...] = ()
