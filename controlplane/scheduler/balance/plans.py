"""Defines the balancer's input, and the plan that it returns."""

from __future__ import annotations

import enum
from collections.abc import Mapping, Sequence
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.scheduler.moves import move_request
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import PlacementRequest, Ruled, unruled
from shared.derived.busy_moments import BusyMoments
from shared.journals.rebalancing import PlannedMove, RebalanceOrder
from shared.model import Node, Vm


class Situation(Struct, frozen=True, kw_only=True):
    """The cluster at one moment; nobody else uses ``planner`` while the balancer does.

    ``vms`` are all that are not deleted. ``at_work`` are the ids of those with an open operation.
    ``recent_cpus`` has the CPUs that each VM has used in the last half hour, for a relief.
    ``copies_on`` has the nodes that store or receive standby copies, by the id of the VM.
    """

    order: RebalanceOrder
    planner: Planner
    nodes: Mapping[str, Node]
    vms: Sequence[Vm]
    now: datetime
    at_work: frozenset[str] = frozenset()
    moments: BusyMoments = BusyMoments()
    recent_cpus: Mapping[str, float] = {}
    ruled: Ruled = unruled
    copies_on: Mapping[str, tuple[str, ...]] = {}

    def move_request(self, vm: Vm) -> PlacementRequest:
        """Return a VM's request for leaving its node, without the administrators' rules.

        It excludes the nodes of the VM's standby copies: one failure would take VM and copies.
        """
        request = move_request(vm, self.nodes[vm.status.node or ""])
        if excluded := self.copies_on.get(vm.id):
            return replace(request, left_behind=(*request.left_behind, *excluded))
        return request


class StayReason(enum.StrEnum):
    """Why a VM is not moved."""

    NOT_WORTH_IT = "not_worth_it"
    OPTED_OUT = "opted_out"
    STRICT = "strict"
    NOT_RUNNING = "not_running"
    DEVICES = "devices"
    TIED = "tied"
    TOGETHER = "together"
    AT_WORK = "at_work"
    LOCAL_DISKS = "local_disks"
    POLICY = "policy"
    TOO_BUSY = "too_busy"
    RESTING = "resting"
    EMULATED = "emulated"
    NO_FIGURES = "no_figures"
    NODE_AWAY = "node_away"
    NO_OTHER_NODE = "no_other_node"
    SPARE_CAPACITY = "spare_capacity"
    LEFT_OUT = "left_out"
    NOT_ASKED = "not_asked"


class Staying(Struct, frozen=True, kw_only=True):
    """``count`` VMs are not moved for the same reason; ``message`` explains it, and ``vms`` names a
    few.
    """

    reason: StayReason
    message: str
    count: int
    vms: tuple[str, ...]


class NodeBalance(Struct, frozen=True, kw_only=True):
    """A node's allocated memory and peak CPU usage, as fractions of its capacity.

    CPU values are null without metrics. ``takes_part`` is false for an unreachable or cordoned
    node.
    """

    node: str
    name: str
    takes_part: bool
    memory_before: float
    memory_after: float
    cpu_before: float | None
    cpu_after: float | None


class BrokenRule(Struct, frozen=True, kw_only=True):
    """A VM that breaks a hard rule where it is; ``kept_by`` says why no move repairs that."""

    vm: str
    name: str
    node: str
    reason: str
    kept_by: str = ""


class BalancePlan(Struct, frozen=True, kw_only=True):
    """``moves`` are in an order in which each fits, and after any of which the run may stop.

    ``left_out``: more would have helped. ``room_on`` is the node on which the order's VM fits
    afterwards; empty if there is none. ``notes`` are sentences, such as that only memory counts.
    """

    moves: tuple[PlannedMove, ...] = ()
    nodes: tuple[NodeBalance, ...] = ()
    staying: tuple[Staying, ...] = ()
    broken: tuple[BrokenRule, ...] = ()
    unevenness_before: float = 0.0
    unevenness_after: float = 0.0
    left_out: bool = False
    room_on: str = ""
    notes: tuple[str, ...] = ()
