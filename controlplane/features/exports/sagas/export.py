"""The saga that opens a VM's disks, so that a replica can read them. Captures use its steps, too.

The node opens the disks as for a backup, but makes and deletes no checkpoint. Only the reading
replica knows whether all frames have arrived, so only its report ends the transfer with success.
"""

from __future__ import annotations

from datetime import timedelta

from controlplane.commands.node.drains import DRAIN
from controlplane.commands.sagas import unchanged
from controlplane.features.exports.commands.exports import (
    EXPORT,
    TRANSFER,
    cancel_for_drain,
    claim_source,
    export_blocker,
    free_source,
    journal_of,
    note_exported,
    note_opened,
    reason_to_queue,
    why_changed,
)
from controlplane.sagas.context import Done, Outcome, Saga, Step, StepContext, StepFailed, Writes
from controlplane.sagas.vault_jobs import ask_node, poll_again
from shared.derived.maintenance import work_ban
from shared.derived.problems import problem
from shared.derived.vm_properties import attempt_generation
from shared.errors import Disconnected, NovacronError, StateConflict
from shared.journals.migration import DrainJournal
from shared.messages.backup_orders import STALL_LIMIT_S, BackupJobState, EndExport, OpenExport
from shared.messages.vault import Stage
from shared.model import AttemptState, Node, Problem, Vm
from shared.records.images import Image, ImageState
from shared.runtime.timeouts import TIMEOUT_FACTOR

# Parameters.

# Long enough for a node to reboot.
UNREACHABLE_LIMIT = timedelta(minutes=5)
# The node waits this long for files that are being merged.
OPEN_LIMIT = timedelta(minutes=10) * TIMEOUT_FACTOR
# A node that does not answer closes the disks by itself, after STALL_LIMIT_S or at its restart.
CLOSE_LIMIT = timedelta(seconds=60) * TIMEOUT_FACTOR

# Actions and undos, in the order of the steps.


async def _admit(context: StepContext) -> Outcome:
    """Wait until the VM and a slot on its node are free, and claim both."""
    vm = _source(context)
    ban = work_ban(context.state.find(Node, vm.status.node or ""))
    if why := export_blocker(vm) or why_changed(vm, journal_of(context.operation)) or ban:
        raise StepFailed(problem(StateConflict.code, f"cannot read {vm.name!r}: {why}"))
    if _is_drained(context, vm):
        return Writes(cancel_for_drain)
    _check_node(context, vm.status.node or "")
    operations = (context.state.operations[saga].record for saga in context.state.saga_ids())
    if why := reason_to_queue(vm, operations):
        return await poll_again(why)
    if not context.nodes.trusts(vm.status.node or ""):
        return await poll_again("the VM's node is not connected")
    return Done(claim_source)


async def _release(context: StepContext) -> Outcome:
    return Done(free_source)


async def _open(context: StepContext) -> Outcome:
    """Wait until the node has opened the disks."""
    vm = _claimed(context)
    if _is_drained(context, vm):
        return Writes(cancel_for_drain)
    # The claim makes the node conclude a pivot at once.
    job = await _poll_node(context, vm, is_open=False) if vm.disks.pivot is None else None
    if job is not None and job.problem is not None:
        raise StepFailed(job.problem)
    if job is not None and job.stage is Stage.WORKING:
        return Done(note_opened(job))
    if context.is_over_limit(OPEN_LIMIT):
        why = "the VM's node did not open the disks in time"
        raise StepFailed(problem("disks_not_opened", why, retryable=True))
    return await poll_again("the node is opening the disks", is_urgent=job is not None)


async def _close(context: StepContext) -> Outcome:
    return Done(unchanged) if await _is_closed(context) else await poll_again("the disks are open")


async def _transfer(context: StepContext) -> Outcome:
    """Wait for the report of the replica that reads the disks."""
    if journal_of(context.operation).is_read:
        return Done(unchanged)
    vm = _claimed(context)
    if _is_drained(context, vm):
        return Writes(cancel_for_drain)
    job = await _poll_node(context, vm, is_open=True)
    # When one end fails, the other sees only a lost connection.
    if job is not None and job.problem is not None and job.problem.code != Disconnected.code:
        raise StepFailed(job.problem)
    check_reader(context)
    if job is not None:
        context.report_progress(job.bytes_done, job.bytes_total)
    return await poll_again("the disks are being read")


async def close_and_release(context: StepContext) -> Outcome:
    if not await _is_closed(context):
        return await poll_again("the disks are open")
    return Done(free_source if journal_of(context.operation).images else note_exported)


# The workflow.

READING_STEPS = (
    # Guards against a concurrent migration or disk change: the transaction checks the VM again, and
    # the claim locks both out afterwards.
    Step(name="admit", action=_admit, undo=_release),
    Step(name="open", action=_open, undo=_close),
    # Guards against a restarted agent, which would open the disks at another moment, and against a
    # reader that is gone.
    Step(name=TRANSFER, action=_transfer, why="it only reads"),
    Step(name="close", action=close_and_release, why="the undos of open and admit do the same"),
)
EXPORTING = Saga(kind=EXPORT, steps=READING_STEPS)

