"""Asks a vault and a node for their parts in a restore or a verification.

Both are asked again at each look, and answer with the state of their work. Nothing is kept here.
"""

from __future__ import annotations

import asyncio
from typing import TypeVar

from controlplane.sagas.context import StepContext, StepFailed, Waits
from shared.derived.problems import problem, problem_of
from shared.errors import NovacronError
from shared.messages.backup_orders import BackupOrder, BackupWork
from shared.messages.queries import Query, QueryKind
from shared.messages.vault import Refused, VaultAnswer, VaultRequest
from shared.records.backups import BackupTarget, Vault
from shared.runtime.codec import pack, unpack

A = TypeVar("A", bound=VaultAnswer)

# Vault and node are asked so often; both do their work without being asked.
POLL_S = 1.0


def vault_of(context: StepContext, target_id: str) -> Vault:
    """Return the vault that has a target. Raises StepFailed if either was deleted."""
    target = context.state.find(BackupTarget, target_id)
    vault = None if target is None else context.state.find(Vault, target.vault)
    if vault is None:
        raise StepFailed(problem("not_found", "the target of the backup, or its vault, is gone"))
    return vault


async def poll_again(why: str) -> Waits:
    """Wait for a moment: most changes of records are no news for a vault or a node."""
    await asyncio.sleep(POLL_S)
    return Waits(why)


async def ask_vault(context: StepContext, vault: Vault, request: VaultRequest, kind: type[A]) -> A:
    """Return a vault's answer. Raises Unavailable, and StepFailed for what it refuses."""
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


async def ask_node(context: StepContext, node_id: str, order: BackupOrder) -> BackupWork:
    """Return the state of a node's work.

    Raises NodeUnreachable, Overloaded, and StepFailed for what the node refuses.
    """
    query = Query(
        id=f"{context.operation.id}-{type(order).__name__}",
        kind=QueryKind.BACKUP,
        vm_id=order.vm,
        domain_name="",
        payload=pack(order),
    )
    return unpack(await ask_agent(context, node_id, query), BackupWork)


async def ask_agent(context: StepContext, node_id: str, query: Query) -> bytes:
    """Return a node's answer. Raises the same as ``ask_node``."""
    try:
        return await context.nodes.ask(node_id, query)
    except NovacronError as error:
        if error.retryable:
            raise
        raise StepFailed(problem_of(error)) from error
