"""Makes a clone: a snapshot keeps the original's files unchanged while a node copies them.

The original's guest writes to new files meanwhile, and loses nothing whatever dies. The clone
cannot start before one transaction says that its copies are whole; every undo deletes it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from datetime import timedelta

from controlplane.commands.clone.clones import (
    CLONE,
    bind,
    check_cloneable,
    free_original,
    give_up,
    has_same_disks,
    hold_original,
    image_faults,
    is_held,
    journal_of,
    name_files,
    placed,
    reason_to_queue,
    release_clone,
)
from controlplane.commands.clone.temporary_snapshots import temporary_snapshot
from controlplane.commands.sagas import note, unchanged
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
from controlplane.sagas.file_jobs import copy_files, order_files
from controlplane.sagas.vault_jobs import poll_again
from shared.derived.problems import problem
from shared.derived.unpinned_vms import UEFI_READ_WITHIN, tie_by_uefi
from shared.derived.vm_properties import PLACED, condition, disks_change, written_files
from shared.errors import FieldError, NotFound, StateConflict, Unavailable
from shared.messages.file_orders import EndFileFetch, FetchFiles, FileCopy, WithdrawFiles
from shared.messages.vault import Stage
from shared.model import AttemptState, Node, NodeState, Power, Problem, Vm
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import Firmware
from shared.runtime.timeouts import TIMEOUT_FACTOR

# Parameters.

# There was room when the request came; what has taken it since may be gone again by then.
PLACE_LIMIT = timedelta(minutes=1)
# A node that rebooted is back by then, and the copying begins again.
SILENT_LIMIT = timedelta(minutes=10)
# Most guests run within seconds. The clone is whole, whatever keeps this one from running.
START_LIMIT = timedelta(minutes=5) * TIMEOUT_FACTOR
# A node that answers has dropped the snapshot by then; any other does so later.
DROP_LIMIT = timedelta(seconds=30) * TIMEOUT_FACTOR

# Actions and undos, in the order of the steps.


async def _place(context: StepContext) -> Outcome:
    """Wait for the scheduler's choice, or bind the clone to the node that its user has named."""
    clone, named = _clone(context), journal_of(context.operation).node
    if clone.status.node is not None:
        node = context.state.nodes[clone.status.node].record
        if why := "; ".join(image_faults(clone, node.shared_pools)):
            raise StepFailed(problem("unschedulable", why))
        return Done(placed)
    if context.is_over_limit(PLACE_LIMIT) or (named and named not in context.state.nodes):
        known = condition(clone, PLACED)
        why = "the node cannot take the clone any more" if known is None else known.message
        raise StepFailed(problem("unschedulable", why, retryable=True))
    if named:
        return Writes(bind(context.parts.capacity.check))
    return Waits("no node has been chosen yet")


async def _forget(context: StepContext) -> Outcome:
    return Done(give_up)


async def _snapshot(context: StepContext) -> Outcome:
    """Claim the original when its turn has come, and wait until its node has taken the snapshot."""
    journal = journal_of(context.operation)
    if journal.temporary:
        original = _held_original(context)
        if disks_change(original):
            return Waits("the original's node has not taken the snapshot yet")
        if temporary_snapshot(original) is None:
            why = "the original's node has refused the snapshot: see the agent's log there"
            raise StepFailed(original.status.fault or problem("disks_refused", why))
        return Done(name_files)
    clone, original = _clone(context), _original(context)
    try:
        check_cloneable(original, journal.snapshot)
    except (NotFound, StateConflict) as error:
        raise StepFailed(problem(error.code, str(error))) from error
    _check_nodes(context, clone, original.status.node or "")
    operations = (stored.record for stored in context.state.operations.values())
    if why := reason_to_queue(original, context.operation, operations):
        return Waits(why)
    if not has_same_disks(original, clone, journal.snapshot):
        why = f"the disks of {original.name!r} have changed since the request: clone it again"
        raise StepFailed(problem(StateConflict.code, why))
    return Writes(hold_original)


