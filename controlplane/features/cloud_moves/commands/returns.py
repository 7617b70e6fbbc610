"""Gives the right to run back from an instance to its original.

The functions below ``RequestReturn`` are effects of the steps in ``sagas/returns.py``.
"""

from __future__ import annotations

from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.reservations import holder_name
from controlplane.commands.resources.disk_keys import key_hold
from controlplane.commands.resources.returning_records import unused_name
from controlplane.commands.restored import check_recovered
from controlplane.commands.sagas import Effect, new_saga, open_saga
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.cloud_moves import rules
from controlplane.features.cloud_moves.commands.departures import free_original
from controlplane.features.clouds.billing import instance_of
from controlplane.features.clouds.commands.holds import imports_of
from controlplane.features.clouds.commands.requests import ActOnCloudVm
from shared.derived.maintenance import start_ban
from shared.derived.states import VmAction
from shared.derived.vm_properties import data_hold
from shared.errors import NotFound, StateConflict
from shared.journals.cloud_moves import CloudMoveJournal, CloudReturnJournal, Moved
from shared.model import Node, Operation, Vm
from shared.parts.cloud_instance import InstanceState
from shared.providers.port import LOCK_TAG, Instance

RETURN = "vm.cloud_return"
# A provider may take a quarter of an hour to stop a guest that ignores its shutdown.
DEADLINE = timedelta(hours=1)
_STOPS = (f"vm.{VmAction.SHUTDOWN}", f"vm.{VmAction.STOP}")


class RequestReturn(Struct, frozen=True, kw_only=True, tag="request_cloud_return"):
    """Requests the instance's shutdown, unless it is ``confirmed`` off, and begins the operation.

    Returns its id, also that of a return in progress. Raises NotFound, StateConflict.
    """

    original_id: str
    confirmed: bool = False
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "moving a VM to a cloud")
        original = transaction.vm(self.original_id)
        for other in transaction.operations_on(original.id):
            if isinstance(other.saga, CloudMoveJournal | CloudReturnJournal):
                if other.kind == RETURN and not (other.undoing or self.confirmed):
                    return other.id
                raise StateConflict(
                    f"{other.id} ({other.kind}) is in progress: wait for it to finish, or cancel it"
                )
        moved, there = _checked(transaction, original)
        if not self.confirmed and (why := rules.recorded_doubt(transaction, moved)):
            raise StateConflict(unproven(moved, why))
        was_running = there is not None and instance_of(there).state is InstanceState.RUNNING
        child = ""
        if was_running and not self.confirmed:
            _check_startable(transaction, original)
        if there is not None and was_running and not self.confirmed:
            shutdown = ActOnCloudVm(vm_id=there.id, action=VmAction.SHUTDOWN, by=self.by)
            child = shutdown.decide(transaction)
        operation = new_saga(
            transaction,
            RETURN,
            target=original.id,
            tenant=original.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=DEADLINE,
            journal=CloudReturnJournal(
                confirmed=self.confirmed, was_running=was_running, child=child
            ),
        )
        open_saga(transaction, operation)
        transaction.audit(RETURN, original.id, self.by, original.tenant)
        if self.confirmed:
            transaction.audit("vm.confirm_off", original.id, self.by, original.tenant)
        return operation.id


def journal_of(operation: Operation) -> CloudReturnJournal:
    assert isinstance(operation.saga, CloudReturnJournal), "the journal of a return"
    return operation.saga


def unproven(moved: Moved, why: str) -> str:
    return (
        f"an instance of {moved.name!r} may be running, because {why}: make sure at the provider "
        f"that none with the tag novacron={moved.tag} is, and confirm that (--confirm-off)"
    )


