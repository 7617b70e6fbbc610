"""Planted bugs of the helpers that read files from backups."""

from __future__ import annotations

from contextlib import AbstractContextManager, ExitStack
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.features.backup_files import commands
from controlplane.features.backup_files.answers import Answer, End
from controlplane.features.backup_files.services import helpers
from shared.model import Operation


def cut_answer_is_complete() -> AbstractContextManager[Any]:
    """A replica takes the end of the connection for the end of a helper's answer."""
    receive, feed, cut = helpers._receive, Answer.feed, b"cut"

    async def until_cut(stream: Any) -> bytes:
        return await receive(stream) or cut

    def as_end(self: Answer, piece: bytes) -> Any:
        return [End()] if piece is cut else feed(self, piece)

    stack = ExitStack()
    stack.enter_context(patch.object(helpers, "_receive", until_cut))
    stack.enter_context(patch.object(Answer, "feed", as_end))
    return stack


def evicted_helper_still_counts() -> AbstractContextManager[Any]:
    """The saga that ends another's idle helper leaves its memory allocated."""

    def release_other(operation_id: str) -> Any:
        def effect(transaction: Transaction, operation: Operation) -> Operation:
            if (other := transaction.find(Operation, operation_id)) is not None:
                journal = replace(commands.journal_of(other), has_ended=True)
                transaction.put(replace(other, saga=journal))
            return operation

        return effect

    return patch.object(commands, "release_other", release_other)
