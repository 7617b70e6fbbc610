"""The saga that rolls an import back: it stops the imported VM and starts the old guest.

The *old guest* is the original at the source hypervisor. No data is copied back to it.

The two guests must never run together. One transaction, in the step ``stop``, bars the imported VM
from starting, once its guest is proven to have stopped. A failure before this transaction restarts
the imported VM if it was running. After it, a failure leaves the imported VM stopped, and the error
tells the user how to start the old guest manually.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.sagas import note_delay
from controlplane.commands.stop_proof import LATE_START_MAX, why_not_ended
from controlplane.features.imports.commands.copies import note_failure
from controlplane.features.imports.commands.rollback import (
    fail_with_instructions,
    hand_back,
    journal_of,
    note_rolled_back,
    restart_imported_vm,
    stop_imported_vm,
)
from controlplane.features.imports.commands.status import BACK, why_old_cannot_start
from controlplane.features.imports.sagas.source_jobs import SourceCalls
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
from controlplane.sagas.vault_jobs import await_answer
from shared.derived.live_changes import has_open_attempt
from shared.derived.problems import problem, problem_of
from shared.derived.source_commands import to_start
from shared.derived.states import vm_phase
from shared.errors import Unavailable
from shared.messages.source_calls import ListVms
from shared.model import Power, Vm, VmPhase
from shared.records.imports import Import, SourceKind

# How long to wait for the source at first. Short: nothing is stopped yet, and a user is waiting.
ASK_LIMIT = timedelta(seconds=30)
# Added to the guest's shutdown timeout, to outlast a delayed start and the node's report.
STOP_LIMIT = LATE_START_MAX + timedelta(minutes=1)
# How long to try to start the old guest: long enough for the source to reboot.
RELEASE_LIMIT = timedelta(minutes=10)


async def _check_source(context: StepContext) -> Outcome:
    """Check that the source is reachable and could start the old VM."""
    calls = SourceCalls(context)
    if calls.source.kind is SourceKind.FILES:
        return Done(note_delay(""))
    try:
        key, uuid = calls.record.key, calls.record.blueprint.uuid
        request = ListVms(place=calls.place, wanted=(key,), for_rollback=True, uuid=uuid)
        found = await calls.vm(request)
    except Unavailable as unavailable:
        if waits := await await_answer(context, unavailable, ASK_LIMIT):
            return waits
        raise StepFailed(problem_of(unavailable)) from unavailable
    if why := why_old_cannot_start(calls.record, found):
        raise StepFailed(problem("source_failed", why))
    return Done(note_delay(""))


async def _give_up(context: StepContext) -> Outcome:
    return Done(note_failure)


async def _stop(context: StepContext) -> Outcome:
    """Shut the imported VM down, and bar it from starting once it is proven to have stopped."""
    journal, vm = (
        journal_of(context.operation),
        context.state.find(Vm, SourceCalls(context).record.vm),
    )
    is_over = context.is_over_limit(timedelta(seconds=journal.shutdown_s) + STOP_LIMIT)
    if not journal.asked:
        if vm is not None and vm.status.migration is not None:
            why = f"{vm.status.migration.operation} is migrating the VM: retry when it has finished"
            raise StepFailed(problem("state_conflict", why))
        if is_over:
            why = "the imported VM cannot be shut down now: see novacron vm show, then retry"
            raise StepFailed(problem("state_conflict", why, retryable=True))
        return Writes(stop_imported_vm)
    if vm is not None and journal.was_running and vm.spec.power is not Power.STOPPED:
        raise StepFailed(problem("superseded", "a user started the imported VM again"))
    if not (why := why_not_ended(context.state, vm, context.parts.clock.now())):
        return Done(hand_back)
    if is_over:
        detail = (
            f"the source VM was not started, because the imported VM may still be running ({why}): "
            "bring its node back online, or confirm that it is off (novacron node confirm-off)"
        )
        raise StepFailed(problem("node_unreachable", detail, retryable=True))
    # Neither guest runs during this wait, which can take minutes, so show the reason to the user.
    has_ended = vm is not None and vm_phase(vm) is VmPhase.STOPPED
    if has_ended and why not in context.operation.notes:
        return Writes(note_delay(why))
    return Waits(why)


async def _undo_stop(context: StepContext) -> Outcome:
    """Wait for a guest that is shutting down, which would otherwise stay off."""
    journal = journal_of(context.operation)
    record = context.state.find(Import, context.operation.target)
    vm = None if record is None else context.state.find(Vm, record.vm)
    if vm is not None and journal.was_running and vm.spec.power is Power.STOPPED:
        limit = timedelta(seconds=journal.shutdown_s) + STOP_LIMIT
        if has_open_attempt(vm) and not context.is_over_limit(limit):
            return Waits("its node has not confirmed that the guest has stopped")
    return Done(restart_imported_vm)


async def _start_old(context: StepContext) -> Outcome:
    """Unlock the old VM and start it."""
    calls = SourceCalls(context)
    by_hand = to_start(calls.source, calls.record)
    if calls.source.kind is SourceKind.FILES:
        return Done(note_rolled_back(f"the imported VM is no longer running: {by_hand}"))
    try:
        await calls.release(start=True)
    except (Unavailable, StepFailed) as error:
        advice = f"to start the source VM manually, {by_hand}"
        waits = await await_answer(context, error, RELEASE_LIMIT, advice)
        return waits or Writes(fail_with_instructions(str(error)))
    return Done(note_rolled_back(""))


ROLLING_BACK = Saga(
    kind=BACK,
    steps=(
        # Guards against needless downtime: the source is checked before the imported VM is stopped.
        Step(name="ask", action=_check_source, undo=_give_up),
        # Guards against both guests running: the transaction checks the proof again, and sets a
        # hold on the imported VM that refuses every later start.
        Step(name="stop", action=_stop, undo=_undo_stop, no_return=True),
        Step(name="start", action=_start_old, why="the source VM may have been started"),
    ),
)
