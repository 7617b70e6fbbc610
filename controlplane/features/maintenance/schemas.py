"""Defines the requests and answers of maintenance runs."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import Meta, Struct

from controlplane.features.maintenance.commands.terminals import Report
from shared.parts.cluster.maintenance import CommandState, UpdateStage
from shared.parts.spec_parts import DowntimeMs
from shared.records.maintenance import RUN_NODES_MAX, RunNode, RunOptions, RunState
from shared.text.names import Labels, Reference

Nodes = Annotated[tuple[Reference, ...], Meta(max_length=RUN_NODES_MAX)]
TerminalId = Annotated[str, Meta(min_length=16, max_length=64)]
Until = Annotated[datetime, Meta(tz=True)]


class NewMaintenanceRun(Struct, frozen=True, kw_only=True):
    """Updates the ``nodes`` and those with all ``labels``, or ``all``; with ``needs_reboot`` only
    those of them that ask for a reboot.

    ``has_command`` and ``has_check``: the client runs an update command, and a check before and
    after each node. It then sends a secret random id as ``terminal``, renews its lease every 10 s,
    and reports its steps. ``reboots``: a command's update is complete only after a new boot.
    No node begins after ``until``. ``stop_pinned`` shuts down the guests that cannot migrate, and
    ``stop_local`` also those whose disks would be copied; they are powered off after
    ``deadline_s``.
    """

    nodes: Nodes = ()
    labels: Labels = {}
    all: bool = False
    needs_reboot: bool = False
    has_command: bool = False
    has_check: bool = False
    terminal: TerminalId | None = None
    reboots: bool = True
    at_once: Annotated[int, Meta(ge=1, le=32)] = 1
    until: Until | None = None
    healthy_within_s: Annotated[int, Meta(ge=10, le=86400)] = 1200
    stop_pinned: bool = False
    stop_local: bool = False
    deadline_s: Annotated[int, Meta(ge=1, le=86400)] = 300
    auto_converge: bool = False
    max_downtime_ms: DowntimeMs | None = None


class RunResumption(Struct, frozen=True, kw_only=True):
    """Each node that ``is_in_doubt`` must be in ``repeat``, to run its command again, or in
    ``accept``, if its update is complete. ``until`` replaces the run's; null removes it.
    """

    terminal: TerminalId | None = None
    until: Until | None = None
    repeat: Nodes = ()
    accept: Nodes = ()


class LeaseRenewal(Struct, frozen=True, kw_only=True):
    """``ends``: the terminal has no command running, and leaves the run to another one."""

    terminal: TerminalId
    ends: bool = False


class StepReport(Struct, frozen=True, kw_only=True):
    """Start a node's command only after the report ``command_starts`` has succeeded.

    The report of a check needs the ``stage`` in which that began.
    """

    terminal: TerminalId
    node: Reference
    report: Report
    stage: UpdateStage | None = None
    exit_status: Annotated[int, Meta(ge=0, le=255)] = 0


class RunNodeView(RunNode, frozen=True, kw_only=True, omit_defaults=False):
    """A node of a run. It has a ``stage`` while its ``outcome`` is ``active``.

    ``detail`` says what it waits for, or what has failed. ``drain`` is the operation that evacuates
    it. ``is_checked``: the check of this stage has passed. ``is_in_doubt``: its command has failed,
    or its end is not reported yet. ``address`` is its host, without a port. ``summary`` says in
    words what its guests have had to bear.
    """

    summary: str = ""
    address: str = ""
    stage: UpdateStage | None = None
    stage_since: datetime | None = None
    drain: str = ""
    command: CommandState | None = None
    is_checked: bool = False
    is_in_doubt: bool = False


class MaintenanceRunView(Struct, frozen=True, kw_only=True):
    """A rolling update; ``nodes`` are in their order.

    ``reason`` says why it has stopped or was cancelled. ``is_active``: nodes may still begin, or
    one has not been returned. ``is_attached``: a terminal has the lease for its commands.
    ``advice`` is what to do next, if anything.
    """

    id: str
    name: str
    created_at: datetime
    updated_at: datetime
    by: str
    state: RunState
    reason: str
    is_active: bool
    is_attached: bool
    options: RunOptions
    nodes: tuple[RunNodeView, ...]
    advice: str


class MaintenanceRunList(Struct, frozen=True, kw_only=True):
    items: tuple[MaintenanceRunView, ...]
    next_cursor: str | None
    revision: str


class ClusterShutdownOrder(Struct, frozen=True, kw_only=True):
    """Guests and jobs that still run after ``deadline_s`` are powered off."""

    deadline_s: Annotated[int, Meta(ge=10, le=86_400)] = 300


class ClusterStartOrder(Struct, frozen=True, kw_only=True):
    """VMs start once all nodes are connected, or after ``wait_for_nodes_s`` without them."""

    wait_for_nodes_s: Annotated[int, Meta(ge=0, le=86_400)] = 0


class ClusterShutdownPlan(Struct, frozen=True, kw_only=True):
    """``guests`` would be shut down, and ``jobs`` powered off at the deadline; ``cloud_vms`` stay.

    ``run`` is the maintenance run that would be cancelled. The ``concerns`` would remain.
    """

    guests: int
    jobs: int
    cloud_vms: int
    run: str | None
    concerns: tuple[str, ...]


class ClusterStartPlan(Struct, frozen=True, kw_only=True):
    """``vms`` wait for the start; ``missing_nodes`` are unreachable (at most 100)."""

    is_shut_down: bool
    vms: int
    missing_nodes: tuple[str, ...]


class RunVmView(Struct, frozen=True, kw_only=True):
    """A VM of a plan. One that migrates has a ``destination``, by name; ``why`` another stays."""

    id: str
    name: str
    tenant: str
    destination: str = ""
    copy_gib: float = 0.0
    why: str = ""


class NodeTurnView(Struct, frozen=True, kw_only=True):
    """One node of a plan. ``migrations`` and ``copy_gib`` also count moves that are not listed.

    ``stops`` are shut down meanwhile, and ``jobs`` are awaited. The replication of ``paused`` VMs
    pauses. ``routers`` have no other gateway, so their traffic is interrupted.
    """

    node: str
    name: str
    migrations: int
    copy_gib: float
    moves: tuple[RunVmView, ...]
    stops: tuple[RunVmView, ...]
    jobs: tuple[RunVmView, ...]
    paused: tuple[RunVmView, ...]
    routers: tuple[str, ...]


class MaintenancePlanView(Struct, frozen=True, kw_only=True):
    """What a run would do now; ``nodes`` are in their order."""

    nodes: tuple[NodeTurnView, ...]
    skipped: tuple[RunNode, ...]
    migrations: int
    copy_gib: float
    revision: str
    notes: tuple[str, ...] = ()
