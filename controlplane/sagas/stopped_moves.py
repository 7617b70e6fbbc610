"""Migrates a stopped VM with local disks: copies its files, then binds it to the destination.

The destination fetches the files from the source (``file_jobs.py``). One transaction then changes
the VM's node, and records the source's files as a pending cleanup.

Invariant: until that transaction, the VM belongs to the source and the originals are untouched. A
user may therefore start the VM at any time. A start, like any failure, aborts the migration and
discards only the copies.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import wraps

from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.commands.sagas import unchanged
from controlplane.commands.tpm import tpm_of
from controlplane.commands.vm.migrations import MIGRATE
from controlplane.commands.vm.stopped_moves import (
    arrive,
    begin_copy,
    end_claim,
    journals_of,
    why_superseded,
)
from controlplane.sagas.cold_moves import cold_choices
from controlplane.sagas.context import (
    Act,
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
from controlplane.sagas.migration_choice import pick_on_network
from controlplane.sagas.migration_losses import node_lost
from controlplane.sagas.migration_queue import await_slot, first_free, yield_queue_position
from controlplane.sagas.preflight import stopped_blockers, stopped_vm_files
from controlplane.sagas.vault_jobs import poll_again
from shared.derived.problems import problem
from shared.derived.vm_properties import may_run_elsewhere, stopped_move_of
from shared.errors import FieldError, NovacronError
from shared.journals.migration import MigrationJournal, MovedFile
from shared.messages.file_orders import (
    EndFileFetch,
    FetchFiles,
    FileCopy,
    FileJobState,
    FileOrder,
    WithdrawFiles,
)
from shared.messages.vault import Stage
from shared.model import Node, Operation, Vm
from shared.parts.attachments import PoolFile
from shared.parts.tpm import TpmReport
from shared.runtime.timeouts import TIMEOUT_FACTOR

# Long enough for an agent or libvirtd to restart.
UNREACHABLE_LIMIT = timedelta(seconds=120) * TIMEOUT_FACTOR
# A node deletes files within seconds. An unreachable node deletes them when it returns.
CLEANUP_LIMIT = timedelta(seconds=30) * TIMEOUT_FACTOR


def is_stopped_move(operation: Operation) -> bool:
    """Return whether a migration copies the files of a stopped VM."""
    return isinstance(operation.saga, MigrationJournal) and operation.saga.stopped is not None


def _while_stopped(action: Callable[[StepContext, Vm], Awaitable[Outcome]]) -> Act:
    """Wrap an action: fail once the VM has started, and retry while a node is briefly down."""

    @wraps(action)
    async def act(context: StepContext) -> Outcome:
        vm = _stopped(context)
        try:
            return await action(context, vm)
        except StepFailed:
            _stopped(context)  # If the VM was started, report that as the cause instead.
            raise
        except NovacronError as error:
            if not error.retryable:
                raise
            if _has_timed_out(context):
                detail = f"a node does not respond, so {vm.name!r} was not moved: {error}"
                raise StepFailed(problem("node_unreachable", detail)) from error
            return await _yield_and_poll(context, str(error))

    return act


async def _yield_and_poll(context: StepContext, why: str) -> Outcome:
    """Wait one poll interval. A migration that is still queued lets later ones pass meanwhile."""
    outcome = yield_queue_position(context, Waits(why))
    return await poll_again(why) if isinstance(outcome, Waits) else outcome


# Actions and undos, in the order of the steps.


@_while_stopped
async def _admit(context: StepContext, vm: Vm) -> Outcome:
    """Choose the destination, check both nodes for blockers, and reserve slots and capacity."""
    journal, _ = journals_of(context.operation)
    source = _node(context, journal.source)
    if may_run_elsewhere(vm):
        if not context.is_over_limit(UNREACHABLE_LIMIT):
            return yield_queue_position(context, Waits("a previous node has not cleaned up yet"))
        why = f"{vm.name!r} cannot leave its node: a previous node may still be running it"
        raise StepFailed(problem("migration_blocked", why))
    if is_recovering(context.state.cluster()) or vm.status.unproven is not None:
        return yield_queue_position(context, Waits(RECOVERING))
    if (waits := await_slot(context)) is not None:
        return waits
    try:
        nodes = await cold_choices(context, vm, source, journal.requested)
    except StepFailed:
        if unconnected := context.unconnected():
            return yield_queue_position(context, Waits(f"{unconnected} may still connect"))
        raise
    free = await pick_on_network(
        context, source.id, nodes, lambda left: first_free(context, left[:1])
    )
    if not isinstance(free, str):
        return await poll_again(free.why) if isinstance(free, Waits) else free
    ask, query_id, chosen = context.nodes.ask, context.operation.id, _node(context, free)
    found, blockers = await stopped_blockers(ask, query_id, vm, source, chosen, for_move=True)
    if blockers:
        raise StepFailed(problem("migration_blocked", f"{vm.name!r} cannot migrate", blockers))
    parts = context.parts
    return Done(begin_copy(chosen.id, found, parts.capacity.check_cold, parts.limits))


async def _undo_admit(context: StepContext) -> Outcome:
    return Done(end_claim)


@_while_stopped
async def _transfer(context: StepContext, vm: Vm) -> Outcome:
    """Wait until the destination has copied, verified and flushed all files."""
    job, (_, move) = await _copy(context, vm), journals_of(context.operation)
    if writes := note_if_uncompressed(context, job, move.compress):
        return writes
    if job.stage is Stage.DONE:
        return Done(context.with_figures(unchanged))
    return await poll_again("the files are being copied")


async def _undo_transfer(context: StepContext) -> Outcome:
    """Release the VM, and wait up to ``CLEANUP_LIMIT`` for the destination to delete its copies."""
    operation, (journal, _) = context.operation, journals_of(context.operation)
    vm = context.state.find(Vm, operation.target)
    if vm is not None and stopped_move_of(vm) == operation.id:
        return Writes(context.with_figures(end_claim))
    if _awaits_cleanup(context, vm, journal.destination):
        return Waits("the destination is deleting its copies")
    await _try_order(context, journal.source, WithdrawFiles(work=operation.id, vm=operation.target))
    return Done(unchanged)


@_while_stopped
async def _switch(context: StepContext, vm: Vm) -> Outcome:
    """Bind the VM to the destination, if the copies still exist and the originals are unchanged."""
    journal, move = journals_of(context.operation)
    job = await _copy(context, vm)
    if job.stage is not Stage.DONE:
        return await poll_again("the files are being copied again")
    source, ask = _node(context, journal.source), context.nodes.ask
    found, blockers = await stopped_vm_files(ask, context.operation.id, vm, source, for_move=True)
    if not blockers and found.stamp != move.stamp:
        why = "its files changed during the copy, as after virsh start or an interrupted merge"
        blockers = (FieldError(f"/nodes/{source.name}", "files_changed", why),)
    if blockers:
        detail = f"{vm.name!r} has changed on its node, and stays there: migrate it again"
        raise StepFailed(problem("superseded", detail, blockers))
    if vm.spec.hardware.tpm and not _has_tpm_state(context, vm, found.tpm):
        if not context.is_over_limit(UNREACHABLE_LIMIT):
            return await poll_again("its node has not reported its TPM state yet")
        why = f"{vm.name!r} stays on its node, which may have a newer TPM state"
        raise StepFailed(problem("migration_blocked", why))
    return Done(arrive(found.uefi_variables, job.bytes_total))


def _has_tpm_state(context: StepContext, vm: Vm, read: TpmReport | None) -> bool:
    """Return whether the record is as new as the file that the source has just read."""
    if read is None:
        return False
    current = tpm_of(context.state, vm.id).current
    return read.digest in ("", current.digest) or read.generation < current.generation


async def _finalize(context: StepContext) -> Outcome:
    """End the copy job on both nodes, and wait up to ``CLEANUP_LIMIT`` for the source's cleanup."""
    operation, (journal, _) = context.operation, journals_of(context.operation)
    assert journal.destination is not None, "it was admitted"
    vm = context.state.find(Vm, operation.target)
    keep = EndFileFetch(
        work=operation.id,
        vm=operation.target,
        generation=journal.generation,
        departure=vm.transit.departure if vm and vm.transit else None,
        mark=vm.replicated_to if vm else None,
    )
    has_ended = await _try_order(context, journal.destination, keep)
    if not has_ended and not context.is_over_limit(CLEANUP_LIMIT):
        return await poll_again("the destination does not respond")
    if _awaits_cleanup(context, context.state.find(Vm, operation.target), journal.source):
        return Waits("the source is deleting its files")
    await _try_order(context, journal.source, WithdrawFiles(work=operation.id, vm=operation.target))
    return Done(unchanged)