async def _let_go(context: StepContext) -> Outcome:
    return Done(free_original)


async def _copy(context: StepContext) -> Outcome:
    """Have the clone's node copy the files, until all are compared and flushed."""
    journal, clone = journal_of(context.operation), _clone(context)
    original = _unchanged_original(context)
    files = tuple(_copies(context, original, clone))
    order = FetchFiles(work=context.operation.id, vm=clone.id, files=files)
    try:
        work = await copy_files(context, journal.source, journal.node, order)
    except Unavailable as away:
        return await poll_again(str(away))
    except StepFailed as failed:
        raise StepFailed(_copy_fault(context, failed.problem)) from failed
    if work.stage is Stage.DONE:
        return Done(unchanged)
    context.report_progress(work.bytes_done, work.bytes_total)
    return await poll_again("the disks are being copied")


async def _stop_copying(context: StepContext) -> Outcome:
    """Wait until the clone's node writes no more, so that no file follows the clone's deletion.

    The original does not wait for that.
    """
    if journal_of(context.operation).temporary:
        return Writes(free_original)
    if why := await _end_copy(context):
        return await poll_again(why)
    return Done(unchanged)


async def _use(context: StepContext) -> Outcome:
    """Make the copies the clone's disks, with the original's UEFI variables."""
    original = _unchanged_original(context)
    if why := await _end_copy(context):
        return await poll_again(why)
    source = context.state.nodes[journal_of(context.operation).source].record
    is_uefi = original.spec.boot.firmware is Firmware.UEFI
    unread = is_uefi and tie_by_uefi(original, source, context.parts.clock.now())
    if unread and not context.is_over_limit(UEFI_READ_WITHIN):
        return await poll_again("the original's agent has not read its UEFI variables yet")
    return Done(release_clone)


async def _run(context: StepContext) -> Outcome:
    """Wait until the clone's guest runs, and the disks of both VMs can be changed again."""
    vm = context.state.find(Vm, context.operation.target)
    original = context.state.find(Vm, journal_of(context.operation).original)
    is_dropped = original is None or original.status.backup or not disks_change(original)
    if not is_dropped and not context.is_over_limit(DROP_LIMIT):
        return Waits("the original's node has not dropped the snapshot yet")
    if vm is None or vm.deleting:
        return Done(unchanged)
    runs = vm.status.attempt is not None and vm.status.attempt.state is AttemptState.RUNNING
    if (runs or vm.spec.power is Power.STOPPED) and not disks_change(vm):
        return Done(unchanged)
    if context.is_over_limit(START_LIMIT):
        why = "" if vm.status.fault is None else f" ({vm.status.fault.detail})"
        return Done(note(f"its disks are copied, but its guest does not run yet{why}"))
    return Waits("the clone's node has not reported on it yet")


# The workflow.

CLONING = Saga(
    kind=CLONE,
    steps=(
        # Guards against a snapshot for a clone that no node can take.
        Step(name="place", action=_place, undo=_forget),
        # Guards against merges and deletions of the files: the claim and the snapshot keep them.
        Step(name="snapshot", action=_snapshot, undo=_let_go),
        # Guards against a start from disks that are not whole: the clone keeps its claim.
        Step(name="copy", action=_copy, undo=_stop_copying),
        # Guards against a clone that lost its node: the transaction compares that.
        Step(name="use", action=_use, why="it is one transaction", no_return=True),
        Step(name="run", action=_run, why="the clone is whole, whether its guest runs or not"),
    ),
)

# Parts of the actions.


def _clone(context: StepContext) -> Vm:
    """Return the clone. Raises StepFailed if it is gone."""
    vm = context.state.find(Vm, context.operation.target)
    if vm is None or vm.deleting or not is_held(vm, context.operation):
        raise StepFailed(problem("not_found", "the clone was deleted"))
    return vm


