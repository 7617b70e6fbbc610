"""Writes a drain's changes: its node's cordon, its journal, and the new nodes of stopped VMs.

The functions below ``RequestDrain`` are effects of the steps in ``controlplane/sagas/drain.py``.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.node.nodes import put_cordon
from controlplane.commands.operations import open_operation_id, put_vm
from controlplane.commands.sagas import (
    CancelOperation,
    Effect,
    is_past_return,
    new_saga,
    open_saga,
)
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.migrations import MIGRATE
from controlplane.commands.vm.unpinned_vms import left_node
from controlplane.state.cluster_state import ClusterState
from shared.derived.maintenance import has_guest_on, unfinished_work
from shared.derived.problems import named
from shared.derived.standby_rules import same_node_notes
from shared.derived.vm_properties import data_elsewhere
from shared.errors import StateConflict
from shared.journals.migration import DrainJournal, DrainTry, Unanswered, VmLeft
from shared.model import AttemptState, Node, Operation, OperationState, Vm
from shared.records.maintenance import MaintenanceRun, NodeOutcome
from shared.records.network.routers import Router

DRAIN = "node.drain"
# A node of 100 VMs empties within hours, two at a time; a longer wait needs a person.
DRAIN_DEADLINE = timedelta(hours=24)


class RequestDrain(Struct, frozen=True, kw_only=True, tag="request_drain"):
    """Returns the operation's id; a repeated request gets the operation in progress.

    Raises NotFound, StateConflict while an earlier drain is being undone, or when the drain in
    progress skips other VMs or lacks a requested option.
    """

    node_id: str
    reason: str
    skip: tuple[str, ...]
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author
    run: str = ""
    auto_converge: bool = False
    max_downtime_ms: int = 0

    def decide(self, transaction: Transaction) -> str:
        node = transaction.node(self.node_id)
        if node.maintenance is not None and node.maintenance.run != self.run:
            raise StateConflict(
                f"node {node.name!r} is being updated: wait until it is returned, or cancel the "
                "run (novacron cluster roll --cancel RUN)"
            )
        for operation in transaction.operations_on(node.id):
            if operation.kind == DRAIN and operation.undoing:
                raise StateConflict(
                    f"{operation.id}, which is draining the node, is being cancelled: try again "
                    "when it has finished"
                )
            if operation.kind == DRAIN:
                self._check_same(transaction, operation)
                return operation.id
        journal = DrainJournal(
            reason=self.reason,
            skip=self.skip,
            run=self.run,
            auto_converge=self.auto_converge,
            max_downtime_ms=self.max_downtime_ms,
        )
        total = len(to_move(journal, node, transaction.vms_on(node.id)))
        operation = new_saga(
            transaction,
            DRAIN,
            target=node.id,
            tenant=transaction.tenant_of_cell(),
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=DRAIN_DEADLINE,
            journal=replace(journal, total=total),
        )
        open_saga(transaction, operation)
        transaction.audit(DRAIN, node.id, self.by)
        transaction.event(
            "node.drain_requested", node.id, self.by, name=node.name, operation=operation.id
        )
        return operation.id

    def _check_same(self, transaction: Transaction, in_progress: Operation) -> None:
        """Raise StateConflict unless the drain in progress does what this request asks for."""
        journal = journal_of(in_progress)
        other_downtime = self.max_downtime_ms not in (0, journal.max_downtime_ms)
        if other_downtime or (self.auto_converge and not journal.auto_converge):
            raise StateConflict(
                f"{in_progress.id} is already draining the node, without these options for busy "
                f"guests: cancel it (novacron op cancel {in_progress.id}) and try again"
            )
        skips = journal.skip
        if set(skips) != set(self.skip):
            names = [vm.name for skip in skips if (vm := transaction.find(Vm, skip)) is not None]
            raise StateConflict(
                f"{in_progress.id} is already draining the node, skipping "
                f"{', '.join(sorted(names)) or 'no VM'}: wait for it, or cancel it (novacron op "
                f"cancel {in_progress.id}) and try again"
            )


def to_move(journal: DrainJournal, node: Node, vms: Iterable[Vm]) -> list[Vm]:
    """Return those of a node's VMs that a drain has to move, or to wait for."""
    if not journal.run:
        return list(vms)
    return [
        vm
        for vm in vms
        if unfinished_work(vm, node) or (has_guest_on(vm, node) and vm.id not in journal.skip)
    ]


