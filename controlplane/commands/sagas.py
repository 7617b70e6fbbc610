"""Writes a saga's journal: each step's state, together with the step's own changes.

The operation record is the journal. A step is ``running`` in it before its action's first side
effect, and ``done`` in the same transaction as the step's effect. ``controlplane/sagas/`` defines
the steps and their undos; this module only keeps the record consistent.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import end_operation
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.derived.problems import problem
from shared.derived.states import (
    OPERATION_ENDS,
    OPERATION_TRANSITIONS,
    STEP_TRANSITIONS,
    OperationEvent,
    StepEvent,
    advance,
)
from shared.errors import StateConflict
from shared.journals.kinds import Journal
from shared.model import Operation, OperationState, OperationStep, Problem, StepState

# Begins the note of an operation that waits for a vault, an import source or a cloud.
NO_ANSWER = "no answer yet"
# Writes a step's changes and returns the operation, with its journal updated.
Effect = Callable[[Transaction, Operation], Operation]


class FinishStep(Struct, frozen=True, kw_only=True):
    """Marks a running step done, with its effect, and the next one running, or ends the saga.

    A saga that cannot be undone any more fails at its end if an effect has set its ``error``.
    Raises StateConflict when the saga has changed direction meanwhile, or what the effect raises.
    """

    operation_id: str
    step: str
    effect: Effect

    def decide(self, transaction: Transaction) -> None:
        operation = _open(transaction, self.operation_id, undoing=False)
        position = _position(operation, self.step, StepState.RUNNING)
        operation = self.effect(transaction, operation)
        operation = _marked(transaction, operation, position, StepEvent.DONE)
        if position + 1 == len(operation.steps):
            event = OperationEvent.FAILED if operation.error else OperationEvent.SUCCEEDED
            end_operation(transaction, replace(operation, phase=""), event, operation.error)
            return
        _put(transaction, _marked(transaction, operation, position + 1, StepEvent.BEGUN))


class UpdateJournal(Struct, frozen=True, kw_only=True):
    """Writes an intermediate result of a running (or undoing) step, without ending the step."""

    operation_id: str
    step: str
    effect: Effect

    def decide(self, transaction: Transaction) -> None:
        operation = _saga(transaction, self.operation_id)
        at = StepState.UNDOING if operation.undoing else StepState.RUNNING
        _position(operation, self.step, at)
        changed = self.effect(transaction, operation)
        if changed != operation:
            transaction.put(replace(changed, updated_at=transaction.now))


class FailStep(Struct, frozen=True, kw_only=True):
    """Marks a running step failed, which starts the undo of the saga.

    Raises StateConflict past the point of no return.
    """

    operation_id: str
    step: str
    fault: Problem

    def decide(self, transaction: Transaction) -> None:
        operation = _open(transaction, self.operation_id, undoing=False)
        position = _position(operation, self.step, StepState.RUNNING)
        if is_past_return(operation):
            raise StateConflict(f"{operation.id} can no longer be undone")
        failed = _marked(transaction, operation, position, StepEvent.FAILED)
        _put(transaction, replace(failed, undoing=True, error=self.fault))


class BeginUndo(Struct, frozen=True, kw_only=True):
    operation_id: str
    step: str

    def decide(self, transaction: Transaction) -> None:
        operation = _open(transaction, self.operation_id, undoing=True)
        position = _position(operation, self.step)
        _put(transaction, _marked(transaction, operation, position, StepEvent.UNDO_BEGUN))


class FinishUndo(Struct, frozen=True, kw_only=True):
    operation_id: str
    step: str
    effect: Effect

    def decide(self, transaction: Transaction) -> None:
        operation = _open(transaction, self.operation_id, undoing=True)
        position = _position(operation, self.step, StepState.UNDOING)
        operation = self.effect(transaction, operation)
        _put(transaction, _marked(transaction, operation, position, StepEvent.UNDONE))


class ResumeForward(Struct, frozen=True, kw_only=True):
    """Continues a saga forward, because an undo found its step complete after all.

    From then on it can only go forward: another undo would find the same.
    """

    operation_id: str
    step: str
    effect: Effect

    def decide(self, transaction: Transaction) -> None:
        operation = _open(transaction, self.operation_id, undoing=True)
        position = _position(operation, self.step, StepState.UNDOING)
        operation = self.effect(transaction, operation)
        state = advance(OPERATION_TRANSITIONS, operation.state, OperationEvent.TURNED)
        operation = replace(operation, state=state, undoing=False, error=None)
        operation = _marked(transaction, operation, position, StepEvent.TURNED, no_return=True)
        for later, step in enumerate(operation.steps[position + 1 :], start=position + 1):
            if step.state is not StepState.PENDING:
                operation = _marked(transaction, operation, later, StepEvent.RESET)
        _put(transaction, _marked(transaction, operation, position + 1, StepEvent.BEGUN))


class EndUndone(Struct, frozen=True, kw_only=True):
    """Ends a saga that is completely undone."""

    operation_id: str

    def decide(self, transaction: Transaction) -> None:
        operation = _open(transaction, self.operation_id, undoing=True)
        cancelled = operation.state is OperationState.CANCELLING
        event = OperationEvent.CANCELLED if cancelled else OperationEvent.FAILED
        end_operation(transaction, operation, event, operation.error)


class CancelOperation(Struct, frozen=True, kw_only=True, tag="cancel_operation"):
    """Requests the undo of a saga. Returns its id. Raises StateConflict.

    A repeated request does nothing. ``by`` may be the saga that started this one.
    """

    operation_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        operation = transaction.find(Operation, self.operation_id)
        if operation is None:
            raise StateConflict(f"{self.operation_id} has already finished")
        if operation.saga is None:
            raise StateConflict(
                f"an operation of kind {operation.kind} cannot be cancelled: request the opposite "
                "action instead"
            )
        if operation.undoing:
            return operation.id
        if is_past_return(operation):
            raise StateConflict(
                f"{operation.id} can no longer be cancelled in phase {operation.phase}: wait for "
                "it to finish"
            )
        transaction.audit("operation.cancel", operation.id, self.by, operation.tenant)
        state = advance(OPERATION_TRANSITIONS, operation.state, OperationEvent.CANCEL_ASKED)
        fault = problem("cancelled", f"cancelled by {self.by.principal}")
        _put(transaction, replace(operation, state=state, undoing=True, error=fault))
        return operation.id


class GiveUpSaga(Struct, frozen=True, kw_only=True):
    """Starts the undo of a saga whose deadline has passed, unless it can only go forward.

    Does nothing when it has ended, or is being undone already.
    """

    operation_id: str

    def decide(self, transaction: Transaction) -> None:
        operation = transaction.find(Operation, self.operation_id)
        if operation is None or operation.saga is None or operation.undoing:
            return
        if operation.deadline_at > transaction.now:
            raise StateConflict(f"{operation.id} does not expire before {operation.deadline_at}")
        if is_past_return(operation):
            return
        fault = problem(
            "deadline_exceeded",
            f"the operation did not finish before its deadline, {operation.deadline_at}; its last "
            f"phase was {operation.phase}",
        )
        _put(transaction, replace(operation, undoing=True, error=fault))


def new_saga(
    transaction: Transaction,
    kind: str,
    *,
    target: str,
    tenant: str,
    steps: tuple[str, ...],
    no_return: frozenset[str],
    by: Author,
    within: timedelta,
    journal: Journal,
    parent: str | None = None,
    notes: tuple[str, ...] = (),
) -> Operation:
    """Return the operation of a saga that begins now, for ``open_saga`` to write."""
    return Operation(
        id=transaction.new_id("op"),
        kind=kind,
        target=target,
        tenant=tenant,
        state=OperationState.RUNNING,
        steps=tuple(OperationStep(name=name, no_return=name in no_return) for name in steps),
        by=by.principal,
        created_at=transaction.now,
        updated_at=transaction.now,
        deadline_at=transaction.now + within,
        saga=journal,
        parent=parent,
        notes=notes,
        trace=by.trace,
        automatic=transaction.is_automatic and has_level(transaction, REVIEW_LEVEL),
    )


def open_saga(transaction: Transaction, operation: Operation) -> None:
    """Write a new saga with its first step running: the record must state the intent first."""
    assert operation.saga is not None, "a saga has a journal"
    assert operation.steps, "a saga has steps"
    _put(transaction, _marked(transaction, operation, 0, StepEvent.BEGUN))


def is_past_return(operation: Operation) -> bool:
    return any(step.no_return and step.state is StepState.DONE for step in operation.steps)


def unchanged(transaction: Transaction, operation: Operation) -> Operation:
    """Write nothing besides the step's state."""
    return operation