def _original(context: StepContext) -> Vm:
    """Return the original. Raises StepFailed if it is gone."""
    vm = context.state.find(Vm, journal_of(context.operation).original)
    if vm is None or vm.deleting:
        raise StepFailed(problem("not_found", "the original was deleted"))
    return vm


def _held_original(context: StepContext) -> Vm:
    """Return the claimed original. Raises StepFailed if a VM or a node is gone."""
    original, source = _original(context), journal_of(context.operation).source
    _check_nodes(context, _clone(context), source)
    if original.status.node != source or not is_held(original, context.operation):
        raise StepFailed(problem("node_lost", "the original has left its node", retryable=True))
    return original


def _unchanged_original(context: StepContext) -> Vm:
    """Return the claimed original. Raises StepFailed, too, if others have changed what is read."""
    original, files = _held_original(context), journal_of(context.operation).files
    snapshot = temporary_snapshot(original)
    written = {each.name for each in written_files(original.id, original.spec, original.disks)}
    is_written = any(written.intersection(each.files) for each in files)
    if snapshot is None or snapshot.files != files or is_written:
        why = "the original's files were merged while they were read: clone it again"
        raise StepFailed(problem("clone_failed", why, retryable=True))
    return original


def _check_nodes(context: StepContext, clone: Vm, source: str) -> None:
    """Raise StepFailed if the clone's or the original's node is gone. Members see no nodes."""
    node_id = journal_of(context.operation).node
    for whose, each in (("original", source), ("clone", node_id)):
        node = context.state.find(Node, each)
        if node is None or node.is_off or (whose == "clone" and clone.status.node != each):
            raise StepFailed(problem("node_lost", f"the {whose}'s node was lost", retryable=True))
        silent_for = context.parts.clock.now() - max(node.state_since, context.parts.since)
        if node.state is NodeState.SILENT and silent_for > SILENT_LIMIT:
            why = f"the {whose}'s node stopped answering"
            raise StepFailed(problem("node_unreachable", why, retryable=True))


def _copies(context: StepContext, original: Vm, clone: Vm) -> Iterator[FileCopy]:
    """Yield the copy of each file, the lowest of a disk first."""
    read = {each.disk: each.files for each in journal_of(context.operation).files}
    pools = {disk.name: disk.pool for disk in original.spec.disks}
    images = {each.disk: each.image for each in clone.origins}
    for disk, made_of in zip(clone.spec.disks, clone.disks.files, strict=True):
        original_below = below = None
        for name, copy in zip(read[disk.name], made_of.files, strict=True):
            yield FileCopy(
                original=PoolFile(pool=pools[disk.name], name=name),
                copy=PoolFile(pool=disk.pool, name=copy),
                below=below,
                original_below=original_below,
                image=images.get(disk.name) if below is None else None,
            )
            original_below, below = name, copy


def _copy_fault(context: StepContext, fault: Problem) -> Problem:
    """Return why the copying has failed; the node's own words are for those who see nodes."""
    node = context.state.find(Node, journal_of(context.operation).node)
    said = FieldError(f"/nodes/{'' if node is None else node.name}", fault.code, fault.detail)
    why = "the disks could not be copied, and the original is unchanged: clone it again"
    return problem("clone_failed", why, errors=(said,), retryable=True)


async def _end_copy(context: StepContext) -> str:
    """End the work of both nodes; returns why the clone's may still write, or an empty string.

    An offer that the original's node keeps ends by itself.
    """
    work, journal = context.operation, journal_of(context.operation)
    why = ""
    if journal.node in context.state.nodes and not context.is_off(journal.node):
        try:
            order = EndFileFetch(work=work.id, vm=work.target)
            if (await order_files(context, journal.node, order)).stage is not Stage.DONE:
                why = "the clone's node is ending the copying"
        except (Unavailable, StepFailed) as error:
            why = str(error)
    if journal.source != journal.node:
        with contextlib.suppress(Unavailable, StepFailed):
            await order_files(context, journal.source, WithdrawFiles(work=work.id, vm=work.target))
    return why
