"""Runs sagas: operations of several steps, which are undone in reverse order on failure.

Each open saga has one task. In a loop, the task reads the operation's record, calls the current
step's action or undo, and commits the outcome (``context.py`` defines the outcomes). A saga that
fails, is cancelled or misses its deadline is undone, unless it has passed its point of no return;
from there on, a failed step is retried.

All progress is in the record, so a new leader resumes where the old leader stopped. A step is
recorded as running before its action is called. After a crash, the record therefore names every
step that may have had an effect. Actions and undos must be idempotent.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from controlplane.commands.sagas import (
    BeginUndo,
    EndUndone,
    FailStep,
    FinishStep,
    FinishUndo,
    GiveUpSaga,
    ResumeForward,
    UpdateJournal,
    is_past_return,
)
from controlplane.sagas.context import (
    AlreadyComplete,
    Done,
    Outcome,
    Saga,
    SagaDependencies,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.state.cluster_state import Changes
from shared.derived.states import OPERATION_ENDS
from shared.errors import LeadershipLost, NovacronError, StateConflict
from shared.model import Operation, OperationStep, StepState
from shared.runtime.tracing import bind, fields_of

log = logging.getLogger(__name__)

# Commits and agents' reports wake a saga at once. Polling detects conditions that depend only on
# time, such as a deadline.
POLL_S = 1.0
PAUSE_AFTER_FAILURE_S = 1.0
# Most waits end within moments; an operator needs to see only the long ones.
LOG_WAIT_AFTER_S = 5.0
# Steps that may need an undo. A pending step has done nothing.
_STARTED_STATES = frozenset(
    {StepState.RUNNING, StepState.DONE, StepState.FAILED, StepState.UNDOING}
)


class SagaEngine:
    """Runs the sagas of one leader's term. ``saga_of`` returns that of a kind of operation."""

    def __init__(self, parts: SagaDependencies, saga_of: Callable[[str], Saga]) -> None:
        self._parts = parts
        self._saga_of = saga_of
        self._driven: dict[str, None] = {}
        # By operation ID: the reason for the wait, its start, and whether it was logged.
        self._waits: dict[str, tuple[str, float, bool]] = {}
        self._woken = Changes()

    def wake(self) -> None:
        """Wake all sagas after a change that is not stored, such as a migration report."""
        self._woken.notify()

    async def run(self) -> None:
        """Drive every open saga until cancelled. Raises LeadershipLost."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                changed = self._parts.state.changes.next()
                for operation_id in self._parts.state.saga_ids():
                    if operation_id not in self._driven:
                        self._driven[operation_id] = None
                        tasks.create_task(self._drive(operation_id))
                try:
                    await asyncio.wait([changed], timeout=POLL_S)
                finally:
                    changed.cancel()

    async def advance(self, operation_id: str) -> bool:
        """Call the current action or undo once. Return False if the saga waits or has ended."""
        stored = self._parts.state.operations.get(operation_id)
        if stored is None or stored.record.state in OPERATION_ENDS:
            return False
        operation = stored.record
        saga = self._saga_of(operation.kind).of(operation)
        if self._is_overdue(operation):
            await self._parts.submit(GiveUpSaga(operation_id=operation_id))
            return True
        if operation.undoing:
            return await self._run_undo(saga, operation)
        return await self._run_action(saga, operation)

    def _is_overdue(self, operation: Operation) -> bool:
        if operation.undoing or is_past_return(operation):
            return False
        return operation.deadline_at <= self._parts.clock.now()

    async def _drive(self, operation_id: str) -> None:
        stored = self._parts.state.operations.get(operation_id)
        bind(**fields_of(None if stored is None else stored.record))
        try:
            while operation_id in self._parts.state.operations:
                # Subscribe before the step runs, so that a change during the step is not missed.
                waits = [self._parts.state.changes.next(), self._woken.next()]
                try:
                    if not await self._try_advance(operation_id):
                        await asyncio.wait(
                            waits, timeout=POLL_S, return_when=asyncio.FIRST_COMPLETED
                        )
                finally:
                    for wait in waits:
                        wait.cancel()
        finally:
            del self._driven[operation_id]
            self._waits.pop(operation_id, None)
            self._parts.waits_s.pop(operation_id, None)

    async def _try_advance(self, operation_id: str) -> bool:
        """Call ``advance`` and log retryable errors. Return whether to continue without waiting."""
        try:
            return await self.advance(operation_id)
        except LeadershipLost:
            raise
        except StateConflict as conflict:
            # The saga's record or the cluster has changed meanwhile.
            log.info("%s: %s", operation_id, conflict)
            return False
        except NovacronError as error:
            log.warning("%s: will be retried: %s", operation_id, error)
            await asyncio.sleep(PAUSE_AFTER_FAILURE_S)
            return True

    async def _run_action(self, saga: Saga, operation: Operation) -> bool:
        step = saga.step(_first(operation, {StepState.RUNNING}).name)
        try:
            outcome = await step.action(StepContext(self._parts, operation))
        except StepFailed as failed:
            if is_past_return(operation):
                raise  # The saga can only go forward: the step is retried.
            log.warning("%s: step %s failed: %s", operation.id, step.name, failed)
            await self._parts.submit(
                FailStep(operation_id=operation.id, step=step.name, fault=failed.problem)
            )
            return True
        return await self._commit_outcome(operation, step, outcome)

    async def _run_undo(self, saga: Saga, operation: Operation) -> bool:
        step = _next_undo(saga, operation)
        if step is None:
            await self._parts.submit(EndUndone(operation_id=operation.id))
            return True
        assert step.undo is not None, "only what has an undo is undone"
        recorded = next(entry for entry in operation.steps if entry.name == step.name)
        if recorded.state is not StepState.UNDOING:
            await self._parts.submit(BeginUndo(operation_id=operation.id, step=step.name))
            return True
        outcome = await step.undo(StepContext(self._parts, operation))
        return await self._commit_outcome(operation, step, outcome)

    async def _commit_outcome(self, operation: Operation, step: Step, outcome: Outcome) -> bool:
        """Commit a step's outcome. Return False if the step waits."""
        if isinstance(outcome, Waits):
            self._note_wait(operation.id, step.name, outcome.why)
            return outcome.has_paused
        kind = _COMMANDS[type(outcome), operation.undoing]
        await self._parts.submit(
            kind(operation_id=operation.id, step=step.name, effect=outcome.effect)
        )
        return True

    def _note_wait(self, operation_id: str, step: str, why: str) -> None:
        """Log the reason for a wait once, when it has lasted ``LOG_WAIT_AFTER_S``."""
        now_s = asyncio.get_running_loop().time()
        known, since_s, logged = self._waits.get(operation_id, ("", now_s, False))
        if known != why:
            self._waits[operation_id] = (why, now_s, False)
        elif not logged and now_s - since_s >= LOG_WAIT_AFTER_S:
            log.info("%s: step %s is waiting: %s", operation_id, step, why)
            self._waits[operation_id] = (why, since_s, True)


_StepCommand = type[FinishStep] | type[FinishUndo] | type[UpdateJournal] | type[ResumeForward]
# The command that commits an outcome, by the outcome's type and whether the saga is being undone.
_COMMANDS: dict[tuple[type, bool], _StepCommand] = {
    (Writes, False): UpdateJournal,
    (Writes, True): UpdateJournal,
    (Done, False): FinishStep,
    (Done, True): FinishUndo,
    (AlreadyComplete, True): ResumeForward,
}


def _first(operation: Operation, states: set[StepState]) -> OperationStep:
    return next(step for step in operation.steps if step.state in states)


def _next_undo(saga: Saga, operation: Operation) -> Step | None:
    """Return the step to undo next: the last one that may have had an effect."""
    for recorded in reversed(operation.steps):
        step = saga.step(recorded.name)
        if recorded.state in _STARTED_STATES and step.undo is not None:
            return step
    return None