def _saga(transaction: Transaction, operation_id: str) -> Operation:
    operation = transaction.find(Operation, operation_id)
    if operation is None or operation.saga is None or operation.state in OPERATION_ENDS:
        raise StateConflict(f"{operation_id} has already finished")
    transaction.continue_saga(operation)
    return operation


def _open(transaction: Transaction, operation_id: str, *, undoing: bool) -> Operation:
    operation = _saga(transaction, operation_id)
    if operation.undoing is not undoing:
        raise StateConflict(
            f"{operation_id} has begun or stopped undoing its steps since the request"
        )
    return operation


def _position(operation: Operation, name: str, state: StepState | None = None) -> int:
    for position, step in enumerate(operation.steps):
        if step.name == name:
            if state is not None and step.state is not state:
                raise StateConflict(f"step {name} of {operation.id} is {step.state.value}")
            return position
    raise StateConflict(f"{operation.id} has no step {name}")


def _marked(
    transaction: Transaction,
    operation: Operation,
    position: int,
    event: StepEvent,
    *,
    no_return: bool = False,
) -> Operation:
    steps = list(operation.steps)
    step = steps[position]
    state = advance(STEP_TRANSITIONS, step.state, event)
    steps[position] = replace(
        step, state=state, at=transaction.now, no_return=step.no_return or no_return
    )
    undoing = state is StepState.UNDOING
    started = undoing or state is StepState.RUNNING
    phase = f"undo-{step.name}" if undoing else step.name if started else operation.phase
    return replace(operation, steps=tuple(steps), phase=phase)


def _put(transaction: Transaction, operation: Operation) -> None:
    transaction.put(replace(operation, updated_at=transaction.now))


def note(text: str) -> Effect:
    """Tell the user in the operation what is left to do."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        return replace(operation, notes=(*operation.notes, text))

    return effect


def note_delay(why: str) -> Effect:
    """Say in the operation what the backup waits for; empty once it goes on."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        return replace(operation, notes=(why,) if why else ())

    return effect