def cordon_for(transaction: Transaction, operation: Operation) -> Operation:
    """Cordon the node, unless it is cordoned already."""
    node = transaction.node(operation.target)
    journal = journal_of(operation)
    if node.cordoned:
        return operation
    reason = journal.reason or f"drained by {operation.by}"
    put_cordon(transaction, node, Author(operation.by), cordoned=True, reason=reason)
    return replace(operation, saga=replace(journal, cordoned=True))


def uncordon_again(transaction: Transaction, operation: Operation) -> Operation:
    """Uncordon the node after a cancelled drain that had cordoned it.

    After a failed drain it stays cordoned: it is half empty, and its operator still wants it empty.
    A cordon with ``hands_off`` is somebody else's.
    """
    node = transaction.find(Node, operation.target)
    cancelled = operation.state is OperationState.CANCELLING
    is_ours = node is not None and journal_of(operation).cordoned and not node.hands_off
    if node is not None and node.cordoned and is_ours and cancelled:
        put_cordon(transaction, node, Author(operation.by), cordoned=False, reason="")
    return operation


def move_vm(
    vm_id: str,
    steps: tuple[str, ...],
    no_return: frozenset[str],
    new_node: str | None = None,
    companions: dict[str, str] | None = None,
) -> Effect:
    """Request a VM's migration, and record the operation in the journal.

    Without ``new_node`` it goes to any node that fits. ``companions`` move with it, each to its new
    node.
    """

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        now, journal = transaction.now, journal_of(operation)
        request = RequestMigration(
            vm_id=vm_id,
            destination=new_node,
            steps=steps,
            no_return=no_return,
            by=Author(operation.by, trace=operation.trace),
            parent=operation.id,
            companions=companions or {},
            auto_converge=journal.auto_converge,
            max_downtime_ms=journal.max_downtime_ms,
        )
        request.decide(transaction)
        before = {each.vm: each.count for each in journal.tries}
        tries = tuple(
            DrainTry(vm=each, operation=child, count=before.get(each, 0) + 1, at=now)
            for each in (vm_id, *request.companions)
            if (child := open_operation_id(transaction, MIGRATE, transaction.vm(each))) is not None
        )
        moved = {each.vm for each in tries}
        others = tuple(each for each in journal.tries if each.vm not in moved)
        return replace(operation, saga=replace(journal, tries=(*others, *tries)))

    return effect


def release_vm(vm_id: str, new_node: str | None) -> Effect:
    """Bind a stopped VM to another node that sees its disks; a VM without disks to none.

    The old node cleans up its files. A VM with disks always has a node, because some node must
    delete them one day.
    """

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm = transaction.vm(vm_id)
        attempt = vm.status.attempt
        stopped = attempt is None or attempt.state is AttemptState.ENDED
        here = vm.status.node == operation.target and vm.status.unproven is None
        claimed = vm.status.migration is not None or vm.status.backup is not None
        bound = claimed or vm.adoption is not None or bool(data_elsewhere(vm))
        if not (here and stopped) or vm.deleting or bound:
            raise StateConflict(f"{vm.name!r} is no longer stopped on the node")
        assert new_node is not None or not vm.spec.disks, "disks need a node"
        status = left_node(transaction, vm, transaction.node(operation.target), new_node)
        by = Author(operation.by)
        transaction.event(
            "vm.released", vm.id, by, tenant=vm.tenant, node=operation.target, new_node=new_node
        )
        put_vm(transaction, replace(vm, status=status))
        return operation

    return effect


