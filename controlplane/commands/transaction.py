"""Collects the changes of one group of commands over the current state, in memory.

A command reads through the transaction, so that it sees the changes of the commands before it in
the same group. A refused command is rolled back without a trace; sequence numbers are assigned only
when the group is finalized. The underlying state is never modified.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any, Protocol, TypeVar

import msgspec
from msgspec import Struct

from controlplane.commands.audit_chain import AUDIT_LEVEL, end_at, linked
from controlplane.commands.audit_changes import describe
from controlplane.commands.holdings import NoteOrder, note_of
from controlplane.commands.object_names import name_in
from controlplane.commands.record_view import RecordView
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import (
    nodes_of,
)
from shared.errors import AutomationOnHold
from shared.model import Operation, Record, Term, Vm
from shared.parts.audit import ChainEnd, FieldChange
from shared.records.history_entries import AuditRecord, Event, FinishedOperation, HistoryEntry
from shared.records.ledger import LEDGER, LedgerEntry, LedgerHead
from shared.runtime.codec import pack
from shared.runtime.tracing import derived_trace

Result_co = TypeVar("Result_co", covariant=True)


class Author(Struct, frozen=True):
    """The principal, or the loop of the control plane, for whom a command changes something.

    ``account`` is the id of the user or service account, ``address`` the client's. ``trace`` is the
    request's trace id, which goes into the operations that it starts. ``cause`` says why a loop
    acts, for its operations and audit records.
    """

    principal: str
    request_id: str = ""
    account: str = ""
    address: str = ""
    trace: str = ""
    cause: str = ""


class Command(Protocol[Result_co]):
    """A typed change. ``decide`` is synchronous and reads only the transaction."""

    def decide(self, transaction: Transaction) -> Result_co:
        """Write into the transaction, or raise a NovacronError and be rolled back."""
        ...


class Ids(Protocol):
    """Generates ids."""

    def new(self, kind: str) -> str: ...


class Savepoint(Struct, frozen=True):
    changes: dict[tuple[type[Record], str], Record | None]
    history_length: int
    trimmed_length: int
    gives_up_term: bool
    note_order: NoteOrder


class Transaction(RecordView):
    """``term`` is the one to commit under; a dry run has none."""

    def __init__(
        self, state: ClusterState, ids: Ids, now: datetime, term: Term | None = None
    ) -> None:
        super().__init__(state)
        self._history: list[HistoryEntry] = []
        self._trimmed: list[int] = []
        self._gives_up_term = False
        self._note_order = NoteOrder()
        self._ids = ids
        self.now = now
        self.term = term
        # The applier sets these for each command: no client has requested it, and the saga whose
        # step it is.
        self.is_automatic = False
        self.saga: Operation | None = None
        # For a dry run: the code of each warning, by its text.
        self.warnings: dict[str, str] = {}
        # Set by the applier while traces are exported: completes each operation that is written.
        self.annotate: Callable[[Transaction, Operation], Operation] | None = None
        # Set by the applier: raises StateConflict unless a running VM's node can hold its new size.
        self.check_growth: Callable[[Transaction, Vm, Vm], None] | None = None

    def new_id(self, kind: str) -> str:
        return self._ids.new(kind)

    def last_seq(self) -> int:
        """Return the ``seq`` of the last entry of history, with those of this transaction."""
        return self._state.last_seq + len(self._history)

    def changes_since(self, savepoint: Savepoint) -> Iterator[tuple[Record | None, Record | None]]:
        """Yield (before, after) of each record that changed after a savepoint."""
        earlier = savepoint.changes
        for key, after in self._changes.items():
            if key not in earlier:
                stored = self._state.get(*key)
                yield None if stored is None else stored.record, after
            elif earlier[key] is not after:
                yield earlier[key], after

    def operations_begun_since(self, savepoint: Savepoint) -> Iterator[Operation]:
        """Yield the operations that began after a savepoint, also those that have ended."""
        for before, after in self.changes_since(savepoint):
            if before is None and isinstance(after, Operation):
                yield after
        for entry in self._history[savepoint.history_length :]:
            if isinstance(entry, FinishedOperation):
                key = Operation, entry.operation.id
                if key not in savepoint.changes and self._state.get(*key) is None:
                    yield entry.operation

    def check_readable(self, *kinds: type[Record]) -> None:
        """Raise AutomationOnHold unless a missing record of these kinds was really deleted."""
        for kind in filter(self._state.has_unreadable, kinds):
            raise AutomationOnHold(f"a record of kind {kind.__name__} cannot be read")

    def continue_saga(self, saga: Operation) -> None:
        """Make the command a step of a saga, which acts for whoever has begun it."""
        self.saga, self.is_automatic = saga, saga.automatic

    # Writes.

    def put(self, record: Record) -> None:
        if self.annotate is not None and isinstance(record, Operation):
            record = self.annotate(self, record)
        self._changes[type(record), record.id] = record
        self._kinds.add(type(record))
        if isinstance(record, Vm):
            self._vm_changed(record.id, nodes_of(record))
        elif isinstance(record, Operation):
            self._operations_written.setdefault(record.kind, set()).add(record.id)
            self._operations_written_on.setdefault(record.target, set()).add(record.id)

    def delete(self, kind: type[Record], record_id: str) -> None:
        self._changes[kind, record_id] = None
        self._kinds.add(kind)
        if kind is Vm:
            self._vm_changed(record_id, ())

    def _vm_changed(self, vm_id: str, new_nodes: tuple[str, ...]) -> None:
        stored = self._state.get(Vm, vm_id)
        nodes = new_nodes if stored is None else (*new_nodes, *nodes_of(stored.record))
        for node_id in nodes:
            self._vms_changed_on.setdefault(node_id, set()).add(vm_id)

    def event(
        self,
        kind: str,
        subject: str,
        by: Author,
        *,
        tenant: str | None = None,
        **data: Any,
    ) -> None:
        """Add an event; without a ``tenant`` it is cluster-scoped."""
        self._history.append(
            Event(
                seq=0,
                id=self.new_id("event"),
                kind=kind,
                object=subject,
                tenant=self.tenant_of_cell() if tenant is None else tenant,
                at=self.now,
                by=by.principal,
                data=data,
            )
        )

    def audit(
        self,
        action: str,
        subject: str,
        by: Author,
        tenant: str | None = None,
        *,
        refused: str = "",
        count: int = 0,
        changes: tuple[FieldChange, ...] = (),
    ) -> None:
        """Add an audit record; without a ``tenant`` it is cluster-scoped.

        ``changes`` describe what no record shows, such as the path of a file that was read.
        """
        detailed = self._has_audit_level()
        self._history.append(
            AuditRecord(
                seq=0,
                id=self.new_id("audit"),
                action=action,
                object=subject,
                tenant=self.tenant_of_cell() if tenant is None else tenant,
                at=self.now,
                by=by.principal,
                request_id=by.request_id,
                account=by.account if detailed else "",
                address=by.address if detailed else "",
                changes=changes,
                refused=refused,
                count=count,
                cause=by.cause,
            )
        )

    def describe_changes(self, since: Savepoint) -> None:
        """Add what has changed since a savepoint to the first audit record since then."""
        if not self._has_audit_level():
            return
        for position in range(since.history_length, len(self._history)):
            entry = self._history[position]
            if isinstance(entry, AuditRecord):
                changes = describe(self.changes_since(since), entry.object, entry.tenant)
                self._history[position] = msgspec.structs.replace(
                    entry, changes=(*entry.changes, *changes)
                )
                return

    def _has_audit_level(self) -> bool:
        cluster = self.cluster()
        return cluster is None or cluster.schema_level >= AUDIT_LEVEL

    def finish(self, operation: Operation) -> None:
        """Move an operation that has ended from the records into history."""
        if self.annotate is not None:
            operation = self.annotate(self, operation)
        self.delete(Operation, operation.id)
        self._history.append(FinishedOperation(seq=0, operation=operation))

    def add_notes(self, since: Savepoint, notes: tuple[str, ...]) -> None:
        """Add notes to the operations that began after a savepoint, also if they have ended."""

        def noted(operation: Operation) -> Operation:
            return msgspec.structs.replace(operation, notes=(*operation.notes, *notes))

        for before, after in list(self.changes_since(since)):
            if before is None and isinstance(after, Operation):
                self._changes[Operation, after.id] = noted(after)
        for position in range(since.history_length, len(self._history)):
            entry = self._history[position]
            if isinstance(entry, FinishedOperation) and entry.operation.created_at == self.now:
                self._history[position] = FinishedOperation(seq=0, operation=noted(entry.operation))

    def trim_history(self, seqs: list[int]) -> None:
        self._trimmed.extend(seqs)

    def order_note(self, **parts: Any) -> None:
        """Add fields of ``NoteOrder`` to the ledger's note of this transaction."""
        self._note_order = msgspec.structs.replace(self._note_order, **parts)

    def give_up_term(self) -> None:
        """End the term once this is committed."""
        self._gives_up_term = True

    # Methods for the applier.

    def savepoint(self) -> Savepoint:
        return Savepoint(
            dict(self._changes),
            len(self._history),
            len(self._trimmed),
            self._gives_up_term,
            self._note_order,
        )

    def rollback(self, savepoint: Savepoint) -> None:
        self._changes = dict(savepoint.changes)
        del self._history[savepoint.history_length :]
        del self._trimmed[savepoint.trimmed_length :]
        self._gives_up_term = savepoint.gives_up_term
        self._note_order = savepoint.note_order

    def size(self) -> int:
        """Return the number of writes in the transaction; the ledger's note may need one more."""
        return len(self._changes) + len(self._history) + len(self._trimmed)

    def prepare(self, last_seq: int, audit: ChainEnd | None = None) -> PreparedTransaction:
        """Number the history entries densely after ``last_seq`` and return all writes.

        ``audit`` is the last audit record by now, which the new ones are linked to.
        """
        # An older release would drop the links, and also the names.
        detailed = self._has_audit_level()
        numbered: list[HistoryEntry] = []
        for seq, entry in enumerate(self._with_note(), start=last_seq + 1):
            placed = msgspec.structs.replace(self._named(entry) if detailed else entry, seq=seq)
            if detailed and isinstance(placed, AuditRecord):
                placed = linked(placed, audit)
                audit = end_at(placed)
            numbered.append(placed)
        if detailed:
            for key, record in self._changes.items():
                if isinstance(record, Operation):
                    self._changes[key] = self._completed(record)
        return PreparedTransaction(
            changes=tuple((kind, record_id, r) for (kind, record_id), r in self._changes.items()),
            history=tuple(numbered),
            trimmed=tuple(self._trimmed),
            gives_up_term=self._gives_up_term,
            audit=audit,
        )

    def _with_note(self) -> list[HistoryEntry]:
        """Return the entries with the ledger's note, which gets its own only if none can carry it.

        An audit record cannot: its link covers its fields.
        """
        has_ledger = self.find(LedgerHead, LEDGER) is not None
        note = note_of(self, self._note_order) if has_ledger else None
        entries = list(self._history)
        if note is None:
            return entries
        for position, entry in enumerate(entries):
            if not isinstance(entry, AuditRecord):
                entries[position] = msgspec.structs.replace(entry, ledger=pack(note))
                return entries
        return [
            *entries,
            LedgerEntry(seq=0, id=self.new_id("note"), at=self.now, ledger=pack(note)),
        ]

    def _named(self, entry: HistoryEntry) -> HistoryEntry:
        """Return an entry with the name of its object."""
        if isinstance(entry, LedgerEntry):
            return entry
        if isinstance(entry, FinishedOperation):
            return msgspec.structs.replace(entry, operation=self._completed(entry.operation))
        kind = entry.action if isinstance(entry, AuditRecord) else entry.kind
        return msgspec.structs.replace(entry, name=self._name_of(kind, entry.object))

    def _completed(self, operation: Operation) -> Operation:
        """Return an operation with the name that its target had when it began, and with a trace.

        One that no request has begun gets a trace of its own.
        """
        if operation.target_name and operation.trace:
            return operation
        return msgspec.structs.replace(
            operation,
            target_name=operation.target_name or self._name_of(operation.kind, operation.target),
            trace=operation.trace or derived_trace(operation.id),
        )

    def _name_of(self, kind: str, object_id: str) -> str:
        """Return the name of an object, also of one that this transaction deletes."""
        return name_in(self, kind, object_id) or name_in(self._state, kind, object_id)


class PreparedTransaction(Struct, frozen=True):
    """``audit`` is the last audit record after these writes."""

    changes: tuple[tuple[type[Record], str, Record | None], ...]
    history: tuple[HistoryEntry, ...]
    trimmed: tuple[int, ...]
    gives_up_term: bool = False
    audit: ChainEnd | None = None

    def __bool__(self) -> bool:
        return bool(self.changes or self.history or self.trimmed)
