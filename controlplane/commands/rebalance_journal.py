"""Keeps a rebalancing's journal: what became of each move.

A migration writes its end here in its own last transaction, so the run needs no history.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from shared.journals.rebalancing import MoveState, PlannedMove, RebalanceJournal
from shared.model import Operation, Problem

FAILURES_MAX = 3
OPEN = frozenset({MoveState.WAITING, MoveState.MOVING})
# The outcome of a move whose migration the run cancels in order to ask for it again.
# Stored in journals and compared, also by other releases: the text must not change.
WITHDRAWN = "it lets other migrations go first"
# With 200 moves the journal stays far below etcd's limit for a record.
OUTCOME_CHARS_MAX = 300
# A migration that ends with one of these no longer fits, or is no longer wanted.
_NO_FAILURES = frozenset(
    {
        "cancelled",
        "migration_blocked",
        "not_found",
        "request_pending",
        "superseded",
        "unschedulable",
    }
)


def journal_of(operation: Operation) -> RebalanceJournal:
    assert isinstance(operation.saga, RebalanceJournal), "a rebalancing's journal"
    return operation.saga


def with_moves(operation: Operation, changed: Mapping[int, PlannedMove]) -> Operation:
    """Return a run with other moves at some positions."""
    journal = journal_of(operation)
    moves = tuple(changed.get(position, move) for position, move in enumerate(journal.moves))
    return replace(operation, saga=replace(journal, moves=moves))


def closed(move: PlannedMove, why: str, state: MoveState = MoveState.DROPPED) -> PlannedMove:
    """Return a move that has ended, with the reason."""
    return replace(move, state=state, outcome=shortened(why))


def shortened(text: str) -> str:
    """Return a move's reason or outcome as the journal holds it."""
    return text if len(text) <= OUTCOME_CHARS_MAX else f"{text[:OUTCOME_CHARS_MAX]}..."


def all_closed(operation: Operation, why: str) -> Operation:
    """Return a run without open moves."""
    moves = enumerate(journal_of(operation).moves)
    return with_moves(
        operation, {at: closed(each, why) for at, each in moves if each.state in OPEN}
    )


def is_of_automatic_run(transaction: Transaction, child: Operation) -> bool:
    run = transaction.find(Operation, child.parent or "")
    return run is not None and isinstance(run.saga, RebalanceJournal) and run.saga.order.automatic


def note_child_end(transaction: Transaction, child: Operation) -> None:
    """Record how an operation has ended, if it is a move of an open run."""
    run = transaction.find(Operation, child.parent or "")
    if run is None or not isinstance(run.saga, RebalanceJournal):
        return
    for position, move in enumerate(run.saga.moves):
        # The run no longer waits for a migration that hangs on a node; it may succeed all the same.
        if move.operation == child.id and (move.state is MoveState.MOVING or child.error is None):
            ended = _ended(move, child.error)
            failures = _failures_after(run.saga.failures_in_a_row, ended)
            run = with_moves(run, {position: ended})
            journal = replace(journal_of(run), failures_in_a_row=failures)
            transaction.put(replace(run, saga=journal, updated_at=transaction.now))
            return


def _ended(move: PlannedMove, error: Problem | None) -> PlannedMove:
    if error is None:
        return closed(move, "", MoveState.DONE)
    if move.outcome == WITHDRAWN:
        return replace(move, state=MoveState.WAITING, operation="", outcome="")
    reasons = "; ".join(each.message for each in error.errors)
    why = f"{error.detail}: {reasons}" if reasons else error.detail
    return closed(move, why, MoveState.DROPPED if error.code in _NO_FAILURES else MoveState.FAILED)


def _failures_after(failures: int, ended: PlannedMove) -> int:
    if ended.state is MoveState.FAILED:
        return failures + 1
    return 0 if ended.state is MoveState.DONE and failures < FAILURES_MAX else failures
