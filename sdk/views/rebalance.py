"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from ..errors import Problem
from .operation import Progress


class MoveView(Struct, frozen=True):
    vm: str = ""
    name: str = ""
    source: str = ""
    destination: str = ""
    purpose: str = ""
    gain: float | None = None
    copy_gib: float | None = None
    reason: str = ""
    state: str = ""
    operation: str = ""
    outcome: str = ""
    source_name: str = ""
    destination_name: str = ""


class NodeBalance(Struct, frozen=True):
    node: str = ""
    name: str = ""
    takes_part: bool = False
    memory_before: float | None = None
    memory_after: float | None = None
    cpu_before: float | None = None
    cpu_after: float | None = None


class Staying(Struct, frozen=True):
    reason: str = ""
    message: str = ""
    count: int = 0
    vms: tuple[str, ...] = ()


class BrokenRuleView(Struct, frozen=True):
    vm: str = ""
    name: str = ""
    node: str = ""
    reason: str = ""
    kept_by: str = ""
    node_name: str = ""


class RebalancePlanView(Struct, frozen=True):
    moves: tuple[MoveView, ...] = ()
    nodes: tuple[NodeBalance, ...] = ()
    staying: tuple[Staying, ...] = ()
    broken: tuple[BrokenRuleView, ...] = ()
    unevenness_before: float | None = None
    unevenness_after: float | None = None
    left_out: bool = False
    room_on: str = ""
    room_on_name: str = ""
    notes: tuple[str, ...] = ()
    revision: str = ""


class RebalanceOrder(Struct, frozen=True):
    rules_only: bool = False
    copy_disks: bool = False
    for_vm: str = ""
    relieves: str = ""
    automatic: bool = False
    use_spare_capacity: bool = False


class RebalanceView(Struct, frozen=True):
    id: str = ""
    state: str = ""
    phase: str = ""
    progress: Progress | None = None
    error: Problem | None = None
    by: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    cancellable: bool = False
    notes: tuple[str, ...] = ()
    order: RebalanceOrder = RebalanceOrder()
    for_vm_name: str = ""
    planned_at: datetime | None = None
    moves: tuple[MoveView, ...] = ()
    left_out: bool = False
    room_on: str = ""
    room_on_name: str = ""
