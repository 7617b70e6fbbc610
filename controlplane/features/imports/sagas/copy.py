"""Copies the disks of a VM at an import source into a backup target, while its guest runs.

The vault does all of it. It only reads at the source, so nothing there has to be undone.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.sagas import note_delay, unchanged
from controlplane.features.backups.commands.backups import journal_of
from controlplane.features.imports.commands.copies import (
    add_copy,
    no_copy_slot,
    note_failure,
    take_slot,
)
from controlplane.features.imports.commands.status import COPY, NOT_COPIED_WHILE_ON
from controlplane.features.imports.sagas.source_jobs import SourceCalls
from controlplane.sagas.context import Done, Outcome, Saga, Step, StepContext, StepFailed, Writes
from controlplane.sagas.vault_jobs import await_answer, is_waiting, poll_again
from shared.derived.problems import problem_of
from shared.errors import Unavailable
from shared.parts.cluster.settings import BackupSlots

# The data needs no replica: it goes on while only these cannot reach the vault.
UNREACHABLE_LIMIT = timedelta(minutes=15)


async def _admit(context: StepContext) -> Outcome:
    """Wait until the source and the vault have a slot."""
    if not journal_of(context.operation).backup:
        return Done(unchanged)
    state, cluster = context.state, context.state.cluster()
    operations = (state.operations[each].record for each in state.saga_ids())
    slots = BackupSlots() if cluster is None else cluster.backups
    if why := no_copy_slot(state, operations, context.operation, slots):
        return await poll_again(why)
    return Done(take_slot)


async def _give_up(context: StepContext) -> Outcome:
    return Done(note_failure)


async def _copy(context: StepContext) -> Outcome:
    if not (backup := journal_of(context.operation).backup):
        return Done(note_delay(NOT_COPIED_WHILE_ON))
    return await await_copy(context, backup, UNREACHABLE_LIMIT, at_rest=False)


async def _end(context: StepContext) -> Outcome:
    if not journal_of(context.operation).backup:
        return Done(unchanged)
    return await end_copy(context, journal_of(context.operation).backup)


COPYING = Saga(
    kind=COPY,
    steps=(
        Step(name="admit", action=_admit, undo=_give_up),
        Step(name="copy", action=_copy, undo=_end),
    ),
)


async def await_copy(
    context: StepContext, backup: str, limit: timedelta, *, at_rest: bool
) -> Outcome:
    """Wait until the vault has a copy; for ``limit`` if it does not answer. Raises StepFailed."""
    try:
        state = await SourceCalls(context).copy(backup, at_rest=at_rest)
    except Unavailable as error:
        if waits := await await_answer(context, error, limit):
            return waits
        raise StepFailed(problem_of(error)) from error
    if state.backup is not None:
        return Done(add_copy(state.backup))
    if is_waiting(context):
        return Writes(note_delay(""))
    return await poll_again("the vault is reading the disks")


async def end_copy(context: StepContext, backup: str) -> Outcome:
    """Have the vault end a copy. It keeps what it has for the next one."""
    if await SourceCalls(context).has_ended(backup):
        return Done(note_delay(""))
    return await poll_again("the vault does not respond")
