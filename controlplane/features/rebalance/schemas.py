"""Defines the requests and answers of rebalancing."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from controlplane.scheduler.balance.plans import BrokenRule, NodeBalance, Staying
from controlplane.services.schemas.requests import PageQuery, States
from controlplane.services.schemas.views import Progress
from shared.journals.rebalancing import PlannedMove, RebalanceOrder
from shared.model import OperationState, Problem
from shared.text.names import Reference


class NewRebalance(Struct, frozen=True, kw_only=True):
    """By default a run fixes rule violations, then balances the load.

    ``rules_only``: it only fixes violations. ``for_vm``: it only frees capacity for this VM, by
    name or id. ``copy_disks``: VMs with local disks may move. ``use_spare_capacity``: moves may use
    the capacity that the VMs of a failed node would need.
    """

    rules_only: bool = False
    copy_disks: bool = False
    for_vm: Reference | None = None
    use_spare_capacity: bool = False


class RebalanceQuery(PageQuery, frozen=True, kw_only=True):
    state: States = ()


class MoveView(PlannedMove, frozen=True, kw_only=True):
    """A move with the names of its nodes; a node that was removed has its id as its name."""

    source_name: str
    destination_name: str


class BrokenRuleView(BrokenRule, frozen=True, kw_only=True):
    """A VM whose placement violates a hard rule; ``kept_by`` says why no move can fix that."""

    node_name: str


class RebalancePlanView(Struct, frozen=True, kw_only=True):
    """What a run would do now; ``moves`` are in execution order.

    ``left_out``: more moves would have helped. ``room_on`` is the node on which the VM of
    ``for_vm`` fits afterwards; empty if there is none. ``notes`` are sentences, such as that only
    memory counts.
    """

    moves: tuple[MoveView, ...]
    nodes: tuple[NodeBalance, ...]
    staying: tuple[Staying, ...]
    broken: tuple[BrokenRuleView, ...]
    unevenness_before: float
    unevenness_after: float
    left_out: bool
    room_on: str
    room_on_name: str
    notes: tuple[str, ...]
    revision: str


class RebalanceView(Struct, frozen=True, kw_only=True):
    """A run; ``id`` is that of its operation. ``moves`` are known from ``planned_at`` on.

    ``notes`` say why moves are paused, or why the run has ended early.
    """

    id: str
    state: OperationState
    phase: str
    progress: Progress | None
    error: Problem | None
    by: str
    created_at: datetime
    updated_at: datetime
    cancellable: bool
    notes: tuple[str, ...]
    order: RebalanceOrder
    for_vm_name: str
    planned_at: datetime | None
    moves: tuple[MoveView, ...]
    left_out: bool
    room_on: str
    room_on_name: str


class RebalanceList(Struct, frozen=True, kw_only=True):
    items: tuple[RebalanceView, ...]
    next_cursor: str | None
    revision: str
