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
from controlplane.record_kinds import RESOURCES
from controlplane.state import ClusterState, name_of
from shared.derived.quotas import COUNTED, Amounts, added, growth
from shared.derived.vm_properties import (
    group_names,
    held_addresses,
    images_of,
    nodes_of,
    ovn_nics,
    ports_of,
)
from shared.errors import NotFound
from shared.journals.migration import MigrationClaim
from shared.model import DEFAULT_TENANT, Cluster, Node, Operation, Record, Term, Vm
from shared.parts.audit import ChainEnd
from shared.records.history_entries import AuditRecord, Event, FinishedOperation, HistoryEntry
from shared.records.identity import Share, Tenant
from shared.records.images import Image
from shared.records.ledger import LedgerEntry
from shared.records.ledger_head import LEDGER, LedgerHead
from shared.records.networks import Network
from shared.records.standbys import StandbySeries
from shared.runtime.codec import pack
from shared.runtime.tracing import derived_trace

R = TypeVar("R", bound=Record)
Result_co = TypeVar("Result_co", covariant=True)


# Since this level, cluster-scoped objects have no tenant in history; release 0.4 shows only entries
# of the default tenant.
OWNERS_LEVEL = 4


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


def word_of(kind: type[Record]) -> str:
    """Return the word for a kind of resource in messages."""
    word = RESOURCES[kind].replace("ssh-", "SSH ").replace("vm-", "VM ").replace("-ip", " IP")
    return word.replace("-", " ")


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


