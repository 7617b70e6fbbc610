"""Takes an imported VM back: stops its guest here, and starts the old one.

One transaction, that of ``stop``, takes the right to start from the VM here, once its guest is
proven to have ended. Whatever fails before that starts it here again; nothing does afterwards.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.sagas import note_delay
from controlplane.commands.stop_proof import LATE_START_MAX
from controlplane.features.imports.commands.copies import note_failure
from controlplane.features.imports.commands.rollback import (
    hand_back,
    is_back,
    journal_of,
    leave_to_a_person,
    run_here_again,
    stop_here,
    why_not_ended,
)
from controlplane.features.imports.commands.status import BACK, why_no_return
from controlplane.features.imports.sagas.source_jobs import SourceCalls, waited_for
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
from shared.derived.problems import problem, problem_of
from shared.derived.source_commands import to_start
from shared.derived.states import vm_phase
from shared.errors import Unavailable
from shared.messages.source_calls import ListVms
from shared.model import Power, Vm, VmPhase
from shared.records.imports import SourceKind

# The guest runs here meanwhile, and somebody waits for the answer.
ASK_LIMIT = timedelta(seconds=30)
# Beyond the time that the guest has: for a start that may still come late, and for its node.
STOP_LIMIT = LATE_START_MAX + timedelta(minutes=1)
# A source that reboots is back by then.
RELEASE_LIMIT = timedelta(minutes=10)


async def _ask(context: StepContext) -> Outcome:
    """Make sure that the source answers, and could start the old VM."""
    visit = SourceCalls(context)
    if visit.source.kind is SourceKind.FILES:
        return Done(note_delay(""))
    try:
        found = await visit.vm(ListVms(place=visit.source.place, wanted=(visit.record.key,)))
    except Unavailable as away:
        if waits := await waited_for(context, away, ASK_LIMIT):
            return waits
        raise StepFailed(problem_of(away)) from away
    if why := why_no_return(visit.record, found):
        raise StepFailed(problem("source_failed", why))
    return Done(note_delay(""))


async def _give_up(context: StepContext) -> Outcome:
    return Done(note_failure)


async def _stop(context: StepContext) -> Outcome:
    """Shut the guest here down, and hand back once it is proven to have ended."""
    journal, vm = (
        journal_of(context.operation),
        context.state.find(Vm, SourceCalls(context).record.vm),
    )
    is_over = context.is_over_limit(timedelta(seconds=journal.shutdown_s) + STOP_LIMIT)
    if not journal.asked:
        if vm is not None and vm.status.migration is not None:
            why = f"{vm.status.migration.operation} migrates the VM: try again after it"
            raise StepFailed(problem("state_conflict", why))
        if is_over:
            why = "the VM here takes no shutdown at the moment: see novacron vm show, and try again"
            raise StepFailed(problem("state_conflict", why, retryable=True))
        return Writes(stop_here)
    if vm is not None and journal.was_running and vm.spec.power is not Power.STOPPED:
        raise StepFailed(problem("superseded", "somebody has started the VM here again"))
    if not (why := why_not_ended(context.state, vm, context.parts.clock.now())):
        return Done(hand_back)
    if is_over:
        detail = (
            f"the old guest was not started, since the one here may still run ({why}): bring its "
            "node back, or confirm that it is off (novacron node confirm-off)"
        )
        raise StepFailed(problem("node_unreachable", detail, retryable=True))
    # No guest runs during this wait, which can take minutes: the operation says why.
    has_ended = vm is not None and vm_phase(vm) is VmPhase.STOPPED
    if has_ended and why not in context.operation.notes:
        return Writes(note_delay(why))
    return Waits(why)


async def _run_here(context: StepContext) -> Outcome:
    return Done(run_here_again)


async def _start_old(context: StepContext) -> Outcome:
    """Unlock the old VM and start it."""
    visit = SourceCalls(context)
    by_hand = to_start(visit.source, visit.record)
    if visit.source.kind is SourceKind.FILES:
        return Done(is_back(f"nothing runs here any more: {by_hand}"))
    try:
        await visit.release(start=True)
    except (Unavailable, StepFailed) as error:
        advice = f"to start the old guest by hand, {by_hand}"
        waits = await waited_for(context, error, RELEASE_LIMIT, advice)
        return waits or Writes(leave_to_a_person(str(error)))
    return Done(is_back(""))


ROLLING_BACK = Saga(
    kind=BACK,
    steps=(
        # Guards against a guest that is stopped for nothing.
        Step(name="ask", action=_ask, undo=_give_up),
        # Guards against both guests: the transaction checks the proof again, and every later start
        # here finds the hold.
        Step(name="stop", action=_stop, undo=_run_here, no_return=True),
        Step(name="start", action=_start_old, why="the old guest may have been started"),
    ),
)
