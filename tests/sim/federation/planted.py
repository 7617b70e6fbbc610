"""Bugs planted in the federation; each is a context manager that patches the product."""

from __future__ import annotations

from contextlib import AbstractContextManager
from typing import Any
from unittest.mock import patch

from msgspec.structs import replace

from controlplane.commands.object_names import Records
from controlplane.commands.transaction import Transaction
from controlplane.features.federation import copies
from controlplane.features.federation.commands import copies as commands
from controlplane.features.federation.commands.choices import ReleaseChoice
from controlplane.features.federation.commands.copies import ApplyDirectory
from controlplane.features.federation.services import global_vms
from shared.errors import CellUnreachable, NovacronError, OutcomeUnknown
from shared.model import DEFAULT_TENANT
from shared.records.federation import MEMBERSHIP, Membership
from shared.records.idempotency import IdempotencyRecord


def default_is_the_same_everywhere() -> AbstractContextManager[Any]:
    """A role in the hub's ``default`` counts in the member's own, which has the same id."""
    translate = copies.local_place

    def untranslated(records: Records, place: str) -> str | None:
        return place if place == DEFAULT_TENANT else translate(records, place)

    return patch.object(copies, "local_place", untranslated)


def older_copy_wins() -> AbstractContextManager[Any]:
    """A member applies a batch of the directory whatever its number."""
    apply = ApplyDirectory.decide

    def unordered(command: ApplyDirectory, transaction: Transaction) -> str:
        if (membership := transaction.find(Membership, MEMBERSHIP)) is not None:
            transaction.put(replace(membership, directory=None))
        return apply(command, transaction)

    return patch.object(ApplyDirectory, "decide", unordered)


def lost_answer_frees_the_choice() -> AbstractContextManager[Any]:
    """A lost answer counts as a request that was not sent, so another cell is asked next."""
    after_failure = global_vms._after_failure

    async def careless(context: Any, cell: Any, error: NovacronError, *rest: Any) -> NovacronError:
        unsent = CellUnreachable(str(error)) if isinstance(error, OutcomeUnknown) else error
        return await after_failure(context, cell, unsent, *rest)

    return patch.object(global_vms, "_after_failure", careless)


def any_refusal_frees_the_choice() -> AbstractContextManager[Any]:
    """An attempt that sent nothing deletes the choice, although an earlier one was sent."""

    def delete(command: ReleaseChoice, transaction: Transaction) -> str:
        if transaction.find(IdempotencyRecord, command.key_id) is not None:
            transaction.delete(IdempotencyRecord, command.key_id)
        return ""

    return patch.object(ReleaseChoice, "decide", delete)


def restored_hub_is_believed() -> AbstractContextManager[Any]:
    """A member forgets in which of the hub's epochs a role has ended."""

    def forgetful(records: Records, copy: Any, entry: Any, epoch: int) -> Any:
        return copies.accept(records, replace(copy, ended_in={}), entry, epoch)

    return patch.object(commands, "accept", forgetful)