class Transaction:
    """``term`` is the one to commit under; a dry run has none."""

    def __init__(
        self, state: ClusterState, ids: Ids, now: datetime, term: Term | None = None
    ) -> None:
        self._state = state
        self._changes: dict[tuple[type[Record], str], Record | None] = {}
        # The kinds of all changes, also of those that were rolled back: most commands ask about
        # kinds of which nothing has changed.
        self._kinds: set[type[Record]] = set()
        # By node: the VMs whose changes concern it, also those that were rolled back.
        self._vms_changed_on: dict[str, set[str]] = {}
        # By kind, and by target: the operations that were written, also those rolled back.
        self._operations_written: dict[str, set[str]] = {}
        self._operations_written_on: dict[str, set[str]] = {}
        self._history: list[HistoryEntry] = []
        self._trimmed: list[int] = []
        self._gives_up_term = False
        self._note_order = NoteOrder()
        self._ids = ids
        self.now = now
        self.term = term
        # Set by the applier while traces are exported: completes each operation that is written.
        self.annotate: Callable[[Transaction, Operation], Operation] | None = None

    # Reads.

    def new_id(self, kind: str) -> str:
        return self._ids.new(kind)

    def find(self, kind: type[R], record_id: str) -> R | None:
        if (kind, record_id) in self._changes:
            changed: R | None = self._changes[kind, record_id]  # type: ignore[assignment]
            return changed
        stored = self._state.get(kind, record_id)
        return None if stored is None else stored.record

    def revision_of(self, record_id: str) -> int | None:
        """Return the revision at which an object is stored: 0 once this transaction has changed it.

        None when there is no VM, node, operation or image of that id.
        """
        for kind in (Vm, Node, Operation, Image):
            if self.find(kind, record_id) is None:
                continue
            stored = self._state.get(kind, record_id)
            return 0 if stored is None or (kind, record_id) in self._changes else stored.revision
        return None

    def count(self, kind: type[Record]) -> int:
        """Return the number of records of a kind, including those that this transaction deletes."""
        new = sum(self._state.get(k, i) is None for k, i in self._changes if k is kind)
        return self._state.count(kind) + new

    def last_seq(self) -> int:
        """Return the ``seq`` of the last entry of history, with those of this transaction."""
        return self._state.last_seq + len(self._history)

    def cluster(self) -> Cluster | None:
        return next(self._changed(Cluster), None) or self._state.cluster()

    def tenant_of_cell(self) -> str:
        """Return the tenant that history entries record for cluster-scoped objects."""
        cluster = self.cluster()
        is_finalized = cluster is not None and cluster.schema_level >= OWNERS_LEVEL
        return "" if is_finalized else DEFAULT_TENANT

    def vm(self, vm_id: str) -> Vm:
        """Return a VM. Raises NotFound."""
        vm = self.find(Vm, vm_id)
        if vm is None:
            raise NotFound(f"there is no VM {vm_id}")
        return vm

    def node(self, node_id: str) -> Node:
        """Return a node. Raises NotFound."""
        node = self.find(Node, node_id)
        if node is None:
            raise NotFound(f"there is no node {node_id}")
        return node

    def resource(self, kind: type[R], resource_id: str) -> R:
        """Return a resource, such as a flavor. Raises NotFound."""
        resource = self.find(kind, resource_id)
        if resource is None:
            raise NotFound(f"there is no {word_of(kind)} {resource_id}")
        return resource

    def vm_by_name(self, tenant: str, name: str) -> Vm | None:
        return self.by_name(Vm, name, tenant)

    def node_by_name(self, name: str) -> Node | None:
        return self.by_name(Node, name)

    def by_name(self, kind: type[R], name: str, tenant: str = "") -> R | None:
        """Return the record with a name; cluster-scoped records have no tenant."""
        for record in self._changed(kind):
            if name_of(record) == (kind, tenant, name):
                return record
        record_id = self._state.id_by_name(kind, name, tenant)
        found = None if record_id is None else self.find(kind, record_id)
        return found if found is not None and name_of(found) == (kind, tenant, name) else None

    def named(self, kind: type[R], reference: str, tenant: str = "") -> R | None:
        """Return the record with a name or an id; records of other tenants are not found."""
        found = self.by_name(kind, reference, tenant) or self.find(kind, reference)
        return None if found is None or name_of(found)[1] != tenant else found

    def vms_in_network(self, network: str) -> Iterator[Vm]:
        """Yield the VMs that have a NIC in a network, by the network's ``key``."""
        for vm in self._changed(Vm):
            if any(port.network_key == network for port in ports_of(vm.id, vm.spec, vm.ports)):
                yield vm
        for vm_id in self._state.vm_ids_in_network(network):
            if (Vm, vm_id) not in self._changes:
                yield self._state.vms[vm_id].record

    def vms_in_group(self, tenant: str, name: str) -> Iterator[Vm]:
        """Yield the VMs that have a NIC with a security group."""
        for vm in self._changed(Vm):
            if vm.tenant == tenant and name in group_names(vm):
                yield vm
        for vm_id in self._state.vm_ids_in_group(tenant, name):
            if (Vm, vm_id) not in self._changes:
                yield self._state.vms[vm_id].record

    def members_of(self, group_id: str) -> Iterator[Vm]:
        """Yield the members of a VM group, with this transaction's changes."""
        yield from (vm for vm in self._changed(Vm) if vm.member and vm.member.group == group_id)
        for vm in self._state.members_of(group_id):
            if (Vm, vm.id) not in self._changes:
                yield vm

    def vms_at(self, cloud_id: str) -> Iterator[Vm]:
        """Yield the VMs at a cloud, with this transaction's changes."""
        yield from (vm for vm in self._changed(Vm) if vm.cloud and vm.cloud.cloud == cloud_id)
        yield from (vm for vm in self._state.vms_at(cloud_id) if (Vm, vm.id) not in self._changes)

    def outside_networks(self) -> list[Network]:
        """Return the networks with an uplink, with this transaction's changes."""
        stored = (n for n in self._state.outside_networks() if (Network, n.id) not in self._changes)
        return [*stored, *(network for network in self._changed(Network) if network.outside)]

    def ovn_nic_count(self) -> int:
        """Return the number of NICs in all overlay networks, with this transaction's changes."""
        more = sum(ovn_nics(after) - ovn_nics(before) for before, after in self.changes_of(Vm))
        return self._state.ovn_nic_count() + more

    def vm_id_by_mac(self, mac: str) -> str | None:
        for vm in self._changed(Vm):
            if any(port.mac == mac for port in vm.ports):
                return vm.id
        return self._unless_deleted(self._state.vm_id_by_mac(mac))

    def vm_by_domain(self, domain_uuid: str) -> Vm | None:
        """Return the adopted VM whose domain has a UUID."""
        for vm in self._changed(Vm):
            if vm.adoption is not None and vm.domain_uuid == domain_uuid:
                return vm
        vm_id = self._state.vm_id_by_domain(domain_uuid)
        return None if vm_id is None else self.find(Vm, vm_id)

    def vm_id_by_address(self, network: str, address: str) -> str | None:
        """Return the VM that has an address (without its prefix length), by network key."""
        for vm in self._changed(Vm):
            if (network, address) in held_addresses(vm):
                return vm.id
        return self._unless_deleted(self._state.vm_id_by_address(network, address))

    def _unless_deleted(self, vm_id: str | None) -> str | None:
        return None if vm_id is None or self.find(Vm, vm_id) is None else vm_id

    def all_of(self, kind: type[R]) -> Iterator[R]:
        """Yield every record of a kind, with this transaction's changes, in no order."""
        yield from self._changed(kind)
        for stored in self._state.all_of(kind):
            if (kind, stored.record.id) not in self._changes:
                yield stored.record

    def shares(self) -> Iterator[Share]:
        """Yield every share, with this transaction's changes, in no order."""
        return self.all_of(Share)

    def nodes(self) -> Iterator[Node]:
        """Yield every node, with this transaction's changes, in no order."""
        return self.all_of(Node)

    def vms_on(self, node_id: str) -> Iterator[Vm]:
        """Yield the VMs that a node may have anything of, with this transaction's changes."""
        for vm in self._changed(Vm):
            if node_id in nodes_of(vm):
                yield vm
        for vm_id in self._state.vm_ids_on(node_id):
            if (Vm, vm_id) not in self._changes:
                yield self._state.vms[vm_id].record

    def vms_of_image(self, image_id: str) -> Iterator[Vm]:
        """Yield the VMs that use an image, with this transaction's changes."""
        for vm in self._changed(Vm):
            if image_id in images_of(vm):
                yield vm
        for vm_id in self._state.vm_ids_of_image(image_id):
            if (Vm, vm_id) not in self._changes:
                yield self._state.vms[vm_id].record

    def claims(self) -> Iterator[MigrationClaim]:
        """Yield the open migrations, with this transaction's changes."""
        for vm in self._changed(Vm):
            if vm.status.migration is not None:
                yield vm.status.migration
        for vm_id in self._state.claimed_vm_ids():
            claim = self._state.vms[vm_id].record.status.migration
            if (Vm, vm_id) not in self._changes and claim is not None:
                yield claim

    def operations_on(self, target: str) -> list[Operation]:
        """Return the open operations on an object, oldest first."""
        ids = {*self._state.operation_ids_on(target), *self._operations_written_on.get(target, ())}
        found = [self.find(Operation, operation_id) for operation_id in sorted(ids)]
        return [op for op in found if op is not None and op.target == target]

    def standby_series_of(self, vm_id: str) -> list[StandbySeries]:
        """Return the series of copies that nodes keep of a VM, oldest first."""
        found = [each for each in self._changed(StandbySeries) if each.vm == vm_id]
        for each in self._state.standby_series_of(vm_id):
            if (StandbySeries, each.id) not in self._changes:
                found.append(each)
        return sorted(found, key=lambda series: series.id)

    def changes_of(self, kind: type[R]) -> Iterator[tuple[R | None, R | None]]:
        """Yield (before, after) of each record of a kind that this transaction changes."""
        if kind not in self._kinds:
            return
        for (changed_kind, record_id), after in self._changes.items():
            if changed_kind is kind:
                stored = self._state.get(kind, record_id)
                yield None if stored is None else stored.record, after  # type: ignore[misc]

    def written_operation_ids(self, kind: str) -> list[str]:
        """Return the ids of the operations of a kind that this transaction may have written."""
        return sorted(self._operations_written.get(kind, ()))

    def vm_changes_on(self, node_id: str) -> Iterator[tuple[Vm | None, Vm | None]]:
        """Yield (before, after) of each changed VM that a node may have, or had, anything of."""
        for vm_id in self._vms_changed_on.get(node_id, ()):
            if (Vm, vm_id) in self._changes:
                stored = self._state.get(Vm, vm_id)
                yield None if stored is None else stored.record, self.find(Vm, vm_id)

    def changes_since(self, savepoint: Savepoint) -> Iterator[tuple[Record | None, Record | None]]:
        """Yield (before, after) of each record that changed after a savepoint."""
        earlier = savepoint.changes
        for key, after in self._changes.items():
            if key not in earlier:
                stored = self._state.get(*key)
                yield None if stored is None else stored.record, after
            elif earlier[key] is not after:
                yield earlier[key], after

    def has_quotas(self) -> bool:
        """Return whether any tenant may have a quota."""
        return self._state.has_quotas() or any(kind is Tenant for kind, _ in self._changes)

    def usage(self, tenant: str) -> Amounts:
        """Return what a tenant uses of its quota, with this transaction's changes."""
        usage = self._state.usage(tenant)
        for kind in COUNTED:
            for before, after in self.changes_of(kind):
                record = after or before
                if isinstance(record, COUNTED) and record.tenant == tenant:
                    usage = added(usage, growth(before, after))
        return usage

    def _changed(self, kind: type[R]) -> Iterator[R]:
        if kind not in self._kinds:
            return
        for (changed_kind, _), record in self._changes.items():
            if changed_kind is kind and record is not None:
                yield record  # type: ignore[misc]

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
    ) -> None:
        """Add an audit record; without a ``tenant`` it is cluster-scoped."""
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
                self._history[position] = msgspec.structs.replace(entry, changes=changes)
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
