"""Begins the encryption of a VM's existing disks, and the move of each one."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.disk_keys import key_for_new_disk
from controlplane.commands.sagas import (
    CancelOperation,
    Effect,
    new_saga,
    open_saga,
)
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.disk_moves import MOVE_DEADLINE, MoveDisk
from controlplane.commands.vm.disks import disk_of
from controlplane.features.encryption.commands.keys import WHAT
from shared.derived.key_uses import clear_disks
from shared.errors import FieldError, MoveRefused
from shared.model import Operation, Vm
from shared.parts.disk_moves import EncryptJournal

ENCRYPT = "vm.encrypt"


class MoveSteps(Struct, frozen=True):
    """The steps of the saga that moves a disk."""

    names: tuple[str, ...]
    no_return: frozenset[str]


class EncryptVm(Struct, frozen=True, kw_only=True, tag="encrypt_vm"):
    """Returns the operation's id. Raises NotFound, MoveRefused, StateConflict."""

    vm_id: str
    mib_per_s: int = 0
    steps: tuple[str, ...]
    moves: MoveSteps
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, WHAT)
        vm = transaction.vm(self.vm_id)
        journal = EncryptJournal(
            key=key_for_new_disk(transaction, vm.tenant),
            disks=tuple(clear_disks(vm)),
            mib_per_s=self.mib_per_s,
        )
        if reasons := tuple(_reasons(transaction, vm, journal, self.moves)):
            raise MoveRefused(reasons)
        operation = new_saga(
            transaction,
            ENCRYPT,
            target=vm.id,
            tenant=vm.tenant,
            steps=self.steps,
            no_return=frozenset(),
            by=self.by,
            within=MOVE_DEADLINE * len(journal.disks),
            journal=journal,
        )
        open_saga(transaction, begin_next_move(self.moves)(transaction, operation))
        transaction.audit(ENCRYPT, vm.id, self.by, vm.tenant)
        return operation.id


def _reasons(
    transaction: Transaction, vm: Vm, journal: EncryptJournal, steps: MoveSteps
) -> Iterator[FieldError]:
    if not journal.key:
        why = "the VM's tenant has no key: create one first (novacron tenant key create)"
        yield FieldError("", "no_key", why)
    if not journal.disks:
        yield FieldError("", "encrypted", f"{vm.name!r} has no disk in clear")
    elif any(operation.kind == ENCRYPT for operation in transaction.operations_on(vm.id)):
        yield FieldError("", "disks_in_use", f"{vm.name!r} is already being encrypted")
    elif journal.key:
        moves = (_move(vm, disk, journal, steps, Author("")) for disk in journal.disks)
        yield from dict.fromkeys(why for move in moves for why in move.reasons(transaction))


def journal_of(operation: Operation) -> EncryptJournal:
    assert isinstance(operation.saga, EncryptJournal), "the journal of an encryption"
    return operation.saga


def _move(vm: Vm, disk: str, journal: EncryptJournal, steps: MoveSteps, by: Author) -> MoveDisk:
    return MoveDisk(
        vm_id=vm.id,
        disk=disk,
        pool=disk_of(vm, disk).pool,
        mib_per_s=journal.mib_per_s,
        key=journal.key,
        steps=steps.names,
        no_return=steps.no_return,
        by=by,
    )


def disks_left(vm: Vm, journal: EncryptJournal) -> list[str]:
    return [disk for disk in clear_disks(vm) if disk in journal.disks]


def begin_next_move(steps: MoveSteps) -> Effect:
    """Start the move of the next disk in clear. Raises MoveRefused."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        vm, journal = transaction.vm(operation.target), journal_of(operation)
        if not (left := disks_left(vm, journal)):
            return operation
        move = _move(vm, left[0], journal, steps, Author(operation.by, trace=operation.trace))
        child = replace(move, parent=operation.id).decide(transaction)
        return replace(operation, saga=replace(journal, disk=left[0], child=child))

    return effect


def finish(transaction: Transaction, operation: Operation) -> Operation:
    transaction.event(
        "vm.encrypted", operation.target, Author(operation.by), tenant=operation.tenant
    )
    return operation


def cancel_move(transaction: Transaction, operation: Operation) -> Operation:
    cancel = CancelOperation(operation_id=journal_of(operation).child, by=Author(operation.by))
    cancel.decide(transaction)
    return operation
