"""Writes the changes of a migration that copies the files of a stopped VM to another node.

Before copying starts, the copies are recorded as a pending cleanup on that node. This reserves
their space, and has them deleted as soon as the claim ends other than by ``arrive``. The functions
are effects of the steps in ``controlplane/sagas/stopped_moves.py``.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.conditions import without_condition
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import check_recovered
from controlplane.commands.sagas import Effect
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.migration_queue import check_queue_position
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.commands.vm.unpinned_vms import NodeCheck, left_node, note_rebound
from shared.derived.snapshot_memory import is_memory_file, with_memories
from shared.derived.standby_rules import same_node_notes
from shared.derived.unpinned_vms import is_stopped, unshared_disks
from shared.derived.vm_properties import PLACED, may_have_run, stopped_move_of
from shared.errors import StateConflict
from shared.journals.migration import (
    Leftover,
    MigrationFigures,
    MigrationJournal,
    StoppedMove,
)
from shared.messages.file_orders import StoppedFiles
from shared.model import Operation, Power, Vm
from shared.parts.attachments import PoolFile


def journals_of(operation: Operation) -> tuple[MigrationJournal, StoppedMove]:
    journal = operation.saga
    assert isinstance(journal, MigrationJournal), "a migration's journal"
    assert journal.stopped is not None, "it moves a stopped VM"
    return journal, journal.stopped


def why_superseded(vm: Vm, operation: Operation) -> str:
    """Return why copies of a VM's files may lack its newest data; empty if the record knows of
    nothing.
    """
    journal, move = journals_of(operation)
    if stopped_move_of(vm) != operation.id or vm.status.node != journal.source:
        return "the VM has left its node in the meantime"
    starts = move.was_stopped and vm.spec.power is not Power.STOPPED
    if starts or vm.status.generation != move.generation or not is_stopped(vm):
        return "the VM was started in the meantime, so it was not moved: migrate it again"
    return ""


def begin_copy(
    destination: str, found: StoppedFiles, check: NodeCheck, limits: MigrationLimits
) -> Effect:
    """Reserve slots and space to copy the files ``found``. Raises StateConflict if unavailable."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, (journal, move) = _claimed(transaction, operation), journals_of(operation)
        check_recovered(transaction, vm)
        check(transaction, vm, destination)
        check_queue_position(transaction, operation, destination, limits)
        # It tells this cleanup from earlier ones on that node, and after a restore of the cluster
        # the new node from the old one.
        generation = vm.status.generation + 1
        copies = Leftover(
            node=destination,
            generation=generation,
            disks=unshared_disks(vm, transaction.node(journal.source)),
            empty=True,
            arrival=True,
            fetch=operation.id,
            files=tuple(PoolFile(pool=file.pool, name=file.name) for file in found.files),
        )
        status = replace(
            vm.status,
            generation=generation,
            has_run=may_have_run(vm),
            leftovers=(*vm.status.leftovers, copies),
        )
        put_vm(transaction, replace(vm, status=status))
        move = replace(move, generation=generation, files=found.files, stamp=found.stamp)
        saga = replace(
            journal, destination=destination, generation=generation, stopped=move, awaited=None
        )
        return replace(operation, saga=saga)

    return effect


def arrive(uefi_variables: bytes, copied_bytes: int) -> Effect:
    """Bind the VM to the node that has its copies; its old files become a pending cleanup."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, (journal, move) = _claimed(transaction, operation), journals_of(operation)
        copies = next((x for x in vm.status.leftovers if x.fetch == operation.id), None)
        if copies is None or transaction.node(copies.node).is_off:
            raise StateConflict(f"the new node of {vm.name!r} is lost")
        source, destination = transaction.node(journal.source), transaction.node(copies.node)
        others = tuple(left for left in vm.status.leftovers if left is not copies)
        free = replace(
            without_condition(vm.status, PLACED),  # Capacity is allocated at its next start.
            backup=None,
            leftovers=others,
            rests_on=source.id if move.was_proven else "",
        )
        status = left_node(transaction, replace(vm, status=free), source, destination.id)
        memory = tuple(file for file in copies.files if is_memory_file(file.name))
        old = replace(status.leftovers[-1], disks=copies.disks, memory=memory)
        status = replace(status, leftovers=(*others, old), crashes=0, not_before=None, fault=None)
        why = "its migration has copied its disks"
        note_rebound(transaction, vm, source, destination, why, Author(operation.by))
        variables = uefi_variables or vm.uefi_variables
        disks = with_memories(
            vm.disks, lambda m: replace(m, node=destination.id) if m.file in memory else m
        )
        put_vm(transaction, replace(vm, status=status, disks=disks, uefi_variables=variables))
        took_ms = int((transaction.now - operation.created_at).total_seconds() * 1000)
        figures = MigrationFigures(total_ms=max(took_ms, 0), transferred_bytes=copied_bytes)
        saga = replace(journal, figures=figures, stopped=replace(move, files=()))
        notes = same_node_notes(transaction.standby_series_of(vm.id), destination)
        return replace(operation, saga=saga, notes=(*operation.notes, *notes))

    return effect


def end_claim(transaction: Transaction, operation: Operation) -> Operation:
    """Let the VM stay where it was; from then on its copies are deleted."""
    vm, (journal, move) = transaction.find(Vm, operation.target), journals_of(operation)
    if vm is not None and stopped_move_of(vm) == operation.id:
        put_vm(transaction, replace(vm, status=replace(vm.status, backup=None)))
    return replace(operation, saga=replace(journal, stopped=replace(move, files=())))


def _claimed(transaction: Transaction, operation: Operation) -> Vm:
    vm = transaction.vm(operation.target)
    if why := why_superseded(vm, operation):
        raise StateConflict(why)
    return vm
