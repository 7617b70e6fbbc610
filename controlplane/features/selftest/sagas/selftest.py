"""Runs a self-test: one check after the other, with a small VM on each node and pool.

A failed check is a result, not a failed step: the other checks still run. The leader drives the
test and its cleanup from the journal, so neither depends on a client or on one replica.
``selftest_checks.py`` has what each check does.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from controlplane.commands.sagas import unchanged
from controlplane.commands.selftest_journal import (
    CurrentCheck,
    current_check,
    describe,
    journal_of,
    start_clock,
)
from controlplane.features.selftest.commands import (
    delete_image,
    delete_vm,
    expire_backups,
    record_result,
    set_notes,
)
from controlplane.features.selftest.sagas.steps import (
    TIMED_OUT,
    CheckFailed,
    CheckSkipped,
    advance_check,
    refusal_of,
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
from shared.derived.problems import problem
from shared.derived.vm_properties import nodes_of
from shared.journals.selftests import SELFTEST, CheckKind, CheckState, SelftestCase
from shared.model import Node, NodeState, Vm
from shared.records.backups import BackupSeries, BackupTarget, series_id
from shared.records.images import Image, ImageState
from shared.runtime.timeouts import TIMEOUT_FACTOR

# Parameters.

# A check takes seconds. This is longer than the limits of its operation's steps, and than a TCP
# connection to a port that drops packets: their errors say more than a timeout does.
CHECK_LIMIT = timedelta(minutes=5) * TIMEOUT_FACTOR
# A node deletes a VM within seconds. The cleanup goes on afterwards, and says what it waits for.
CLEANUP_LIMIT = timedelta(minutes=1) * TIMEOUT_FACTOR

# Actions and undos, in the order of the steps.


async def _await_image(context: StepContext) -> Outcome:
    image = context.state.find(Image, journal_of(context.operation).image)
    if image is not None and image.state is ImageState.READY:
        return Done(start_clock)
    if image is None:
        why = "it was deleted"
    elif image.fault is not None:
        why = describe(image.fault)
    elif context.is_over_limit(CHECK_LIMIT):
        why = "a majority of the replicas did not copy it in time: see novacron doctor"
    else:
        return Waits("the replicas are copying the test image")
    raise StepFailed(problem("selftest_failed", f"the test image is not usable: {why}"))


async def _run_checks(context: StepContext) -> Outcome:
    journal = journal_of(context.operation)
    current = current_check(journal)
    if current is None:
        return Done(unchanged)
    # Time without a leader does not count.
    elapsed = context.parts.clock.now() - max(journal.since, context.parts.since)
    is_deletion = current.check.kind is CheckKind.DELETE
    limit = CLEANUP_LIMIT if is_deletion else CHECK_LIMIT
    try:
        outcome = (
            _delete(context, current) if is_deletion else await advance_check(context, current)
        )
    except CheckSkipped as skipped:
        return Writes(record_result(current, CheckState.SKIPPED, detail=str(skipped)))
    except CheckFailed as failed:
        return Writes(record_result(current, CheckState.FAILED, failed.code, str(failed)))
    if outcome is None:
        return Writes(record_result(current, CheckState.PASSED, detail=current.check.detail))
    if isinstance(outcome, Waits) and elapsed > limit:
        detail = f"no result after {limit.total_seconds():.0f} s: {outcome.why}"
        return Writes(record_result(current, CheckState.FAILED, TIMED_OUT, detail))
    return outcome


async def _clean_up(context: StepContext) -> Outcome:
    """Delete what the journal names, however long its node takes; the image goes last."""
    run, journal = context.operation, journal_of(context.operation)
    outcome = _remove_vms(context, journal.cases)
    if isinstance(outcome, Waits):
        notes = (f"the cleanup continues in the background: {outcome.why}",)
        is_news = context.is_over_limit(CLEANUP_LIMIT) and run.notes != notes
        return Writes(set_notes(notes)) if is_news else outcome
    if outcome is not None:
        return outcome
    if context.state.find(Image, journal.image) is None:
        return Done(set_notes(()))
    if refusal := refusal_of(context, delete_image):
        return Done(set_notes((f"the test image was not deleted: {refusal}",)))
    return Writes(delete_image)


async def _judge(context: StepContext) -> Outcome:
    """Fail the operation unless a check has passed and none has failed."""
    cases = journal_of(context.operation).cases
    states = [check.state for case in cases for check in case.checks]
    if failed := states.count(CheckState.FAILED):
        detail = f"{failed} of {len(states)} checks failed"
    elif CheckState.PASSED not in states:
        detail = "all checks were skipped"
    else:
        return Done(unchanged)
    report = f"novacron cluster selftest --show {context.operation.id}"
    raise StepFailed(problem("selftest_failed", f"{detail}: see {report}"))


# The workflow.

SELFTESTING = Saga(
    kind=SELFTEST,
    steps=(
        # Guards against objects that stay after a cancellation: this step has begun in the
        # transaction that creates the first one, so its undo always runs.
        Step(name="image", action=_await_image, undo=_clean_up),
        # Guards against a check that starts twice: its operation and the journal's entry are one
        # transaction, and the guest's answer to a repeated question is the same.
        Step(name="check", action=_run_checks, why="the undo of image deletes the VMs"),
        Step(name="clean", action=_clean_up, why="it only deletes"),
        Step(name="judge", action=_judge, why="the results remain true"),
    ),
)

# Parts of the actions.


def _delete(context: StepContext, current: CurrentCheck) -> Waits | Writes | None:
    if not current.case.vm:
        raise CheckSkipped("no test VM was created")
    return _remove_vms(context, (current.case,))


def _remove_vms(context: StepContext, cases: Iterable[SelftestCase]) -> Waits | Writes | None:
    """Return the next step in deleting the VMs and backups of cases; None once that is done."""
    state, waits = context.state, None
    for vm_id in (vm_id for case in cases for vm_id in (case.vm, case.restored_vm) if vm_id):
        vm = state.find(Vm, vm_id)
        if vm is not None and not vm.deleting:
            refusal = refusal_of(context, delete_vm(vm_id))
            if not refusal:
                return Writes(delete_vm(vm_id))
            waits = waits or Waits(refusal)
        elif vm is not None:
            waits = waits or Waits(_awaited_deletion(context, vm))
        else:
            # In every target: a backup plan may have backed the VM up, too.
            for target in state.all_of(BackupTarget):
                series = state.find(BackupSeries, series_id(vm_id, target.record.id))
                if series is not None and not series.expired:
                    return Writes(expire_backups(series.id))
    return waits


def _awaited_deletion(context: StepContext, vm: Vm) -> str:
    nodes = (context.state.find(Node, node_id) for node_id in nodes_of(vm))
    names = ", ".join(
        node.name if node.state is NodeState.READY else f"{node.name} (unreachable)"
        for node in nodes
        if node is not None
    )
    why = "" if vm.status.fault is None else f": {vm.status.fault.detail}"
    return f"VM {vm.name} has not been deleted from {names}{why}"
