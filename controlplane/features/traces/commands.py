"""Stores an operation's parent span, and the times of its steps, in each write of its record."""

from __future__ import annotations

from datetime import datetime

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, has_level
from shared.derived.states import OPERATION_ENDS
from shared.model import Operation, StepState
from shared.parts.operation_spans import OperationSpans, StepRun, span_id_of
from shared.runtime.spans import Parent


def with_spans(
    request: Parent | None, saga_id: str, transaction: Transaction, operation: Operation
) -> Operation:
    """Return the operation to store. ``request`` or ``saga_id`` is what submitted the command."""
    if not has_level(transaction, TOPOLOGY_LEVEL):
        return operation  # The previous release would drop the field.
    stored = transaction.find(Operation, operation.id)
    spans = None if stored is None else stored.spans
    if stored is None or operation.parent != stored.parent:
        runs = () if spans is None else spans.runs
        spans = replace(_origin(request, saga_id, transaction, operation), runs=runs)
    spans = spans or OperationSpans()
    if operation.steps:
        spans = replace(spans, runs=_runs(spans.runs, operation, transaction.now))
    return operation if spans == operation.spans else replace(operation, spans=spans)


def _origin(
    request: Parent | None, saga_id: str, transaction: Transaction, operation: Operation
) -> OperationSpans:
    above = transaction.find(Operation, operation.parent or saga_id)
    if above is not None and above.trace and above.trace == operation.trace:
        return OperationSpans(parent=span_id_of(above.id))
    if request is not None and request.trace == operation.trace:
        return OperationSpans(parent=request.request, request=request.origin)
    return OperationSpans()


def _runs(runs: tuple[StepRun, ...], operation: Operation, now: datetime) -> tuple[StepRun, ...]:
    """End the last run if its step is no longer in progress, and begin that of the next step."""
    step = _step_in_progress(operation)
    if runs and (last := runs[-1]).ended_at is None:
        if (last.step, last.is_undo) == (step, operation.undoing):
            return runs
        error = "" if operation.error is None or last.is_undo else operation.error.code
        runs = (*runs[:-1], replace(last, ended_at=now, error=error))
    if step is None:
        return runs
    return (*runs, StepRun(step=step, is_undo=operation.undoing, began_at=now))


def _step_in_progress(operation: Operation) -> str | None:
    """Outside of sagas, steps are goals: the operation waits for the first that is pending."""
    if operation.state in OPERATION_ENDS:
        return None
    active = {StepState.UNDOING} if operation.undoing else {StepState.RUNNING, StepState.PENDING}
    return next((step.name for step in operation.steps if step.state in active), None)
