"""Defines responses of the API; each field has a default, for servers that do not send it.

Generated: ``.cache/venv/bin/python -m tests.reference`` writes this module from the API's types.
"""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct


class RunOptions(Struct, frozen=True):
    has_command: bool = False
    has_check: bool = False
    reboots: bool = False
    at_once: int = 0
    until: datetime | None = None
    healthy_within_s: int = 0
    stop_pinned: bool = False
    stop_local: bool = False
    deadline_s: int = 0
    auto_converge: bool = False
    max_downtime_ms: int = 0


class RunNodeView(Struct, frozen=True):
    node: str = ""
    name: str = ""
    outcome: str = ""
    detail: str = ""
    began_at: datetime | None = None
    ended_at: datetime | None = None
    throttle_percent: int = 0
    downtime_ms: int | None = None
    emulated: int = 0
    powered_off: str = ""
    summary: str = ""
    address: str = ""
    stage: str | None = None
    stage_since: datetime | None = None
    drain: str = ""
    command: str | None = None
    is_checked: bool = False
    is_in_doubt: bool = False


class MaintenanceRunView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    created_at: datetime | None = None
    updated_at: datetime | None = None
    by: str = ""
    state: str = ""
    reason: str = ""
    is_active: bool = False
    is_attached: bool = False
    options: RunOptions = RunOptions()
    nodes: tuple[RunNodeView, ...] = ()
    advice: str = ""


class RunVmView(Struct, frozen=True):
    id: str = ""
    name: str = ""
    tenant: str = ""
    destination: str = ""
    copy_gib: float | None = None
    why: str = ""


class NodeTurnView(Struct, frozen=True):
    node: str = ""
    name: str = ""
    migrations: int = 0
    copy_gib: float | None = None
    moves: tuple[RunVmView, ...] = ()
    stops: tuple[RunVmView, ...] = ()
    jobs: tuple[RunVmView, ...] = ()
    paused: tuple[RunVmView, ...] = ()
    routers: tuple[str, ...] = ()


class RunNode(Struct, frozen=True):
    node: str = ""
    name: str = ""
    outcome: str = ""
    detail: str = ""
    began_at: datetime | None = None
    ended_at: datetime | None = None
    throttle_percent: int = 0
    downtime_ms: int | None = None
    emulated: int = 0
    powered_off: str = ""


class MaintenancePlanView(Struct, frozen=True):
    nodes: tuple[NodeTurnView, ...] = ()
    skipped: tuple[RunNode, ...] = ()
    migrations: int = 0
    copy_gib: float | None = None
    revision: str = ""
    notes: tuple[str, ...] = ()