# Parts of the actions.


def check_reader(context: StepContext) -> None:
    """Raise StepFailed if the reading replica has failed or is gone, or if none has begun."""
    journal = journal_of(context.operation)
    if journal.error is not None:
        code, why = journal.error
        raise StepFailed(problem(code, why, retryable=code == "export_failed"))
    if journal.reader and journal.reader not in context.parts.addresses():
        raise StepFailed(_failed("the replica that read the disks has stopped"))
    if not journal.reader and context.is_over_limit(timedelta(seconds=STALL_LIMIT_S)):
        raise StepFailed(_failed(f"nobody has read the disks for {STALL_LIMIT_S / 60:.0f} min"))


def _failed(why: str) -> Problem:
    return problem("export_failed", f"{why}: try again", retryable=True)


def images_of(context: StepContext) -> list[Image]:
    """Return a capture's images. Raises StepFailed if one was deleted or lost."""
    found = (context.state.find(Image, image) for image in journal_of(context.operation).images)
    images = [image for image in found if image is not None]
    if len(images) < len(journal_of(context.operation).images):
        raise StepFailed(problem("not_found", "an image was deleted before it was ready"))
    if any(image.state is ImageState.FAILED for image in images):
        why = "a replica has lost an image before the others had it: try again"
        raise StepFailed(problem("content_lost", why, retryable=True))
    return images


def _source(context: StepContext) -> Vm:
    """Return the VM to read. Raises StepFailed if it, or an image to write, was deleted."""
    images_of(context)
    vm = context.state.find(Vm, journal_of(context.operation).source)
    if vm is None:
        raise StepFailed(problem("not_found", "the VM was deleted"))
    return vm


def _claimed(context: StepContext) -> Vm:
    """Return the claimed VM. Raises StepFailed if the claim or its node is lost."""
    vm, journal = _source(context), journal_of(context.operation)
    _check_node(context, journal.node)
    if vm.status.backup is None or vm.status.backup.operation != context.operation.id:
        raise StepFailed(problem("claim_lost", "the VM is no longer claimed by this operation"))
    if why := why_changed(vm, journal):
        raise StepFailed(problem(StateConflict.code, f"cannot read {vm.name!r}: {why}"))
    return vm


def _check_node(context: StepContext, node_id: str) -> None:
    """Raise StepFailed if the VM's node is off, or has been unreachable for too long."""
    node = context.state.find(Node, node_id)
    if node is None or node.is_off:
        why = "the VM's node is off: try again when the VM has a node"
        raise StepFailed(problem("node_lost", why, retryable=True))
    if node.unreachable_since is not None:
        since = max(node.unreachable_since, context.operation.created_at, context.parts.since)
        if context.parts.clock.now() - since > UNREACHABLE_LIMIT:
            why = "the VM's node is unreachable: try again when it is online"
            raise StepFailed(problem("node_lost", why, retryable=True))


def _is_drained(context: StepContext, vm: Vm) -> bool:
    """Return whether a drain wants to move the VM, which the claim would prevent."""
    state = context.state
    drains = (state.operations[op].record for op in state.operation_ids_on(vm.status.node or ""))
    return any(
        drain.kind == DRAIN
        and not drain.undoing
        and isinstance(drain.saga, DrainJournal)
        and vm.id not in drain.saga.skip
        for drain in drains
    )


async def _poll_node(context: StepContext, vm: Vm, *, is_open: bool) -> BackupJobState | None:
    """Start or poll the node's job. Returns None without an answer. Raises StepFailed."""
    journal, attempt = journal_of(context.operation), vm.status.attempt
    runs = attempt is not None and attempt.state is AttemptState.RUNNING
    order = OpenExport(
        work=context.operation.id,
        vm=vm.id,
        domain_name=vm.domain_name,
        generation=attempt_generation(vm) if runs else 0,
        spec=vm.spec,
        disks=vm.disks,
        selected=journal.disks,
        is_open=is_open,
    )
    try:
        return await ask_node(context, journal.node, order)
    except StepFailed:
        raise
    except NovacronError:
        return None


async def _is_closed(context: StepContext) -> bool:
    """Ask the node to close the disks; return False if the request must be repeated."""
    journal = journal_of(context.operation)
    vm = context.state.find(Vm, journal.source)
    is_gone = context.is_off(journal.node) or journal.node not in context.state.nodes
    if vm is None or is_gone or context.is_over_limit(CLOSE_LIMIT):
        return True
    order = EndExport(work=context.operation.id, vm=vm.id, domain_name=vm.domain_name)
    try:
        return (await ask_node(context, journal.node, order)).stage is Stage.DONE
    except NovacronError as error:
        return isinstance(error, StepFailed)
