"""Runs sagas: one step at a time, forward or back, from the journal in the operation's record.

One task for each open saga reads its record, calls the next step, and submits what the step
returns. It keeps nothing in memory between two passes, so a new leader continues from the record.
The record names a step as running before its action is called.
"""

from __future__ import annotations

import asyncio
import logging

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
from controlplane.state import Changes
from shared.derived.states import OPERATION_ENDS
from shared.errors import LeadershipLost, NovacronError, StateConflict
from shared.model import Operation, OperationStep, StepState
from shared.runtime.tracing import bind, fields_of

log = logging.getLogger(__name__)

# Reports wake a saga at once; conditions that depend on time alone (a deadline, a silent node) are
# noticed within this time.
POLL_S = 1.0
PAUSE_AFTER_FAILURE_S = 1.0
# Most waits end within moments; an operator needs to see only the long ones.
LOG_WAIT_AFTER_S = 5.0
# Steps that may need an undo. A pending step has done nothing.
_TOUCHED = frozenset({StepState.RUNNING, StepState.DONE, StepState.FAILED, StepState.UNDOING})


class SagaEngine:
    """Drives the sagas of one term. ``sagas`` maps the kind of an operation to its workflow."""

    def __init__(self, parts: SagaDependencies, sagas: dict[str, Saga]) -> None:
        self._parts = parts
        self._sagas = sagas
        self._driven: dict[str, None] = {}
        # For each saga: what it waits for, since when, and whether that was logged.
        self._waits: dict[str, tuple[str, float, bool]] = {}
        self._woken = Changes()

    def wake(self) -> None:
        """Check every saga again, after a change that is in no record."""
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
        """Call the next step once; return False when it has nothing to do at present."""
        stored = self._parts.state.operations.get(operation_id)
        if stored is None or stored.record.state in OPERATION_ENDS:
            return False
        operation = stored.record
        saga = self._sagas[operation.kind].of(operation)
        if self._is_overdue(operation):
            await self._parts.submit(GiveUpSaga(operation_id=operation_id))
            return True
        if operation.undoing:
            return await self._back(saga, operation)
        return await self._forward(saga, operation)

    def _is_overdue(self, operation: Operation) -> bool:
        if operation.undoing or is_past_return(operation):
            return False
        return operation.deadline_at <= self._parts.clock.now()

    async def _drive(self, operation_id: str) -> None:
        stored = self._parts.state.operations.get(operation_id)
        bind(**fields_of(None if stored is None else stored.record))
        try:
            while operation_id in self._parts.state.operations:
                # The wait begins before the check, so that a change during the check leads to
                # another one.
                waits = [self._parts.state.changes.next(), self._woken.next()]
                try:
                    if not await self._look(operation_id):
                        await asyncio.wait(
                            waits, timeout=POLL_S, return_when=asyncio.FIRST_COMPLETED
                        )
                finally:
                    for wait in waits:
                        wait.cancel()
        finally:
            del self._driven[operation_id]
            self._waits.pop(operation_id, None)

    async def _look(self, operation_id: str) -> bool:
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

    async def _forward(self, saga: Saga, operation: Operation) -> bool:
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
        return await self._take(operation, step, outcome)

    async def _back(self, saga: Saga, operation: Operation) -> bool:
        step = _next_undo(saga, operation)
        if step is None:
            await self._parts.submit(EndUndone(operation_id=operation.id))
            return True
        assert step.undo is not None, "only what has an undo is undone"
        recorded = next(each for each in operation.steps if each.name == step.name)
        if recorded.state is not StepState.UNDOING:
            await self._parts.submit(BeginUndo(operation_id=operation.id, step=step.name))
            return True
        outcome = await step.undo(StepContext(self._parts, operation))
        return await self._take(operation, step, outcome)

    async def _take(self, operation: Operation, step: Step, outcome: Outcome) -> bool:
        if isinstance(outcome, Waits):
            self._note_wait(operation.id, step.name, outcome.why)
            return False
        kind = _COMMANDS[type(outcome), operation.undoing]
        await self._parts.submit(
            kind(operation_id=operation.id, step=step.name, effect=outcome.effect)
        )
        return True

    def _note_wait(self, operation_id: str, step: str, why: str) -> None:
        """Log once what a saga has been waiting for, if it takes long."""
        now_s = asyncio.get_running_loop().time()
        known, since_s, logged = self._waits.get(operation_id, ("", now_s, False))
        if known != why:
            self._waits[operation_id] = (why, now_s, False)
        elif not logged and now_s - since_s >= LOG_WAIT_AFTER_S:
            log.info("%s: step %s waits: %s", operation_id, step, why)
            self._waits[operation_id] = (why, since_s, True)


_StepCommand = type[FinishStep] | type[FinishUndo] | type[UpdateJournal] | type[ResumeForward]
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
        if recorded.state in _TOUCHED and step.undo is not None:
            return step
    return None
