"""Clones a VM, the *original*, by copying its disk files.

The clone's record exists from the start. The saga places the clone on a node, then claims (locks)
the original and takes a temporary snapshot. The original's guest writes to new overlays from then
on, so the clone's node can copy the backing files while the guest runs.

Invariants: the original loses no data, whatever crashes. The clone cannot start until one
transaction records its copies as complete; an undo before that deletes the clone.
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
    local_images,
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
from controlplane.sagas.file_jobs import REBOOT_LIMIT, copy_files, note_if_uncompressed, order_files
from controlplane.sagas.migration_choice import require_network
from controlplane.sagas.preflight import clone_uses_network
from controlplane.sagas.vault_jobs import poll_again
from shared.derived.problems import problem
from shared.derived.unpinned_vms import UEFI_READ_WITHIN, tie_by_uefi
from shared.derived.vm_properties import PLACED, condition, disks_change, written_files
from shared.errors import FieldError, NotFound, StateConflict, Unavailable
from shared.messages.file_orders import EndFileFetch, FetchFiles, FileCopy, WithdrawFiles
from shared.messages.queries import MigrationNetworkDown
from shared.messages.vault import Stage
from shared.model import AttemptState, Node, NodeState, Power, Problem, Vm
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import Firmware
from shared.runtime.timeouts import TIMEOUT_FACTOR

# Parameters.

# The clone fitted when it was requested. Capacity that was allocated since may be freed in this
# time.
PLACE_LIMIT = timedelta(minutes=1)
# Most guests start within seconds. After this time the saga succeeds anyway: the disks are copied.
START_LIMIT = timedelta(minutes=5) * TIMEOUT_FACTOR
# A reachable node deletes the temporary snapshot within this time; other nodes do so later.
DROP_LIMIT = timedelta(seconds=30) * TIMEOUT_FACTOR

# Actions and undos, in the order of the steps.


async def _place(context: StepContext) -> Outcome:
    """Wait for the scheduler's choice, or bind the clone to the node that its user has named."""
    clone, named = _clone(context), journal_of(context.operation).node
    if clone.status.node is not None:
        node = context.state.nodes[clone.status.node].record
        if why := "; ".join(image_faults(clone, _original(context), node.shared_pools)):
            raise StepFailed(problem("unschedulable", why))
        original = _original(context)
        source = context.state.find(Node, original.status.node or "")
        if source and clone_uses_network(context.state, original, clone, source, node):
            await require_network(context, source.id, node.id)
        return Done(placed)
    if context.is_over_limit(PLACE_LIMIT) or (named and named not in context.state.nodes):
        known = condition(clone, PLACED)
        why = "the node can no longer host the clone" if known is None else known.message
        raise StepFailed(problem("unschedulable", why, retryable=True))
    if named:
        return Writes(bind(context.parts.capacity.check))
    return Waits("no node has been chosen yet")


async def _delete_clone(context: StepContext) -> Outcome:
    return Done(give_up)


async def _snapshot(context: StepContext) -> Outcome:
    """Queue for the claim on the original, then wait until its node has taken the snapshot."""
    journal = journal_of(context.operation)
    if journal.temporary:
        original = _held_original(context)
        if disks_change(original):
            return Waits("the source VM's node has not taken the snapshot yet")
        if temporary_snapshot(original) is None:
            why = "the source VM's node has refused the snapshot: see the agent's log there"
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


async def _release_original(context: StepContext) -> Outcome:
    return Done(free_original)


async def _copy(context: StepContext) -> Outcome:
    """Poll the copy job until the clone's node has verified and flushed all files."""
    journal, clone = journal_of(context.operation), _clone(context)
    original = _unchanged_original(context)
    files = tuple(_copies(context, original, clone))
    order = FetchFiles(
        work=context.operation.id,
        vm=clone.id,
        files=files,
        mib_per_s=journal.mib_per_s,
        compress=journal.compress,
    )
    try:
        job = await copy_files(context, journal.source, journal.node, order)
    except Unavailable as away:
        return await poll_again(str(away))
    except StepFailed as failed:
        raise StepFailed(_copy_fault(context, failed.problem)) from failed
    if writes := note_if_uncompressed(context, job, journal.compress):
        return writes
    if job.stage is Stage.DONE:
        return Done(context.with_figures(unchanged))
    return await poll_again("the disks are being copied")


async def _stop_copying(context: StepContext) -> Outcome:
    """Release the original at once, then wait until the copy job has stopped.

    A job that still ran could create files after the clone has been deleted.
    """
    if journal_of(context.operation).temporary:
        return Writes(free_original)
    if why := await _end_copy(context):
        return await poll_again(why)
    return Done(context.with_figures(unchanged))


async def _use(context: StepContext) -> Outcome:
    """Make the copies the clone's disks, with the original's UEFI variables."""
    original = _unchanged_original(context)
    if why := await _end_copy(context):
        return await poll_again(why)
    source = context.state.nodes[journal_of(context.operation).source].record
    is_uefi = original.spec.boot.firmware is Firmware.UEFI
    unread = is_uefi and tie_by_uefi(original, source, context.parts.clock.now())
    if unread and not context.is_over_limit(UEFI_READ_WITHIN):
        return await poll_again("the source VM's agent has not read its UEFI variables yet")
    return Done(release_clone)


