"""Answers the leader's orders for backups and restores, each by the part of the agent for its kind.

An order is repeated about once a second, so an answer is the state of the work, never its end.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, cast

from shared.messages.backup_orders import BackupJobState, BackupOrder
from shared.messages.queries import Query
from shared.runtime.codec import pack, unpack

# Each gets orders of one type only.
Handler = Callable[[Any], Awaitable[BackupJobState]]


class BackupOrders:
    """``handlers`` has the part that works on each type of order."""

    def __init__(self, handlers: Mapping[type[BackupOrder], Handler]) -> None:
        self._handlers = handlers

    async def answer(self, query: Query) -> bytes:
        """Answer a query of the kind ``BACKUP``. Raises NovacronError."""
        order: BackupOrder = unpack(query.payload, cast(Any, BackupOrder))
        return pack(await self._handlers[type(order)](order))