def refuse_release(vm_id: str, reason: str) -> Effect:
    """Record that a stopped VM stays, because its new node has refused it."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal = journal_of(operation)
        stays = VmLeft(vm=vm_id, name=transaction.vm(vm_id).name, reason=reason)
        others = tuple(each for each in journal.refused if each.vm != vm_id)
        return replace(operation, saga=replace(journal, refused=(*others, stays)))

    return effect


def note_answer(node_id: str, *, answered: bool) -> Effect:
    """Record that a node has stopped answering, or that it answers again."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal = journal_of(operation)
        unreachable = tuple(each for each in journal.unanswered if each.node != node_id)
        if not answered:
            unreachable = (*unreachable, Unanswered(node_id, transaction.now))
        return replace(operation, saga=replace(journal, unanswered=unreachable))

    return effect


def cancel_moves(transaction: Transaction, operation: Operation) -> Operation:
    """Cancel the drain's migrations that can be cancelled; the others complete."""
    for attempt in journal_of(operation).tries:
        child = transaction.find(Operation, attempt.operation)
        if child is not None and not is_past_return(child):
            CancelOperation(operation_id=child.id, by=Author(operation.by)).decide(transaction)
    return operation


def draining_nodes(state: ClusterState) -> set[str]:
    """Return the ids of the nodes that are being drained, or updated."""
    sagas = (state.operations[saga_id].record for saga_id in state.saga_ids())
    drained_ids = {saga.target for saga in sagas if saga.kind == DRAIN and not saga.undoing}
    runs = (stored.record for stored in state.all_of(MaintenanceRun))
    nodes = (state.find(Node, id_) for run in runs for id_ in run.ids(NodeOutcome.ACTIVE))
    marks = ((node.id, node.maintenance) for node in nodes if node and node.maintenance)
    return drained_ids | {id_ for id_, mark in marks if mark.cordon_reason is not None}


def due_nodes(state: ClusterState, drain: Operation | None) -> list[str]:
    """Return the ids of the nodes that a drain's maintenance run has yet to update."""
    run_id = drain.saga.run if drain is not None and isinstance(drain.saga, DrainJournal) else ""
    run = state.find(MaintenanceRun, run_id) if run_id else None
    return [] if run is None else [*run.ids(NodeOutcome.PENDING), *run.ids(NodeOutcome.ACTIVE)]


def drained(transaction: Transaction, operation: Operation) -> Operation:
    """Record that the node is empty. Raises StateConflict when it is not."""
    node = transaction.node(operation.target)
    if to_move(journal_of(operation), node, transaction.vms_on(node.id)):
        raise StateConflict(f"{node.name!r} is not empty")
    transaction.event("node.drained", node.id, Author(operation.by), name=node.name)
    journal = journal_of(operation)
    moved = (transaction.find(Vm, attempt.vm) for attempt in journal.tries)
    notes = [
        f"{vm.name}: {note}"
        for vm in moved
        if vm is not None and (new_node := transaction.find(Node, vm.status.node or ""))
        for note in same_node_notes(transaction.standby_series_of(vm.id), new_node)
    ]
    if routers := [r.name for r in transaction.all_of(Router) if r.gateways[:1] == (node.id,)]:
        notes.append(f"{node.name} is still the gateway of {named('routers', routers)}")
    return replace(operation, saga=replace(journal, left=()), notes=(*operation.notes, *notes))


def note_ends(ends: tuple[DrainTry, ...]) -> Effect:
    """Record how migrations have ended, unless a VM's migration was requested again meanwhile."""
    by_operation = {end.operation: end for end in ends}

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal = journal_of(operation)
        tries = tuple(by_operation.get(each.operation, each) for each in journal.tries)
        return replace(operation, saga=replace(journal, tries=tries))

    return effect


def note_left(left: tuple[VmLeft, ...]) -> Effect:
    """Record which VMs are still on the node, and why."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        return replace(operation, saga=replace(journal_of(operation), left=left))

    return effect


def journal_of(operation: Operation) -> DrainJournal:
    assert isinstance(operation.saga, DrainJournal), "a drain's journal"
    return operation.saga