# The workflow.

STOPPED_MIGRATION = Saga(
    kind=MIGRATE,
    steps=(
        # Survives VMs being placed on the destination since it was chosen: the transaction checks
        # capacity and slots again.
        Step(name="admit", action=_admit, undo=_undo_admit),
        # Survives a destination that is unreachable during the undo: the copies are recorded as a
        # pending cleanup before they exist.
        Step(name="transfer", action=_transfer, undo=_undo_transfer),
        # Detects a start during the copy. The transaction finds a user's start in the record; the
        # timestamps of the source's files reveal a start by another tool.
        Step(
            name="switch",
            action=_switch,
            why="the VM may have started on its new node",
            no_return=True,
        ),
        # Survives an unreachable source: the pending cleanup stays in the VM's record.
        Step(
            name="finalize", action=_finalize, why="the source's files are deleted sooner or later"
        ),
    ),
)

# Helpers of several steps.


def _stopped(context: StepContext) -> Vm:
    """Return the VM. Raises StepFailed if it was started or deleted, or either node is lost."""
    vm, (journal, _) = (
        context.state.find(Vm, context.operation.target),
        journals_of(context.operation),
    )
    if vm is None:
        raise StepFailed(problem("superseded", "the VM no longer exists"))
    for node in _ends(context):
        if node.is_off:
            raise StepFailed(node_lost(node, "the VM was not moved"))
    if why := why_superseded(vm, context.operation):
        raise StepFailed(problem("superseded", why))
    if journal.destination and all(x.fetch != context.operation.id for x in vm.status.leftovers):
        raise StepFailed(problem("node_lost", "the copies were lost with their node"))
    return vm


