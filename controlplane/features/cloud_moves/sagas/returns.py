"""Defines the saga that stops a moved VM's instance, and frees its original.

No data is copied. One transaction, right after the provider has said that the instance is off,
frees the original and holds the VM at the cloud. A failure before it starts the instance again.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.sagas import note_delay, unchanged
from controlplane.features.cloud_moves import rules
from controlplane.features.cloud_moves.commands.returns import (
    RETURN,
    hand_back,
    journal_of,
    restart_instance,
    unproven,
)
from controlplane.features.cloud_moves.sagas.departure import checked
from controlplane.features.clouds.billing import instance_of
from controlplane.features.clouds.sagas import CloudCalls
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
from controlplane.sagas.vault_jobs import await_answer, poll_again
from shared.derived.problems import problem
from shared.errors import CloudRefused, Unavailable
from shared.journals.cloud_moves import Moved
from shared.model import Vm
from shared.providers.port import Instance
from shared.records.clouds import Cloud

# How long the provider may fail to answer. Neither guest runs meanwhile.
UNREACHABLE_LIMIT = timedelta(minutes=2)
# Longer than a shutdown at a cloud waits for its result.
STOPPING_LIMIT = timedelta(minutes=20)
# Its own errors may name the account.
_SILENT = "the provider does not answer"


def _moved(context: StepContext) -> Moved:
    original = context.state.find(Vm, context.operation.target)
    if original is None or original.moved is None:
        raise StepFailed(problem("not_found", "the original was deleted"))
    return original.moved


async def _stop(context: StepContext) -> Outcome:
    """Wait for the shutdown that the request has begun, or that was in progress."""
    journal, request = (
        journal_of(context.operation),
        context.state.newest_operation_on(_moved(context).vm),
    )
    if journal.child and (fault := context.error_of(journal.child)) and fault.code != "superseded":
        raise StepFailed(fault)
    if request is not None and not journal.confirmed:
        return Waits(f"{request.id} waits for the provider")
    return Done(unchanged)


async def _undo_stop(context: StepContext) -> Outcome:
    """Wait for the shutdown: a provider refuses to start an instance that is stopping."""
    child = journal_of(context.operation).child
    if child in context.state.operations and not context.is_over_limit(STOPPING_LIMIT):
        return Waits(f"{child} waits for the provider")
    return Done(restart_instance)


async def _free(context: StepContext) -> Outcome:
    """Ask the provider, and free the original in the same step: a new leader asks again."""
    moved, is_confirmed = _moved(context), journal_of(context.operation).confirmed
    there, cloud = context.state.find(Vm, moved.vm), context.state.find(Cloud, moved.cloud)
    instance_id = moved.instance if there is None else instance_of(there).id
    own: list[Instance] = []
    if cloud is not None:
        calls = CloudCalls(context, cloud)
        if why := calls.why_start_may_arrive(instance_id):
            return await poll_again(why) if context.operation.notes else Writes(note_delay(why))
        try:
            # A listing may omit it, and is older than the answer about its id.
            seen = {instance.id: instance for instance in await calls.api.instances()}
            if instance_id and (found := await calls.api.instance(instance_id)) is not None:
                seen[instance_id] = found
            own = rules.instances_of(moved, instance_id, seen.values())
        except (Unavailable, CloudRefused) as error:
            if not is_confirmed:
                if waits := await await_answer(context, Unavailable(_SILENT), UNREACHABLE_LIMIT):
                    return waits
                raise StepFailed(problem("cloud_unreachable", unproven(moved, _SILENT))) from error
    return Done(checked(context, hand_back(own)))


RETURNING = Saga(
    kind=RETURN,
    steps=(
        Step(name="stop", action=_stop, undo=_undo_stop),
        Step(name="free", action=_free, why="it is one transaction, and the last"),
    ),
)
