"""Begins a self-test, and writes what its steps create and delete.

The id of each VM, image and backup enters the journal in the transaction that creates the object,
and only objects with these ids are ever changed or deleted. The functions below the command are
effects of the steps in ``controlplane/features/selftest/sagas/selftest.py``.
"""

from __future__ import annotations

from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.images import DeleteImage, RegisterImage, StoreContent
from controlplane.commands.sagas import (
    CancelOperation,
    Effect,
    is_past_return,
    new_saga,
    open_saga,
)
from controlplane.commands.selftest_journal import (
    CurrentCheck,
    current_check,
    end_check,
    journal_of,
    with_check,
)
from controlplane.commands.transaction import Author, Command, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.commands.vm.attempts import BindVm, NodeCheck
from controlplane.commands.vm.vms import DeleteVm
from shared.errors import StateConflict, Unavailable
from shared.journals.backups import BackupJournal
from shared.journals.selftests import (
    SELFTEST,
    CheckKind,
    CheckState,
    SelftestCase,
    SelftestJournal,
    SelftestNode,
)
from shared.model import Operation
from shared.records.backups import BackupSeries

# Each check has a time limit of its own; this one only ends a run that has had no leader for days.
SELFTEST_DEADLINE = timedelta(days=7)
# Of an id, in the names of the image and the VMs.
_UNIQUE_CHARS = 8


class RequestSelftest(Struct, frozen=True, kw_only=True, tag="request_selftest"):
    """Begins a self-test, and creates the image whose ``content`` a replica has stored.

    Returns the operation's id. Raises UpgradeUnfinished, and StateConflict while another self-test
    runs its checks.
    """

    tenant: str
    cases: tuple[SelftestCase, ...]
    nodes: tuple[SelftestNode, ...]
    content: StoreContent
    steps: tuple[str, ...]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "a self-test")
        cluster = transaction.cluster()
        if cluster is None:
            raise Unavailable("the cluster's record does not exist yet: try again in a few seconds")
        for other in transaction.operations_on(cluster.id):
            # A cleanup may wait for a node indefinitely, and does not block the next run.
            if other.kind == SELFTEST and not other.undoing and current_check(journal_of(other)):
                raise StateConflict(
                    f"the self-test {other.id} is still running: follow it (novacron cluster "
                    f"selftest --show {other.id}), or cancel it (novacron op cancel {other.id})"
                )
        image_id = self.content.image_id
        RegisterImage(
            id=image_id,
            name=name_prefix(image_id),
            tenant=self.tenant,
            source="",
            importer="",
            sha256="",
            by=self.by,
        ).decide(transaction)
        upload_id = self.content.decide(transaction)
        run = new_saga(
            transaction,
            SELFTEST,
            target=cluster.id,
            tenant=transaction.tenant_of_cell(),
            steps=self.steps,
            no_return=frozenset(),
            by=self.by,
            within=SELFTEST_DEADLINE,
            journal=SelftestJournal(
                tenant=self.tenant,
                image=image_id,
                cases=self.cases,
                nodes=self.nodes,
                since=transaction.now,
            ),
        )
        open_saga(transaction, run)
        _set_parent(transaction, upload_id, run)
        transaction.audit(SELFTEST, cluster.id, self.by)
        return run.id


def name_prefix(image_id: str) -> str:
    """Return the name of a self-test's image, with which the names of its VMs begin."""
    return f"selftest-{image_id[-_UNIQUE_CHARS:]}"


def author_of(run: Operation) -> Author:
    return Author(run.by, trace=run.trace)


def start_check(
    current: CurrentCheck, command: Command[str], fits: NodeCheck, detail: str = ""
) -> Effect:
    """Start the operation of a check, and bind a new VM to the node of its case.

    Raises what the command raises, and StateConflict if the VM does not fit there.
    """

    def effect(transaction: Transaction, run: Operation) -> Operation:
        _require_current(run, current)
        child = _set_parent(transaction, command.decide(transaction), run)
        ids = {}
        if isinstance(child.saga, BackupJournal):
            ids["backup"] = child.saga.backup
        if current.check.kind in (CheckKind.START, CheckKind.RESTORE):
            node = transaction.node_by_name(current.case.node)
            if node is None:
                raise StateConflict(f"node {current.case.node} was removed")
            bind = BindVm(vm_id=child.target, node_id=node.id, by=author_of(run), check=fits)
            bind.decide(transaction)
            ids["vm" if current.check.kind is CheckKind.START else "restored_vm"] = child.target
        started = replace(current.check, operation=child.id, detail=detail)
        return with_check(run, current, started, **ids)

    return effect


def record_result(
    current: CurrentCheck, state: CheckState, code: str = "", detail: str = ""
) -> Effect:
    """End a check. Raises StateConflict if it has ended meanwhile."""

    def effect(transaction: Transaction, run: Operation) -> Operation:
        _require_current(run, current)
        return end_check(transaction, run, current, state, code, detail)

    return effect


def delete_vm(vm_id: str) -> Effect:
    """Begin to delete a test VM, or first cancel the self-test's operation that holds it.

    Raises what ``DeleteVm`` raises.
    """

    def effect(transaction: Transaction, run: Operation) -> Operation:
        by = author_of(run)
        for child in transaction.operations_on(vm_id):
            is_own_saga = child.parent == run.id and child.saga is not None
            if is_own_saga and not child.undoing and not is_past_return(child):
                CancelOperation(operation_id=child.id, by=by).decide(transaction)
                return run
        deletion_id = DeleteVm(vm_id=vm_id, by=by, purge=True).decide(transaction)
        if transaction.find(Operation, deletion_id) is not None:
            _set_parent(transaction, deletion_id, run)
        return run

    return effect


def expire_backups(series_id: str) -> Effect:
    """Have the backups of a test VM deleted as soon as their vault allows it."""

    def effect(transaction: Transaction, run: Operation) -> Operation:
        series = transaction.find(BackupSeries, series_id)
        if series is not None:
            transaction.put(replace(series, expired=True))
        return run

    return effect


def delete_image(transaction: Transaction, run: Operation) -> Operation:
    """Delete the test guest's image. Raises what ``DeleteImage`` raises."""
    DeleteImage(image_id=journal_of(run).image, by=author_of(run)).decide(transaction)
    return run


def set_notes(notes: tuple[str, ...]) -> Effect:
    """Say in the operation what the cleanup has not deleted."""
    return lambda transaction, run: replace(run, notes=notes)


def _require_current(run: Operation, current: CurrentCheck) -> None:
    if run.undoing or current_check(journal_of(run)) != current:
        raise StateConflict(f"the check {current.check.kind.value} has ended meanwhile")


def _set_parent(transaction: Transaction, child_id: str, run: Operation) -> Operation:
    """Make an operation that this transaction has opened a part of a self-test."""
    child = transaction.find(Operation, child_id)
    assert child is not None, "it has work pending on a node"
    transaction.put(replace(child, parent=run.id))
    return child
