"""Asks nodes about a pool."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from controlplane.services.context import Context
from shared.errors import NodeUnreachable, NovacronError
from shared.messages.pools import PoolQuery
from shared.messages.queries import Query, QueryKind
from shared.model import Node
from shared.runtime.codec import pack, unpack

Answer = TypeVar("Answer")

# Each may take a query's timeout of 10 s, and clients wait for 30 s.
ATTEMPTS_MAX = 2


async def ask_any(
    context: Context, nodes: Sequence[Node], question: PoolQuery, answer: type[Answer]
) -> tuple[Node, Answer]:
    """Return the first of some nodes that answers, and its answer. Raises NodeUnreachable."""
    online = [node for node in nodes if node.unreachable_since is None]
    able = [node for node in online if node.inventory and node.inventory.manages_pools]
    reason = "the agent needs an upgrade" if online else "no node is reachable"
    for node in able[:ATTEMPTS_MAX]:
        query = Query(
            id=context.new_id("query"),
            kind=QueryKind.POOL,
            vm_id="",
            domain_name="",
            payload=pack(question),
        )
        try:
            return node, unpack(await context.ask(node.id, query), answer)
        except NovacronError as error:
            reason = str(error)
    raise NodeUnreachable(reason)
