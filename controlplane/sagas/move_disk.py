"""Moves a VM's disk to another storage pool.

The VM's record instructs the agent to copy the disk's files, and the saga polls for progress. When
the copies are ready, the saga requests the *switch*: a disk change that makes the VM use the
copies. A VM without a node (``journal.node`` is empty) has no files to copy.

Invariant: before the switch, the original files have the newest data, whatever crashes. During the
switch only the agent knows which files are in use, so even an undo waits for its answer.
"""

from __future__ import annotations

import logging
from datetime import timedelta

from controlplane.commands.sagas import unchanged
from controlplane.commands.vm.backup_claims import free_vm
from controlplane.commands.vm.disk_moves import (
    MOVE_DISK,
    finish,
    give_up,
    has_moved,
    journal_of,
    move_of,
    name_copies,
    why_overtaken,
)
from controlplane.sagas.context import (
    AlreadyComplete,
    Done,
    Outcome,
    Saga,
    Step,
    StepContext,
    StepFailed,
    Waits,
    Writes,
)
from controlplane.sagas.vault_jobs import poll_again
from shared.derived.problems import problem
from shared.errors import NovacronError, Unavailable
from shared.messages.disk_move_queries import AskMoveState, MoveState
from shared.messages.queries import FilesToDelete, Query, QueryKind
from shared.model import NodeState, Vm
from shared.parts.attachments import PoolFile
from shared.runtime.codec import pack, unpack
from shared.runtime.timeouts import TIMEOUT_FACTOR

log = logging.getLogger(__name__)

# Parameters.

# Long enough for a node to reboot; it then restarts the copy.
UNREACHABLE_LIMIT = timedelta(minutes=10)
# A node that is unreachable, or whose pool hangs, deletes the copies later.
CLEAN_LIMIT = timedelta(seconds=30) * TIMEOUT_FACTOR
# Queries are long polls, which the agent answers as soon as the copies are ready, so they need no
# pause in between.
POLLS_PER_CALL = 20

# Actions and undos, in the order of the steps.


async def _copy(context: StepContext) -> Outcome:
    """Wait until the copies are ready for the switch."""
    operation, journal = context.operation, journal_of(context.operation)
    if not journal.node:
        return Done(unchanged)
    for _ in range(POLLS_PER_CALL):
        _check_vm_and_node(context)
        try:
            state = await _query_progress(context)
        except Unavailable as away:
            return await poll_again(str(away))
        if state.problem is not None:
            raise StepFailed(state.problem)
        context.report_progress(state.bytes_done, state.bytes_total)
        if state.is_ready:
            return Done(unchanged)
        stored = context.state.operations.get(operation.id)
        if stored is None or stored.record.undoing:
            break
    return Waits("the disk is being copied")


async def _delete_copies(context: StepContext) -> Outcome:
    """Abort the move, and wait up to ``CLEAN_LIMIT`` for the node to delete the copies."""
    operation, journal = context.operation, journal_of(context.operation)
    if move_of(context.state.find(Vm, operation.target), operation) is not None:
        return Writes(give_up)
    if not journal.node:
        return Done(free_vm)
    if context.is_off(journal.node) or journal.node not in context.state.nodes:
        await _delete_from_elsewhere(context)
        return Done(free_vm)
    try:
        if not (await _query_progress(context)).has_files:
            return Done(free_vm)
    except Unavailable as away:
        log.info("%s: %s", operation.id, away)
    if context.is_over_limit(CLEAN_LIMIT):
        return Done(free_vm)
    return await poll_again("the node is deleting the copies")


