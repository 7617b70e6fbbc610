"""Begins moves to clouds, and hands the right to run from an original to its instance.

The functions below ``RequestMove`` are effects of the steps in ``sagas/departure.py``.
"""

from __future__ import annotations

import contextlib
from datetime import timedelta
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.admission_rules import admit
from controlplane.commands.conditions import without_condition
from controlplane.commands.operations import CREATE, put_vm
from controlplane.commands.resources.returning_records import unused_name
from controlplane.commands.sagas import CancelOperation, Effect, new_saga, open_saga
from controlplane.commands.stop_proof import why_not_ended
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.vms import ActOnVm, check_name_free
from controlplane.features.backups.commands.backup_index import Source, backup_in
from controlplane.features.backups.commands.backups import RequestBackup
from controlplane.features.backups.commands.backups import journal_of as backup_journal
from controlplane.features.cloud_moves import rules
from controlplane.features.clouds.billing import instance_of
from controlplane.features.clouds.commands.clouds import check_transferable
from controlplane.features.clouds.commands.progress import FailRequest, open_one, remove_vm
from controlplane.features.clouds.commands.requests import check_creation, open_request, planned_vm
from controlplane.features.clouds.tags import tag_prefix
from shared.derived.problems import problem
from shared.derived.states import VmAction, vm_phase
from shared.derived.vm_properties import PLACED
from shared.errors import StateConflict, ValidationFailed
from shared.journals.cloud_moves import CloudMoveJournal, Destination, Moved
from shared.model import DEFAULT_TENANT, Operation, Power, Problem, Vm, VmPhase
from shared.records.backups import BackupTarget, series_id
from shared.records.clouds import Cloud
from shared.records.identity import Tenant

RESTORE, MIGRATE = "backup.cloud_restore", "vm.cloud_migrate"
# A backup and an upload of 16 TiB at 100 MiB/s.
DEADLINE = timedelta(days=5)
# Each upload costs money before the tenant's limit counts anything.
MOVES_PER_TENANT_MAX = 8


class RequestMove(Struct, frozen=True, kw_only=True, tag="request_cloud_move"):
    """Restores a ``backup`` of the VM ``vm_id`` at a cloud; without one, migrates that VM.

    Returns the operation's id, also that of the same move in progress. Raises NotFound, NameTaken,
    StateConflict, ValidationFailed, CloudLimitExceeded, RuleViolated, UpgradeUnfinished.
    """

    to: Destination
    tenant: str
    vm_id: str
    target_id: str
    backup: str = ""
    allow_clear: bool = False
    shutdown_s: int = 0
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "moving a VM to a cloud")
        cloud, target = transaction.resource(Cloud, self.to.cloud), self.backup or self.vm_id
        if in_progress := self._in_progress(transaction, target):
            return in_progress
        check_transferable(cloud)
        transaction.resource(BackupTarget, self.target_id)
        (self._check_backup if self.backup else self._check_original)(transaction)
        journal = CloudMoveJournal(
            to=self.to,
            new_vm=transaction.new_id("vm"),
            target=self.target_id,
            vm=self.vm_id,
            backup=self.backup,
            allow_clear=self.allow_clear,
            shutdown_s=self.shutdown_s,
        )
        warnings = admit(transaction, checked_vm(transaction, self.tenant, self.to, journal.new_vm))
        kind = RESTORE if self.backup else MIGRATE
        operation = new_saga(
            transaction,
            kind,
            target=target,
            tenant=self.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=DEADLINE,
            journal=journal,
            notes=warnings,
        )
        open_saga(transaction, operation)
        transaction.audit(kind, target, self.by, self.tenant)
        return operation.id

    def _in_progress(self, transaction: Transaction, target: str) -> str:
        """Return the same move if it is open. Raises StateConflict if others are in the way."""
        moves = [
            (operation, operation.saga.to)
            for operation in transaction.all_of(Operation)
            if isinstance(operation.saga, CloudMoveJournal) and operation.tenant == self.tenant
        ]
        for operation, to in moves:
            if (operation.target, to) == (target, self.to) and not operation.undoing:
                return operation.id
            if to.name == self.to.name or operation.target == self.vm_id == target:
                raise StateConflict(
                    f"{operation.id} is moving {to.name!r} to a cloud: wait for it to finish"
                )
        if len(moves) >= MOVES_PER_TENANT_MAX:
            raise StateConflict(
                f"the tenant has {len(moves)} moves in progress, the maximum: wait for one"
            )
        return ""

    def _check_backup(self, transaction: Transaction) -> None:
        source = Source(series=series_id(self.vm_id, self.target_id), backup=self.backup)
        verification = backup_in(transaction, source)[1].verification
        if verification is not None and verification.problem:
            raise StateConflict(
                f"{self.backup} is marked bad ({verification.problem}): restore another backup"
            )
        check_name_free(transaction, self.tenant, self.to.name)

    def _check_original(self, transaction: Transaction) -> None:
        _check_movable(transaction.vm(self.vm_id), self.to, allow_clear=self.allow_clear)