def _has_timed_out(context: StepContext) -> bool:
    """Return whether to stop waiting for a node that does not answer.

    The limit counts from the start of the step. A transfer may take much longer than the limit, so
    there it counts from when the node became unreachable. Copies are worth waiting for a reboot.
    """
    limit = UNREACHABLE_LIMIT if context.operation.phase == "admit" else REBOOT_LIMIT
    if not context.is_over_limit(limit):
        return False
    if context.operation.phase != "transfer":
        return True
    now = context.parts.clock.now()
    return any(now - (node.unreachable_since or now) > limit for node in _ends(context))


async def _copy(context: StepContext, vm: Vm) -> FileJobState:
    """Start or poll the copy job."""
    journal, move = journals_of(context.operation)
    assert journal.destination is not None, "it was admitted"
    order = FetchFiles(
        work=context.operation.id,
        vm=vm.id,
        files=tuple(map(_copy_of, move.files)),
        mib_per_s=move.mib_per_s,
        compress=move.compress,
    )
    return await copy_files(context, journal.source, journal.destination, order)


def _copy_of(moved: MovedFile) -> FileCopy:
    file, below = PoolFile(pool=moved.pool, name=moved.name), moved.below
    return FileCopy(original=file, copy=file, below=below, original_below=below, image=moved.image)


def _awaits_cleanup(context: StepContext, vm: Vm | None, node_id: str | None) -> bool:
    """Return whether to keep waiting for a node to delete its files of the VM."""
    has_files = vm is not None and any(left.node == node_id for left in vm.status.leftovers)
    return has_files and not context.is_off(node_id) and not context.is_over_limit(CLEANUP_LIMIT)


async def _try_order(context: StepContext, node_id: str, order: FileOrder) -> bool:
    """Send a best-effort order, whose loss endangers no file. Return whether it completed."""
    try:
        return (await order_files(context, node_id, order)).stage is Stage.DONE
    except NovacronError:
        return False


def _ends(context: StepContext) -> list[Node]:
    journal, _ = journals_of(context.operation)
    return [_node(context, end) for end in (journal.source, journal.destination) if end]


def _node(context: StepContext, node_id: str) -> Node:
    node = context.state.find(Node, node_id)
    if node is None:
        raise StepFailed(problem("not_found", f"node {node_id} no longer exists"))
    return node