def _checked(transaction: Transaction, original: Vm) -> tuple[Moved, Vm | None]:
    """Return an original's hold, and its VM at the cloud. Raises StateConflict."""
    if (moved := original.moved) is None or original.deleting:
        raise StateConflict(f"{original.name!r} has not moved to a cloud, or is being deleted")
    check_recovered(transaction, original)
    there = transaction.find(Vm, moved.vm)
    instance_id = moved.instance if there is None else instance_of(there).id
    for record in imports_of(transaction, moved.cloud_name, instance_id):
        raise StateConflict(
            f"its instance was imported as {record.name!r}, which has newer data: see novacron "
            f"import show {record.name}"
        )
    if (home := transaction.find(Vm, moved.imported_as)) is not None:
        name = holder_name(transaction, original.tenant, home.id)
        raise StateConflict(
            f"its instance was imported as {name}, which has newer data: delete that first"
        )
    for other in transaction.operations_on(moved.vm):
        if other.kind not in _STOPS:
            raise StateConflict(f"{other.id} ({other.kind}) is changing its instance: wait for it")
    return moved, there


def _check_startable(transaction: Transaction, original: Vm) -> None:
    """Raise StateConflict rather than give up a running instance for a VM that cannot start."""
    node = transaction.find(Node, original.status.node or "")
    if node is None or node.is_off or node.unreachable_since is not None:
        why = "its node is not online"
    else:
        why = start_ban(transaction.cluster(), node, original)
    if why := why or key_hold(transaction, original) or data_hold(original):
        raise StateConflict(unstartable(original, why))


def unstartable(original: Vm, why: str) -> str:
    return f"{original.name!r} could not start ({why}), so its instance is left running"


def restart_instance(transaction: Transaction, operation: Operation) -> Operation:
    """Start the instance again if the return has stopped it, and it can be started."""
    original = transaction.find(Vm, operation.target)
    if journal_of(operation).child and original is not None and original.moved is not None:
        by = Author(operation.by, trace=operation.trace)
        try:
            ActOnCloudVm(vm_id=original.moved.vm, action=VmAction.START, by=by).decide(transaction)
        except (NotFound, StateConflict) as why:
            return replace(operation, notes=(f"the instance was not started again: {why}",))
    return replace(operation, notes=())


def _check_holdable(instance: Instance, there: Vm | None) -> None:
    """Raise StateConflict unless an instance is gone, or is off and has a record for its hold."""
    if instance.state is InstanceState.GONE:
        return
    if instance.state not in rules.OFF:
        why = f"is {instance.state.value}: stop or delete it first"
    elif LOCK_TAG in instance.tags:
        why = (
            f"was imported: if that VM no longer exists, remove the tag {LOCK_TAG} at the provider"
        )
    elif there is None or instance_of(there).id != instance.id:
        why = "is no VM's, so it cannot be held: adopt it, or delete it at the provider"
    else:
        return
    raise StateConflict(f"the instance {instance.id} {why}")


def hand_back(own: list[Instance]) -> Effect:
    """Free the original, and hold its VM at the cloud for good. Raises StateConflict.

    ``own`` are the move's instances, as the provider has just described them.
    """

    def effect(transaction: Transaction, operation: Operation) -> Operation:
        journal, original = journal_of(operation), transaction.vm(operation.target)
        moved, there = _checked(transaction, original)
        for instance in own:
            _check_holdable(instance, there)
        if not journal.confirmed:
            if journal.was_running:
                _check_startable(transaction, original)
            if why := rules.why_unproven(transaction, moved, own):
                raise StateConflict(unproven(moved, why))
            if there is not None and instance_of(there).state not in rules.OFF:
                raise StateConflict(f"{there.name!r} is not stopped at its cloud: try again")
        notes: tuple[str, ...] = ()
        if there is not None:
            name = there.name
            if name == moved.name:
                name = unused_name(transaction, Vm, there.tenant, name, "cloud")
            put_vm(
                transaction, replace(there, name=name, cloud=replace(instance_of(there), held=True))
            )
            notes = (f"VM {name!r} has the data written at the cloud, and is billed until vm rm",)
        free_original(transaction, original, starts=journal.was_running)
        transaction.event("vm.returned", original.id, Author(operation.by), tenant=original.tenant)
        return replace(operation, notes=notes)

    return effect