async def _switch(context: StepContext) -> Outcome:
    """Request the switch to the copies, and wait until the agent has made or refused it."""
    operation, journal = context.operation, journal_of(context.operation)
    vm = context.state.find(Vm, operation.target)
    move = move_of(vm, operation)
    if move is not None and move.switching:
        return Waits("the node has not confirmed the disk switch yet")
    if move is not None:
        _check_vm_and_node(context)
        if vm is not None and vm.disks.pivot is not None:
            return Waits("the node has not reported the newest files of the VM's disks")
        return Writes(name_copies)
    if not journal.node or (vm is not None and has_moved(vm, journal)):
        return Done(unchanged)
    why = (
        "the guest, its node or the node's agent stopped just before the switch, so the disk is "
        f"still in pool {journal.source!r}, with all its data: move it again"
    )
    raise StepFailed(problem("move_interrupted", why, retryable=True))


async def _undo_switch(context: StepContext) -> Outcome:
    """Wait for a switch in progress. If it has succeeded, the saga goes forward again."""
    operation, journal = context.operation, journal_of(context.operation)
    vm = context.state.find(Vm, operation.target)
    move = move_of(vm, operation)
    if move is not None and move.switching:
        return Waits("the node has not confirmed the disk switch yet")
    is_made = not journal.node or (vm is not None and has_moved(vm, journal))
    return AlreadyComplete(unchanged) if is_made else Done(unchanged)


async def _finish(context: StepContext) -> Outcome:
    return Done(finish)


# The workflow.

MOVING_DISK = Saga(
    kind=MOVE_DISK,
    steps=(
        # Survives any crash: the VM's disk still consists of the original files only.
        Step(name="copy", action=_copy, undo=_delete_copies),
        # Survives a guest that stops just before the switch: the agent then refuses the change.
        Step(name="switch", action=_switch, undo=_undo_switch, no_return=True),
        Step(name="finish", action=_finish, why="the guest writes to the copies"),
    ),
)

# Parts of the actions.


def _check_vm_and_node(context: StepContext) -> None:
    """Raise StepFailed if the VM or its disk has changed, or its node is lost or unreachable."""
    vm = context.state.find(Vm, context.operation.target)
    why = "the VM was deleted" if vm is None else why_overtaken(vm, context.operation)
    if why:
        raise StepFailed(problem("move_interrupted", why, retryable=True))
    stored = context.state.nodes.get(journal_of(context.operation).node)
    if stored is None or stored.record.is_off:
        raise StepFailed(problem("node_lost", "the VM's node was lost during the move"))
    node = stored.record
    unreachable_for = context.parts.clock.now() - max(node.state_since, context.parts.since)
    if node.state is NodeState.SILENT and unreachable_for > UNREACHABLE_LIMIT:
        why = "the VM's node stopped responding during the move"
        raise StepFailed(problem("node_unreachable", why, retryable=True))


async def _query_progress(context: StepContext) -> MoveState:
    """Return the progress of the copy, as the agent reports it. Raises Unavailable."""
    query = _query(context, QueryKind.DISK_MOVE, AskMoveState(operation=context.operation.id))
    try:
        answer = await context.nodes.ask(journal_of(context.operation).node, query)
    except NovacronError as error:
        raise Unavailable(str(error)) from error
    return unpack(answer, MoveState)


async def _delete_from_elsewhere(context: StepContext) -> None:
    """Have another node delete the copies from a shared pool: the VM's node may never return."""
    journal = journal_of(context.operation)
    files = tuple(PoolFile(pool=journal.pool, name=name) for name in journal.copies)
    query = _query(context, QueryKind.DELETE_FILES, FilesToDelete(files=files))
    for node_id, stored in sorted(context.state.nodes.items()):
        if journal.pool in stored.record.usable_shared_pools and context.nodes.trusts(node_id):
            try:
                await context.nodes.ask(node_id, query)
            except NovacronError as error:
                log.warning("%s: its copies stay for now: %s", context.operation.id, error)
            return


def _query(context: StepContext, kind: QueryKind, question: AskMoveState | FilesToDelete) -> Query:
    operation = context.operation
    return Query(
        id=f"{operation.id}-{kind.value}",
        kind=kind,
        vm_id=operation.target,
        domain_name="",
        payload=pack(question),
    )
