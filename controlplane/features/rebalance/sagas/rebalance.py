"""The saga that rebalances the cluster by a series of migrations.

A *run* plans its *moves* once, and checks each move against the current cluster before starting it
as a child migration. A run with ``order.for_vm`` frees capacity for that VM on one node
(``journal.room_on``), and reserves the capacity until the VM is placed.

The journal stores the plan and each move's state, so a new leader resumes the run. A move and its
migration start in one transaction and end in one. Each migration is an independent saga that leaves
its guest on one node, whatever happens to the run. No undo moves a VM back.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta

from controlplane.commands.rebalance_journal import FAILURES_MAX, OPEN, journal_of
from controlplane.commands.vm.migration_queue import MigrationQueue, newcomer
from controlplane.commands.vm.migrations import IDLE_STAGES
from controlplane.features.rebalance.commands.holds import why_over, why_paused, why_updating
from controlplane.features.rebalance.commands.moves import (
    abandon_move,
    begin_move,
    defer_move,
    drop_moves,
    note_end,
    note_pause,
    note_plan,
    waits_for_slot,
    why_obsolete,
    why_unreachable,
    withdraw_move,
)
from controlplane.features.rebalance.commands.requests import has_place, why_no_capacity_needed
from controlplane.features.rebalance.sagas.order import due_moves
from controlplane.rules.situation import cpu_figures, situation_of
from controlplane.sagas.context import (
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.migrate import MIGRATION
from controlplane.scheduler.balance.plan import WARNINGS, plan_balance
from controlplane.scheduler.balance.plans import Situation
from controlplane.scheduler.balance.recheck import why_dropped
from shared.derived.problems import problem
from shared.errors import FieldError
from shared.journals.rebalancing import REBALANCE, MoveState, PlannedMove, RebalanceJournal
from shared.model import Node, Operation, Problem, Vm

# Parameters.

# Long enough for an agent or libvirtd to restart, after which the node's migrations continue.
UNREACHABLE_LIMIT = timedelta(seconds=60)
# How long freed capacity stays reserved. The scheduler places a VM within seconds once it fits, and
# a source node deletes the migrated disks within minutes.
PLACE_LIMIT = timedelta(minutes=10)

# Actions and undos, in the order of the steps.


async def _plan(context: StepContext) -> Outcome:
    """Plan in a thread, and write the moves into the journal."""
    order = journal_of(context.operation).order
    if _why_finished(context):
        return Done(note_plan((), "", left_out=not order.for_vm))
    if held := _wait_if_paused(context):
        return held
    situation = await _situation(context)
    plan = await context.parts.offload(lambda: plan_balance(situation))
    if order.for_vm and not plan.room_on and not _why_finished(context):
        raise StepFailed(
            _no_capacity(
                context,
                " ".join(plan.notes) or "no combination of moves frees enough capacity on a node",
            )
        )
    warnings = tuple(note for note in plan.notes if note in WARNINGS)
    return Done(note_plan(plan.moves, plan.room_on, left_out=plan.left_out, warnings=warnings))


async def _move(context: StepContext) -> Outcome:
    """Begin or drop the next move, until all have ended."""
    journal = journal_of(context.operation)
    if journal.failures_in_a_row >= FAILURES_MAX:
        raise StepFailed(_failed(journal))
    finished, waiting = _why_finished(context), dict(_in_state(journal, MoveState.WAITING))
    if finished and waiting:
        reasons = dict.fromkeys(waiting, finished)
        return Writes(drop_moves(reasons, left_out=not journal.order.for_vm))
    if not finished and (why := _why_capacity_stays_used(context)):
        raise StepFailed(_no_capacity(context, why))
    if released := _release_stuck_migration(context):
        return released
    if not any(move.state in OPEN for move in journal.moves):
        return Done(note_end) if finished or not journal.room_on else _await_place(context)
    if not waiting:
        return Waits("its last migrations are in progress")
    obsolete = {
        at: why for at, move in waiting.items() if (why := why_obsolete(context.state, move))
    }
    return _wait_if_paused(context) or (
        Writes(drop_moves(obsolete)) if obsolete else await _begin_next(context)
    )


async def _undo_move(context: StepContext) -> Outcome:
    """Drop the moves that have not started, and wait for the running migrations."""
    journal, error = journal_of(context.operation), context.operation.error
    if waiting := dict(_in_state(journal, MoveState.WAITING)):
        why = f"the run has ended early ({'' if error is None else error.title.lower()})"
        return Writes(drop_moves(dict.fromkeys(waiting, why), left_out=True))
    if released := _release_stuck_migration(context):
        return released
    if any(move.state in OPEN for move in journal.moves):
        return Waits("its migrations must end first")
    return Done(note_end)


# The workflow.

REBALANCING = Saga(
    kind=REBALANCE,
    steps=(
        Step(name="plan", action=_plan, why="a plan changes nothing"),
        # Guards against a stale plan: each move is checked against the current cluster, again in
        # the transaction that requests its migration, and finally by the migration itself.
        Step(name="move", action=_move, undo=_undo_move),
    ),
)

# The next move.


def _wait_if_paused(context: StepContext) -> Outcome | None:
    """Return the outcome that waits during a pause or for reconnecting nodes; otherwise None."""
    why = why_paused(context.state.cluster(), _now(context))
    if not why and journal_of(context.operation).order.automatic:
        why = why_updating(context.state)
    if context.operation.notes != ((why,) if why else ()):
        return Writes(note_pause(why))
    if why:
        return Waits(why)
    unconnected = context.unconnected()
    return Waits(f"{unconnected} may still connect") if unconnected else None


async def _begin_next(context: StepContext) -> Outcome:
    """Start, defer or drop the first due move for which a migration slot is free."""
    moves, parts = journal_of(context.operation).moves, context.parts
    if any(_is_unsettled(context, move, child) for _, move, child in _migrations(context)):
        return Waits("waiting for a migration to reserve capacity or to finish")
    queue = MigrationQueue(context.state, parts.limits)
    for position, waits_for in due_moves(moves):
        move = moves[position]
        if queue.why_waits(newcomer(move.source), move.destination):
            continue
        why = await _check(context, move)
        if not why:
            steps, check = (MIGRATION.names, MIGRATION.no_return), parts.capacity.check_move
            return Writes(begin_move(position, *steps, parts.limits, check))
        if context.unconnected():
            break  # The check counted a node as unreachable that may still connect.
        return Writes(defer_move(position, waits_for) if waits_for else drop_moves({position: why}))
    return Waits("its moves are waiting for migration slots or earlier moves")


async def _check(context: StepContext, move: PlannedMove) -> str:
    situation = await _situation(context)
    return await context.parts.offload(lambda: why_dropped(situation, move))


async def _situation(context: StepContext) -> Situation:
    order, parts = journal_of(context.operation).order, context.parts
    figures = await cpu_figures(context.state, parts.cpu_use, order)
    return situation_of(context.state, parts.capacity.planner(), order, _now(context), *figures)


# Migrations in progress.


def _release_stuck_migration(context: StepContext) -> Outcome | None:
    """Abandon a migration stuck on an unreachable node, or withdraw one that is queued.

    A queued migration would keep its VM locked for as long as it waits.
    """
    for position, move, child in _migrations(context):
        if _hangs(context, move):
            return Writes(abandon_move(position, why_unreachable(context.state, move)))
        if waits_for_slot(child):
            queue = MigrationQueue(context.state, context.parts.limits)
            if context.operation.undoing or queue.describe(child.id):
                return Writes(withdraw_move(position))
    return None


def _hangs(context: StepContext, move: PlannedMove) -> bool:
    nodes = (context.state.find(Node, node_id) for node_id in (move.source, move.destination))
    return any(node is not None and _is_long_unreachable(context, node) for node in nodes)


def _is_long_unreachable(context: StepContext, node: Node) -> bool:
    since = node.unreachable_since
    return since is not None and _now(context) - max(since, context.parts.since) > UNREACHABLE_LIMIT


def _is_unsettled(context: StepContext, move: PlannedMove, child: Operation) -> bool:
    """Return whether a migration is about to record something that affects the next move.

    That is either its reservation on the destination or its failure: an undo frees the migration
    slot before the operation ends. The run waits at most UNREACHABLE_LIMIT for it.
    """
    vm = context.state.find(Vm, move.vm)
    claim = None if vm is None else vm.status.migration
    goes_well = claim is not None and claim.generation and claim.stage not in IDLE_STAGES
    if (goes_well and not child.undoing) or why_unreachable(context.state, move):
        return False
    return _now(context) - child.updated_at <= UNREACHABLE_LIMIT


def _migrations(context: StepContext) -> Iterator[tuple[int, PlannedMove, Operation]]:
    for position, move in _in_state(journal_of(context.operation), MoveState.MOVING):
        if (child := context.state.find(Operation, move.operation)) is not None:
            yield position, move, child


# Ending a run.


def _why_finished(context: StepContext) -> str:
    """Return why the run needs no further move; empty if it should continue.

    Raises StepFailed if the VM of ``order.for_vm`` was deleted or no longer needs capacity.
    """
    order = journal_of(context.operation).order
    if not order.for_vm:
        return why_over(context.state.cluster(), order, _now(context))
    vm = context.state.find(Vm, order.for_vm)
    if vm is not None and has_place(context.state, vm):
        return f"{vm.name!r} is placed"
    if why := "it was deleted" if vm is None else why_no_capacity_needed(context.state, vm):
        raise StepFailed(
            problem("superseded", f"{_vm_name(context)} no longer needs capacity: {why}")
        )
    return ""


def _why_capacity_stays_used(context: StepContext) -> str:
    """Return why further moves cannot free the planned capacity; empty if they still can."""
    journal = journal_of(context.operation)
    if not journal.room_on:
        return ""
    for move in journal.moves:
        vm = context.state.find(Vm, move.vm)
        stays = vm is not None and vm.status.node == move.source and has_place(context.state, vm)
        if stays and move.state in (MoveState.DROPPED, MoveState.FAILED):
            return f"{move.name!r} did not move: {move.outcome}"
    node = context.state.find(Node, journal.room_on)
    if node is None or node.cordoned or _is_long_unreachable(context, node):
        return f"node {journal.room_on if node is None else node.name} currently accepts no VMs"
    return ""


def _await_place(context: StepContext) -> Waits:
    """Hold the freed capacity until the scheduler places the order's VM. Raises StepFailed."""
    if _now(context) - max(context.operation.updated_at, context.parts.since) > PLACE_LIMIT:
        raise StepFailed(_no_capacity(context, "it still does not fit after the moves"))
    return Waits(f"{_vm_name(context)} is not placed yet")


def _no_capacity(context: StepContext, why: str) -> Problem:
    return problem(
        "room_not_made",
        f"no capacity was freed for {_vm_name(context)}: {why.rstrip('.')}; novacron vm explain "
        "shows what it needs",
    )


def _failed(journal: RebalanceJournal) -> Problem:
    errors = tuple(
        FieldError(f"/vms/{move.name}", "failed", move.outcome)
        for _, move in _in_state(journal, MoveState.FAILED)
    )
    detail = (
        f"{FAILURES_MAX} migrations in a row failed, so no more were started: fix the cause "
        "(novacron migration ls --state failed), and rebalance again"
    )
    return problem("rebalance_failed", detail, errors[-FAILURES_MAX:])


def _vm_name(context: StepContext) -> str:
    vm_id = journal_of(context.operation).order.for_vm
    vm = context.state.find(Vm, vm_id)
    return vm_id if vm is None else repr(vm.name)


def _in_state(journal: RebalanceJournal, state: MoveState) -> Iterator[tuple[int, PlannedMove]]:
    return ((at, move) for at, move in enumerate(journal.moves) if move.state is state)


def _now(context: StepContext) -> datetime:
    return context.parts.clock.now()