def journal_of(operation: Operation) -> CloudMoveJournal:
    assert isinstance(operation.saga, CloudMoveJournal), "the journal of a move"
    return operation.saga


def with_journal(operation: Operation, **changes: Any) -> Operation:
    return replace(operation, saga=replace(journal_of(operation), **changes))


def disks_of(vm: Vm) -> tuple[tuple[str, int], ...]:
    return tuple((disk.name, disk.size_gib) for disk in vm.spec.disks)


def checked_vm(transaction: Transaction, tenant: str, to: Destination, vm_id: str) -> Vm:
    """Return the VM that a move would create now, without its image.

    Raises NotFound, StateConflict, ValidationFailed, CloudLimitExceeded.
    """
    cloud = transaction.resource(Cloud, to.cloud)
    if tenant != DEFAULT_TENANT:
        transaction.resource(Tenant, tenant)  # During an upload it may own nothing, and be deleted.
    there, faults = rules.at_cloud(transaction, cloud, tenant, to)
    if there is None:
        raise ValidationFailed(faults)
    vm = planned_vm(transaction, cloud, tenant, to.name, there, vm_id)
    vm = replace(vm, description=to.description, labels=to.labels, flavor=to.flavor)
    check_creation(transaction, cloud, vm)
    return vm


def _check_movable(vm: Vm, to: Destination, *, allow_clear: bool) -> None:
    """Raises ValidationFailed, StateConflict."""
    if faults := (*rules.departure_faults(vm), *rules.guest_faults(vm, allow_clear=allow_clear)):
        raise ValidationFailed(faults)
    if disks_of(vm) != to.disks_gib:
        raise StateConflict(f"the disks of {vm.name!r} have just changed: try again")


def _author(operation: Operation) -> Author:
    return Author(operation.by, trace=operation.trace)


def shut_down(transaction: Transaction, operation: Operation) -> Operation:
    """Request the original's shutdown, as ``vm shutdown`` does. Raises StateConflict."""
    vm = transaction.vm(operation.target)
    was_running = vm.spec.power is not Power.STOPPED
    if was_running:
        ActOnVm(
            vm_id=vm.id,
            action=VmAction.SHUTDOWN if vm_phase(vm) is VmPhase.RUNNING else VmAction.STOP,
            by=_author(operation),
            deadline_s=journal_of(operation).shutdown_s,
        ).decide(transaction)
    return with_journal(operation, asked=True, was_running=was_running)


def hold(transaction: Transaction, operation: Operation) -> Operation:
    """Hold the original, whose guest has ended. Raises StateConflict, ValidationFailed."""
    journal, vm = journal_of(operation), transaction.vm(operation.target)
    _check_off(transaction, vm)
    _check_movable(vm, journal.to, allow_clear=journal.allow_clear)
    cloud = transaction.resource(Cloud, journal.to.cloud)
    tag = tag_prefix(transaction.cluster()) + journal.new_vm
    moved = Moved(cloud=cloud.id, cloud_name=cloud.name, vm=journal.new_vm, tag=tag, name=vm.name)
    put_vm(transaction, replace(vm, moved=moved))
    return operation


def _check_off(transaction: Transaction, vm: Vm) -> None:
    why = why_not_ended(transaction, vm, transaction.now)
    if why or vm.deleting or vm.spec.power is not Power.STOPPED:
        raise StateConflict(
            f"{vm.name!r} is not confirmed off: {why or 'it was changed meanwhile'}"
        )


def free_original(transaction: Transaction, vm: Vm, *, starts: bool) -> None:
    """End an original's hold, and give it its name back if it is free."""
    name = vm.name
    if vm.moved is not None and vm.moved.is_created:
        is_free = transaction.vm_by_name(vm.tenant, vm.moved.name) is None
        name = vm.moved.name if is_free else name
    vm = replace(vm, name=name, moved=None)
    if starts and not vm.deleting and vm.spec.power is Power.STOPPED:
        status = without_condition(vm.status, PLACED)  # Its capacity may have been reallocated.
        vm = replace(vm, spec=replace(vm.spec, power=Power.RUNNING), request=None, status=status)
    put_vm(transaction, vm)


