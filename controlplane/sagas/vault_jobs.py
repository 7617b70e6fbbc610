"""Starts and polls the jobs that sagas run on vaults and nodes, such as restores.

Requests are idempotent: a step repeats its request at each poll, and the answer is the job's
current state. The leader holds no state of a job, so a new leader just continues to poll.

A retryable error propagates, and the step is called again. Any other error becomes StepFailed.
"""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import TypeVar

from controlplane.commands.sagas import NO_ANSWER, note_delay
from controlplane.sagas.context import Outcome, StepContext, StepFailed, Waits, Writes
from shared.derived.problems import problem, problem_of
from shared.errors import NovacronError
from shared.messages.backup_orders import BackupJobState, BackupOrder
from shared.messages.queries import Query, QueryKind
from shared.messages.vault import Refused, VaultAnswer, VaultRequest
from shared.records.backups import BackupTarget, Vault
from shared.runtime.codec import pack, unpack

A = TypeVar("A", bound=VaultAnswer)

# Jobs run on their own; this interval only bounds how late their progress is noticed.
POLL_S = 1.0
# For a job of a few seconds, while a VM is down until it ends.
URGENT_POLL_S = 0.2


def vault_of(context: StepContext, target_id: str) -> Vault:
    """Return the vault that serves a backup target. Raises StepFailed if either was deleted."""
    target = context.state.find(BackupTarget, target_id)
    vault = None if target is None else context.state.find(Vault, target.vault)
    if vault is None:
        raise StepFailed(problem("not_found", "the backup target or its vault no longer exists"))
    return vault


async def poll_again(why: str, *, is_urgent: bool = False) -> Waits:
    """Sleep for one poll interval, then return ``Waits``.

    Every commit wakes a waiting saga. Without the sleep, every commit would cause a remote request.
    """
    await asyncio.sleep(URGENT_POLL_S if is_urgent else POLL_S)
    return Waits(why, has_paused=is_urgent)


async def await_answer(
    context: StepContext, error: NovacronError, limit: timedelta, advice: str = ""
) -> Outcome | None:
    """Return the outcome that waits for an unreachable server; None after ``limit``.

    The first call stores the reason as a note on the operation. The limit runs from the operation's
    last update or the start of the leader's term, whichever is later.
    """
    operation = context.operation
    # Compare the advice too: an undo inherits the failed step's note, and must replace it.
    if not any(note.startswith(NO_ANSWER) and note.endswith(advice) for note in operation.notes):
        return Writes(note_delay("; ".join(filter(None, (f"{NO_ANSWER}: {error}", advice)))))
    if context.parts.clock.now() - max(operation.updated_at, context.parts.since) > limit:
        return None
    return await poll_again(str(error))


def is_waiting(context: StepContext) -> bool:
    """Return whether the operation has a note about an unreachable server."""
    return any(note.startswith(NO_ANSWER) for note in context.operation.notes)


async def ask_vault(context: StepContext, vault: Vault, request: VaultRequest, kind: type[A]) -> A:
    """Return a vault's answer. Raises Unavailable, or StepFailed if the vault refuses."""
    try:
        answer = await context.parts.vaults(vault, request)
    except NovacronError as error:
        if error.retryable:
            raise
        raise StepFailed(problem_of(error)) from error
    if isinstance(answer, Refused):
        raise StepFailed(answer.problem)
    assert isinstance(answer, kind), "each request has one kind of answer"
    return answer


async def ask_node(context: StepContext, node_id: str, order: BackupOrder) -> BackupJobState:
    """Send a backup order to a node, and return the state of its job.

    Raises NodeUnreachable, Overloaded, or StepFailed if the node refuses.
    """
    query = Query(
        id=f"{context.operation.id}-{type(order).__name__}",
        kind=QueryKind.BACKUP,
        vm_id=order.vm,
        domain_name="",
        payload=pack(order),
    )
    return unpack(await ask_agent(context, node_id, query), BackupJobState)


async def ask_agent(context: StepContext, node_id: str, query: Query) -> bytes:
    """Return a node's answer. Raises the same as ``ask_node``."""
    try:
        return await context.nodes.ask(node_id, query)
    except NovacronError as error:
        if error.retryable:
            raise
        raise StepFailed(problem_of(error)) from error