async def _run(context: StepContext) -> Outcome:
    """Wait until the clone's guest runs, and the disks of both VMs can be changed again."""
    vm = context.state.find(Vm, context.operation.target)
    original = context.state.find(Vm, journal_of(context.operation).original)
    is_dropped = original is None or original.status.backup or not disks_change(original)
    if not is_dropped and not context.is_over_limit(DROP_LIMIT):
        return Waits("the source VM's node has not deleted the snapshot yet")
    if vm is None or vm.deleting:
        return Done(unchanged)
    runs = vm.status.attempt is not None and vm.status.attempt.state is AttemptState.RUNNING
    if (runs or vm.spec.power is Power.STOPPED) and not disks_change(vm):
        return Done(unchanged)
    if context.is_over_limit(START_LIMIT):
        why = "" if vm.status.fault is None else f" ({vm.status.fault.detail})"
        return Done(note(f"its disks are copied, but its guest is not running yet{why}"))
    return Waits("the clone's node has not reported on it yet")


# The workflow.

CLONING = Saga(
    kind=CLONE,
    steps=(
        # Comes first, so that no snapshot is taken for a clone that fits on no node.
        Step(name="place", action=_place, undo=_delete_clone),
        # The claim and the snapshot prevent merges and deletions of the files to be copied.
        Step(name="snapshot", action=_snapshot, undo=_release_original),
        # The clone stays claimed, so it cannot start from incomplete disks.
        Step(name="copy", action=_copy, undo=_stop_copying),
        # Survives the loss of the clone's node: the transaction checks the binding again.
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
        raise StepFailed(problem("not_found", "the source VM was deleted"))
    return vm


def _held_original(context: StepContext) -> Vm:
    """Return the claimed original. Raises StepFailed if a VM or a node is gone."""
    original, source = _original(context), journal_of(context.operation).source
    _check_nodes(context, _clone(context), source)
    if original.status.node != source or not is_held(original, context.operation):
        raise StepFailed(problem("node_lost", "the source VM has left its node", retryable=True))
    return original


def _unchanged_original(context: StepContext) -> Vm:
    """Return the claimed original. Also raises StepFailed if the files to copy have changed."""
    original, files = _held_original(context), journal_of(context.operation).files
    snapshot = temporary_snapshot(original)
    written = {file.name for file in written_files(original.id, original.spec, original.disks)}
    is_written = any(written.intersection(disk.files) for disk in files)
    if snapshot is None or snapshot.files != files or is_written:
        why = "the source VM's files were merged while they were being read: clone it again"
        raise StepFailed(problem("clone_failed", why, retryable=True))
    return original


def _check_nodes(context: StepContext, clone: Vm, source: str) -> None:
    """Raise StepFailed if the clone's or the original's node is lost or unreachable for too long.

    The messages name no node, because a tenant's members may not see nodes.
    """
    node_id = journal_of(context.operation).node
    for whose, checked_id in (("source VM", source), ("clone", node_id)):
        node = context.state.find(Node, checked_id)
        if node is None or node.is_off or (whose == "clone" and clone.status.node != checked_id):
            raise StepFailed(problem("node_lost", f"the {whose}'s node was lost", retryable=True))
        unreachable_for = context.parts.clock.now() - max(node.state_since, context.parts.since)
        if node.state is NodeState.SILENT and unreachable_for > REBOOT_LIMIT:
            why = f"the {whose}'s node stopped responding"
            raise StepFailed(problem("node_unreachable", why, retryable=True))


def _copies(context: StepContext, original: Vm, clone: Vm) -> Iterator[FileCopy]:
    """Yield a copy order for each file, from the base of each backing chain to its top."""
    read = {chain.disk: chain.files for chain in journal_of(context.operation).files}
    pools = {disk.name: disk.pool for disk in original.spec.disks}
    images = local_images(clone, original)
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
    """Return the problem for a failed copy; only users who may see nodes get the agent's error."""
    if fault.code == MigrationNetworkDown.code:  # Its text names no node.
        return fault
    node = context.state.find(Node, journal_of(context.operation).node)
    agent_error = FieldError(
        f"/nodes/{'' if node is None else node.name}", fault.code, fault.detail
    )
    why = "the disks could not be copied, and the source VM is unchanged: clone it again"
    return problem("clone_failed", why, errors=(agent_error,), retryable=True)


async def _end_copy(context: StepContext) -> str:
    """End the copy job on both nodes. Return why the clone's node may still write, or else "".

    Errors of the original's node are ignored, because its offer of the files expires by itself.
    """
    operation, journal = context.operation, journal_of(context.operation)
    why = ""
    if journal.node in context.state.nodes and not context.is_off(journal.node):
        try:
            order = EndFileFetch(work=operation.id, vm=operation.target)
            if (await order_files(context, journal.node, order)).stage is not Stage.DONE:
                why = "the clone's node is stopping the copy"
        except (Unavailable, StepFailed) as error:
            why = str(error)
    if journal.source != journal.node:
        with contextlib.suppress(Unavailable, StepFailed):
            await order_files(
                context, journal.source, WithdrawFiles(work=operation.id, vm=operation.target)
            )
    return why
