"""Encrypts a VM's existing disks: each by a disk move within its pool, one after the other.

A disk is either in clear or encrypted, whatever fails. A cancellation ends the move in progress,
and leaves the disks before it encrypted.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.sagas import (
    is_past_return,
    unchanged,
)
from controlplane.features.encryption.commands.conversion import (
    ENCRYPT,
    MoveSteps,
    begin_next_move,
    cancel_move,
    disks_left,
    finish,
    journal_of,
)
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
from controlplane.sagas.move_disk import MOVING_DISK
from shared.derived.problems import problem
from shared.errors import MoveRefused, StateConflict
from shared.model import Operation, Vm

MOVES = MoveSteps(MOVING_DISK.names, MOVING_DISK.no_return)
# Between two disks, a backup or a migration may take its turn.
_PASSING = frozenset({"disks_in_use", "node_unreachable", "key_unavailable", StateConflict.code})


async def _encrypt(context: StepContext) -> Outcome:
    journal = journal_of(context.operation)
    if journal.child in context.state.operations:
        return Waits(f"disk {journal.disk!r} is being encrypted")
    vm = context.state.find(Vm, context.operation.target)
    if vm is None or vm.deleting:
        raise StepFailed(problem("not_found", "the VM was deleted"))
    left = disks_left(vm, journal)
    if journal.disk in left:
        cause = context.error_of(journal.child) or problem(
            "move_interrupted", "its move has failed"
        )
        raise StepFailed(
            replace(cause, detail=f"disk {journal.disk!r} is in clear: {cause.detail}")
        )
    if not left:
        return Done(finish)
    try:
        context.rehearse(begin_next_move(MOVES))
    except MoveRefused as refused:
        why = "; ".join(error.message for error in refused.errors)
        if all(error.code in _PASSING for error in refused.errors):
            return Waits(why)
        raise StepFailed(problem(refused.code, f"disk {left[0]!r} is in clear: {why}")) from None
    return Writes(begin_next_move(MOVES))


async def _stop(context: StepContext) -> Outcome:
    child = context.state.find(Operation, journal_of(context.operation).child)
    if child is None:
        return Done(unchanged)
    if child.undoing or is_past_return(child):
        return Waits("the move in progress has not ended yet")
    return Writes(cancel_move)


ENCRYPTING = Saga(kind=ENCRYPT, steps=(Step(name="encrypt", action=_encrypt, undo=_stop),))
