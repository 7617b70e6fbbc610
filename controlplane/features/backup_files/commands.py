"""Audits requests for a backup's files, begins their helper, and reserves its memory on a node.

The functions below the command are effects of the steps in ``sagas.py``.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.backups.commands.backup_index import Source, backup_in
from shared.derived.maintenance import SHUTDOWN_BAN, is_shut_down
from shared.errors import Conflict, StateConflict
from shared.journals.backups import BrowseJournal
from shared.model import Node, Operation
from shared.parts.audit import FieldChange

BROWSE = "backup.browse"
PLACE, START, SERVE, CLOSE = STEPS = ("place", "helper", "serve", "dismiss")
HELPERS_PER_TENANT = 2
# With those that wait for the place of another.
OPERATIONS_PER_TENANT = 2 * HELPERS_PER_TENANT
# As for an export.
DEADLINE = timedelta(days=2)
REMEDY = "restore it with --allow-damaged, or use another backup"


class RequestFiles(Struct, frozen=True, kw_only=True, tag="request_backup_files"):
    """Audits a listing or a download. Returns the id of the helper's operation, which may be new.

    Raises NotFound, UpgradeUnfinished, StateConflict, Conflict.
    """

    source: Source
    path: str
    is_download: bool
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "reading files from a backup")
        series, backup = backup_in(transaction, self.source)
        if backup.verification is not None and backup.verification.problem:
            raise StateConflict(
                f"cannot read files from {backup.id}, which is marked bad "
                f"({backup.verification.problem}): {REMEDY}"
            )
        if not backup.disks:
            raise StateConflict(f"{backup.id} has no disks, and so no files")
        if is_shut_down(transaction.cluster()):
            raise StateConflict(f"cannot read files from {backup.id}: {SHUTDOWN_BAN}")
        action = "backup.download_files" if self.is_download else "backup.list_files"
        path = FieldChange(object=backup.id, field="path", after=self.path)
        transaction.audit(action, backup.id, self.by, series.tenant, changes=(path,))
        if found := next(filter(is_wanted, transaction.operations_on(backup.id)), None):
            return found.id
        others = (it for it in transaction.all_of(Operation) if it.tenant == series.tenant)
        if sum(map(is_wanted, others)) >= OPERATIONS_PER_TENANT:
            raise Conflict(busy_helpers())
        operation = new_saga(
            transaction,
            BROWSE,
            target=backup.id,
            tenant=series.tenant,
            steps=STEPS,
            no_return=frozenset(),
            by=self.by,
            within=DEADLINE,
            journal=BrowseJournal(
                target=series.target, vm=series.vm, backup=backup.id, disks=backup.disks
            ),
        )
        open_saga(transaction, operation)
        return operation.id


def busy_helpers() -> str:
    return (
        f"the tenant's {HELPERS_PER_TENANT} helpers are reading other backups: wait for a download "
        "to finish, or cancel its operation (novacron op ls)"
    )


def journal_of(operation: Operation) -> BrowseJournal:
    assert isinstance(operation.saga, BrowseJournal), "a helper's journal"
    return operation.saga


def is_wanted(operation: Operation) -> bool:
    """Return whether an operation has a helper, or will have one."""
    journal = operation.saga
    return isinstance(journal, BrowseJournal) and not (journal.has_ended or operation.undoing)


def placed(operations: Iterable[Operation]) -> list[Operation]:
    """Return those whose helper may be running, oldest first."""
    found = (it for it in operations if isinstance(it.saga, BrowseJournal) and it.saga.may_run)
    return sorted(found, key=lambda it: (it.created_at, it.id))


def reserve(node_id: str) -> Effect:
    """Allocate a helper's memory. Raises StateConflict if the tenant has all its helpers."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        others = placed(transaction.all_of(Operation))
        if sum(other.tenant == operation.tenant for other in others) >= HELPERS_PER_TENANT:
            raise StateConflict(busy_helpers())
        node = transaction.node(node_id)
        transaction.put(replace(node, helpers=node.helpers + 1))
        return replace(operation, saga=replace(journal_of(operation), node=node_id))

    return effect


def release(transaction: Transaction, operation: Operation) -> Operation:
    """Record that a helper has ended, and free its memory."""
    journal = journal_of(operation)
    if journal.may_run and (node := transaction.find(Node, journal.node)) is not None:
        transaction.put(replace(node, helpers=max(0, node.helpers - 1)))
    return replace(operation, saga=replace(journal, has_ended=True))


def release_other(operation_id: str) -> Effect:
    """Record that another operation's helper has ended, before its own saga notices."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        if (other := transaction.find(Operation, operation_id)) is not None:
            transaction.put(release(transaction, other))
        return operation

    return effect
