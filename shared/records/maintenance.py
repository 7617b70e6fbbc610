"""Records maintenance runs: rolling updates of nodes."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.model import Record
from shared.text.names import Name
from shared.text.open_enum import OpenEnum

# The record is written with each renewal of a terminal's lease, and takes 150 bytes for a node.
RUN_NODES_MAX = 1000
# A terminal renews its lease this often, and suspends its commands if it could not for
# SUSPEND_AFTER_S. That outlasts an election. The leader ends the lease after LEASE_S.
RENEW_S, SUSPEND_AFTER_S, LEASE_S = 10, 45, 60


class RunState(OpenEnum):
    """Only in a RUNNING run do nodes begin. One that is STOPPED can be resumed."""

    RUNNING = "running"
    STOPPED = "stopped"
    SUCCEEDED = "succeeded"
    CANCELLED = "cancelled"
    UNKNOWN = "unknown"


class NodeOutcome(OpenEnum):
    """ACTIVE: ``Node.maintenance`` has the stage. UNVERIFIED: its update is not proven complete."""

    PENDING = "pending"
    ACTIVE = "active"
    UPDATED = "updated"
    SKIPPED = "skipped"
    NOT_EVACUATED = "not_evacuated"
    UNVERIFIED = "unverified"
    UNKNOWN = "unknown"


class RunNode(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """``throttle_percent`` and ``downtime_ms`` are the largest of the migrations that had an option
    for busy guests. ``emulated`` counts the guests that could get neither. ``powered_off`` names
    those that did not shut down in time.
    """

    node: str
    name: str
    outcome: NodeOutcome = NodeOutcome.PENDING
    detail: str = ""
    began_at: datetime | None = None
    ended_at: datetime | None = None
    throttle_percent: int = 0
    downtime_ms: int | None = None
    emulated: int = 0
    powered_off: str = ""


class RunOptions(Struct, frozen=True, kw_only=True, gc=False):
    """``has_command`` and ``has_check``: a terminal runs these, and their texts stay there.

    No node begins after ``until``. A guest that is stopped is powered off after ``deadline_s``.
    """

    has_command: bool = False
    has_check: bool = False
    reboots: bool = True
    at_once: int = 1
    until: datetime | None = None
    healthy_within_s: int = 1200
    stop_pinned: bool = False
    stop_local: bool = False
    deadline_s: int = 300
    auto_converge: bool = False
    max_downtime_ms: int = 0

    @property
    def needs_terminal(self) -> bool:
        return self.has_command or self.has_check


class MaintenanceRun(Record, frozen=True, kw_only=True):
    """``nodes`` are in their order. ``reason`` says why the run has stopped or was cancelled.

    ``terminal`` is the random id of the one terminal that may run commands; another can replace it
    only while it is not ``is_attached``. ``failed_in_row`` counts the last nodes that could not be
    evacuated.
    """

    name: Name
    created_at: datetime
    updated_at: datetime
    by: str
    options: RunOptions = RunOptions()
    nodes: tuple[RunNode, ...] = ()
    state: RunState = RunState.RUNNING
    reason: str = ""
    terminal: str = ""
    is_attached: bool = False
    renewals: int = 0
    failed_in_row: int = 0

    def ids(self, outcome: NodeOutcome) -> list[str]:
        return [entry.node for entry in self.nodes if entry.outcome is outcome]

    @property
    def is_active(self) -> bool:
        """Whether nodes may still begin, or one has not been returned."""
        return self.state is RunState.RUNNING or bool(self.ids(NodeOutcome.ACTIVE))
