"""Records a rebalancing: what was asked for, its planned moves, and what became of each."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec import Struct

from shared.text.open_enum import OpenEnum

REBALANCE = "cluster.rebalance"
# The condition of a VM whose guest wrote too fast to be moved; the balancer leaves it for a week.
TOO_BUSY = "TooBusyToMove"
TOO_BUSY_COOLDOWN = timedelta(days=7)
# Of one run: its journal is one record, which each step writes again.
MOVES_MAX = 200


class RebalanceOrder(Struct, frozen=True, kw_only=True, gc=False):
    """The goal of a run; by default it fixes rule violations, then balances the load.

    ``rules_only``: only fix violations. ``for_vm`` is the id of a VM to free capacity for,
    ``relieves`` that of a node whose CPUs are overloaded; with either, nothing else moves.
    ``copy_disks``: VMs with local disks may move. ``automatic``: not a manual run, so it skips
    emulated VMs and those started or moved in the last day. ``use_spare_capacity``: the run may
    reduce failover capacity.
    """

    rules_only: bool = False
    copy_disks: bool = False
    for_vm: str = ""
    relieves: str = ""
    automatic: bool = False
    use_spare_capacity: bool = False


class MovePurpose(OpenEnum):
    REPAIR = "repair"  # the VM breaks a hard rule where it is
    EVEN = "even"
    ROOM = "room"
    RELIEF = "relief"
    UNKNOWN = "unknown"


class MoveState(OpenEnum):
    WAITING = "waiting"  # its VM is not locked
    MOVING = "moving"
    DONE = "done"
    DROPPED = "dropped"  # it no longer fits or helps; that is no failure
    FAILED = "failed"
    UNKNOWN = "unknown"


class PlannedMove(Struct, frozen=True, kw_only=True, gc=False):
    """One move, by ids. ``gain`` is how much it reduces the imbalance, in the plan's order.
    ``copy_gib`` counts memory and disks.

    ``reason`` names the violated rule that it fixes. ``operation`` is the migration, once it has
    been requested; ``outcome`` says why the move was dropped or has failed.
    """

    vm: str
    name: str
    source: str
    destination: str
    purpose: MovePurpose
    gain: float = 0.0
    copy_gib: float = 0.0
    reason: str = ""
    state: MoveState = MoveState.WAITING
    operation: str = ""
    outcome: str = ""


class RebalanceJournal(Struct, frozen=True, kw_only=True, tag="rebalance", gc=False):
    """``planned_at`` is set once the ``moves`` are known. ``left_out``: more moves would have
    helped.

    Until the run ends, capacity for ``order.for_vm`` is reserved on the node ``room_on``.
    ``warnings`` say what the plan costs; the run's notes have them at its end.
    """

    order: RebalanceOrder
    planned_at: datetime | None = None
    moves: tuple[PlannedMove, ...] = ()
    left_out: bool = False
    room_on: str = ""
    failures_in_a_row: int = 0
    warnings: tuple[str, ...] = ()