def undo_hold(transaction: Transaction, operation: Operation) -> Operation:
    """Free the original of a move that has sent no creation, and start it if it was running."""
    journal, vm = journal_of(operation), transaction.find(Vm, operation.target)
    if vm is not None and (vm.moved is None or vm.moved.vm == journal.new_vm):
        free_original(transaction, vm, starts=journal.was_running)
    return replace(operation, notes=())


def request_backup(steps: tuple[str, ...], no_return: frozenset[str]) -> Effect:
    """Begin the backup of the held original; it must have no earlier one in progress."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        earlier = {other.id for other in transaction.operations_on(operation.target)}
        child = RequestBackup(
            vm_id=operation.target,
            target_id=journal_of(operation).target,
            steps=steps,
            no_return=no_return,
            by=_author(operation),
        ).decide(transaction)
        if child in earlier:
            raise StateConflict(f"{child} has begun before the shutdown")
        backup = backup_journal(open_one(transaction, child)).backup
        return with_journal(operation, child=child, backup=backup)

    return effect


def cancel_backup(transaction: Transaction, operation: Operation) -> Operation:
    with contextlib.suppress(StateConflict):
        child = journal_of(operation).child
        CancelOperation(operation_id=child, by=_author(operation)).decide(transaction)
    return operation


def create_vm(image_id: str) -> Effect:
    """Permit the new guest, in one transaction with the proof that the original is held and off.

    Raises what ``checked_vm`` raises, NameTaken, RuleViolated.
    """

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal, by = journal_of(operation), _author(operation)
        vm = checked_vm(transaction, operation.tenant, journal.to, journal.new_vm)
        admit(transaction, vm)
        instance = instance_of(vm)
        assert instance.launch is not None, "it was planned"
        launch = replace(instance.launch, image=image_id, disks_gib=instance.launch.disks_gib[:1])
        vm = replace(vm, cloud=replace(instance, launch=launch))
        if operation.kind == MIGRATE:
            vm = _take_over(transaction, operation, vm)
        check_name_free(transaction, vm.tenant, vm.name)
        transaction.event("vm.created", vm.id, by, tenant=vm.tenant, name=vm.name)
        child = open_request(transaction, CREATE, vm, by)
        return replace(with_journal(operation, child=child), notes=())

    return effect


def _take_over(transaction: Transaction, operation: Operation, vm: Vm) -> Vm:
    """Return the new VM with the name and the protection of its original."""
    original = transaction.vm(operation.target)
    if original.moved is None or original.moved.vm != vm.id:
        raise StateConflict(f"{original.name!r} is no longer held for this move")
    _check_off(transaction, original)
    moved = replace(original.moved, name=original.name, is_created=True)
    name = unused_name(transaction, Vm, original.tenant, original.name, "moved")
    put_vm(transaction, replace(original, name=name, moved=moved))
    transaction.event(
        "vm.moved_to_cloud", original.id, _author(operation), tenant=vm.tenant, new_vm=vm.id
    )
    instance = replace(instance_of(vm), original=original.id)
    return replace(vm, name=original.name, protected=original.protected, cloud=instance)


def is_unsent(vm: Vm) -> bool:
    instance = instance_of(vm)
    return not instance.id and instance.launch is not None and not instance.launch.attempts


def give_up_creation(transaction: Transaction, operation: Operation) -> Operation:
    """Fail a creation that could not be sent. Raises StateConflict if it has been sent now."""
    journal = journal_of(operation)
    if not is_unsent(transaction.vm(journal.new_vm)):
        raise StateConflict("the creation has just been sent")
    fault = problem("cloud_unreachable", "the cloud is read-only, or cannot be called")
    FailRequest(operation_id=journal.child, fault=fault).decide(transaction)
    return operation


def fail_launch(fault: Problem) -> Effect:
    """End a move whose instance has not started. Only a proof lets its original run again."""

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        original, operation = transaction.find(Vm, operation.target), replace(operation, notes=())
        if original is None or (moved := original.moved) is None:
            return replace(operation, error=fault)
        if rules.is_proven_gone(transaction, moved):
            if (there := transaction.find(Vm, moved.vm)) is not None:
                remove_vm(transaction, there, "vm.deleted")
            starts = journal_of(operation).was_running
            free_original(transaction, transaction.vm(original.id), starts=starts)
            outcome = f"the original was freed{', and is started again' * starts}"
        else:
            outcome = (
                f"the original stays held, because an instance may run: check the provider for the "
                f"tag novacron={moved.tag}, delete what has failed, then run novacron vm migrate "
                f"{original.name} --back"
            )
        return replace(operation, error=replace(fault, detail=f"{fault.detail}; {outcome}"))

    return effect
