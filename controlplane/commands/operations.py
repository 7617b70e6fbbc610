"""Completes operations on VMs.

An operation is a list of goals. Every change of a VM updates its open operations in the same
transaction: reached goals are marked, the last one ends the operation, and an operation whose goal
has become unreachable fails or is cancelled with the reason.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.deleted.freed_volumes import free_volumes
from controlplane.commands.deleted.keeping import with_kept_disks
from controlplane.commands.dismissals import delete_with_dismissals
from controlplane.commands.expiry import with_valid_expiry
from controlplane.commands.member_health import with_grace
from controlplane.commands.network.leaving_nics import after_guest_ended
from controlplane.commands.rebalance_journal import note_child_end
from controlplane.commands.selftest_journal import note_failed_check
from controlplane.commands.start_order.queue import with_valid_order
from controlplane.commands.stop_proof import while_idle
from controlplane.commands.transaction import Author, Transaction
from shared.derived.problems import problem
from shared.derived.snapshot_freezes import without_missed_freeze
from shared.derived.snapshot_memory import without_lost_memory
from shared.derived.states import OPERATION_TRANSITIONS, OperationEvent, VmAction, advance
from shared.derived.vm_properties import (
    attempt_generation,
    is_deleted,
    is_job,
    is_told_to_stop,
    program_of,
    settings_hold,
    with_next_settings,
)
from shared.errors import DiskElsewhere, MemoryUnloadable, StateConflict, TpmStateMissing
from shared.journals.backups import RestoreJournal
from shared.journals.clones import CloneJournal
from shared.journals.migration import Leftover
from shared.journals.peers import PeerJournal
from shared.journals.recovery import RecoveryJournal
from shared.model import (
    AttemptState,
    Node,
    NodeState,
    ObservedPower,
    Operation,
    OperationState,
    OperationStep,
    Power,
    Problem,
    StepState,
    Vm,
)
from shared.parts.adoption import AdoptionStage
from shared.parts.encryption.disk_keys import DiskInClear
from shared.parts.guest_requests import RequestKind
from shared.parts.live.changes import ChangeKind
from shared.records.cloud_init import SealedSeed
from shared.records.deleted import Deleted
from shared.records.tpm import TpmState
from shared.runtime.timeouts import TIMEOUT_FACTOR

# A create may wait for capacity; everything else either happens soon or has gone wrong.
CREATE_DEADLINE = timedelta(days=1)
ACTION_DEADLINE = timedelta(minutes=15) * TIMEOUT_FACTOR
# Starts that libvirt refused in a row before the operation (not the VM) gives up.
START_FAILURES_MAX = 3

CREATE = "vm.create"
GROW_DISK, ATTACH, DETACH = "vm.grow_disk", "vm.attach_volume", "vm.detach_volume"
SNAPSHOT, DELETE_SNAPSHOT, REVERT = "vm.snapshot", "vm.delete_snapshot", "vm.revert"
INSERT_CD, EJECT_CD = "vm.insert_cd", "vm.eject_cd"
REMOVE_DISK = "vm.remove_disk"
LIMIT_DISK = "vm.limit_disk"
DISK_CHANGES = (
    *(GROW_DISK, ATTACH, DETACH, SNAPSHOT, DELETE_SNAPSHOT, REVERT),
    *(INSERT_CD, EJECT_CD, REMOVE_DISK, LIMIT_DISK),
)
LIVE_CHANGES = {
    ChangeKind.RESOURCES: "vm.change",
    ChangeKind.ADD_NIC: "vm.add_nic",
    ChangeKind.REMOVE_NIC: "vm.remove_nic",
    ChangeKind.SET_NIC: "vm.set_nic",
}
# Its node may have made the change, so what it has reserved is not freed.
_STAYS_PENDING = "The change is still made when the VM's node answers, or at the VM's next start"
DELETE = f"vm.{VmAction.DELETE}"
ADOPT, MANAGE, RELEASE = "vm.adopt", "vm.manage", "vm.release"
MERGE = "vm.merge"
RECOVER, UNDELETE = "vm.recover", "vm.undelete"
SOFT_SHUTDOWN = "vm.soft_shutdown"
REVERT_RESTART = "vm.revert_restart"
# These succeed when the VM's record is deleted.
_LAST = frozenset({DELETE, RELEASE})
STARTS = frozenset({CREATE, f"vm.{VmAction.START}"})


class Goal(Struct, frozen=True):
    name: str
    holds: Callable[[Vm, Operation], bool]


def _is_placed(vm: Vm, _: Operation) -> bool:
    return vm.status.node is not None


def _is_permitted(vm: Vm, operation: Operation) -> bool:
    return vm.status.generation > operation.generation_floor


def _has_run(vm: Vm, operation: Operation) -> bool:
    attempt = vm.status.attempt
    if attempt is None or attempt.generation <= operation.generation_floor:
        return False
    if vm.status.power_seen is ObservedPower.SHUT_OFF:
        return _early_exit(vm, operation) is None
    if vm.spec.container is not None and vm.spec.power is not Power.PAUSED:
        return (program := program_of(vm)) is not None and program.started
    return attempt.state is AttemptState.RUNNING


def _early_exit(vm: Vm, operation: Operation) -> Problem | None:
    """Return the failure of a start whose program has ended at once.

    Status 0 fails only a creation, and not that of a job.
    """
    program = program_of(vm)
    if program is None or program.started or program.generation <= operation.generation_floor:
        return None
    if program.exit_status == 0 and (operation.kind != CREATE or is_job(vm)):
        return None
    has_run = not program.end.startswith("cannot start")
    what = (
        f"the program has ended at once: {program.end}" if has_run else f"the program {program.end}"
    )
    return problem("program_exited", "\n".join((what, *program.last_lines)))


def _is_running(vm: Vm, _: Operation) -> bool:
    return vm.status.power_seen is ObservedPower.RUNNING


def _is_paused(vm: Vm, _: Operation) -> bool:
    return vm.status.power_seen is ObservedPower.PAUSED


def _is_stopped(vm: Vm, _: Operation) -> bool:
    attempt = vm.status.attempt
    return attempt is None or attempt.state is AttemptState.ENDED


def _stays_off(vm: Vm, operation: Operation) -> bool:
    return _is_stopped(vm, operation) and vm.spec.power is Power.STOPPED


def _is_answered(vm: Vm, operation: Operation) -> bool:
    return vm.status.answered_request >= operation.request_number


def _has_rebooted(vm: Vm, operation: Operation) -> bool:
    """A guest whose reboot has ended it, for its next size, has to run again."""
    attempt = vm.status.attempt
    is_back = attempt is not None and attempt.state is AttemptState.RUNNING
    has_ended = _is_started_again(vm, operation) or _comes_back(vm, operation)
    return _is_answered(vm, operation) and (is_back or not has_ended)


def _is_started_again(vm: Vm, operation: Operation) -> bool:
    return attempt_generation(vm) > operation.generation_floor


def _comes_back(vm: Vm, operation: Operation) -> bool:
    """Return whether a guest has ended after a request to reboot or reset, and is started again.

    A start that fails with a new size is followed by one with the old size.
    """
    if operation.kind == MERGE or vm.spec.power is Power.STOPPED or not _is_answered(vm, operation):
        return False
    if _is_started_again(vm, operation):
        return vm.status.fault is None or vm.status.crashes < START_FAILURES_MAX
    return vm.status.power_seen is ObservedPower.STOPPED


def _disks_are_made(vm: Vm, operation: Operation) -> bool:
    return vm.status.disk_change >= operation.request_number


def _guest_is_changed(vm: Vm, operation: Operation) -> bool:
    change = vm.live_change
    return change is not None and change.operation == operation.id and not change.pending


def _is_managed(vm: Vm, _: Operation) -> bool:
    return vm.adoption is not None and vm.adoption.stage is AdoptionStage.MANAGED


_START = (Goal("place", _is_placed), Goal("permit", _is_permitted), Goal("run", _has_run))
GOALS: dict[str, tuple[Goal, ...]] = {
    CREATE: _START,
    f"vm.{VmAction.START}": _START,
    f"vm.{VmAction.SHUTDOWN}": (Goal("shut-down", _is_stopped),),
    f"vm.{VmAction.STOP}": (Goal("stop", _is_stopped),),
    f"vm.{VmAction.REBOOT}": (Goal("reboot", _has_rebooted),),
    f"vm.{VmAction.RESET}": (Goal("reset", _has_rebooted),),
    f"vm.{VmAction.PAUSE}": (Goal("pause", _is_paused),),
    f"vm.{VmAction.RESUME}": (Goal("resume", _is_running),),
    SOFT_SHUTDOWN: (Goal("shut-down", _stays_off),),
    MERGE: (Goal("merge", _is_answered),),
    **{kind: (Goal("disks", _disks_are_made),) for kind in DISK_CHANGES},
    **{kind: (Goal("apply", _guest_is_changed),) for kind in LIVE_CHANGES.values()},
    DELETE: (Goal("remove", lambda vm, operation: False),),
    ADOPT: (Goal("mark", _is_managed),),
    MANAGE: (Goal("mark", _is_managed),),
    RELEASE: (Goal("release", lambda vm, operation: False),),
    RECOVER: (Goal("place", _is_placed),),
    UNDELETE: (Goal("place", _is_placed),),
}
# The desired power that each operation works for; if it changes, a later request has replaced it.
WANTED: dict[str, Power] = {
    CREATE: Power.RUNNING,
    f"vm.{VmAction.START}": Power.RUNNING,
    f"vm.{VmAction.SHUTDOWN}": Power.STOPPED,
    f"vm.{VmAction.STOP}": Power.STOPPED,
    f"vm.{VmAction.PAUSE}": Power.PAUSED,
    f"vm.{VmAction.RESUME}": Power.RUNNING,
}
# This step is in a shutdown's operation when the guest ignored the request.
STOPPED_BY_FORCE = "stop"
REQUESTS = frozenset({f"vm.{VmAction.REBOOT}", f"vm.{VmAction.RESET}", MERGE})
# A large disk takes hours to merge.
_LONG = frozenset({CREATE, MERGE})


def open_operation(
    transaction: Transaction, kind: str, vm: Vm, by: Author, request_number: int = 0
) -> str:
    """Write a new operation on a VM and return its id."""
    operation = _new_operation(transaction, kind, vm, by, request_number)
    transaction.put(operation)
    return operation.id


def record_done(transaction: Transaction, kind: str, vm: Vm, by: Author) -> str:
    """Write an operation that had nothing left to do, and return its id."""
    operation = replace(_new_operation(transaction, kind, vm, by, 0), phase="", steps=())
    end_operation(transaction, operation, OperationEvent.SUCCEEDED)
    return operation.id


def open_operation_id(transaction: Transaction, kind: str, vm: Vm) -> str | None:
    """Return the operation of this kind that is in progress on a VM."""
    return next((op.id for op in transaction.operations_on(vm.id) if op.kind == kind), None)


def put_vm(transaction: Transaction, vm: Vm) -> None:
    """Write a VM and update its open operations; every change of a VM goes through here."""
    if vm.transit is not None:
        from controlplane.commands.peers.transit import with_valid_transit

        vm = with_valid_transit(transaction, vm)
    vm = with_valid_order(transaction, after_guest_ended(transaction, vm))
    vm = with_valid_expiry(transaction, while_idle(transaction, with_grace(transaction, vm)))
    if vm.disks.snapshots:
        vm = without_missed_freeze(transaction.find(Vm, vm.id), without_lost_memory(vm))
    transaction.put(replace(vm, updated_at=transaction.now))
    for operation in transaction.operations_on(vm.id):
        if operation.saga is None and vm.cloud is None:
            settle(transaction, operation, vm)


def accept_earlier_start(transaction: Transaction, vm: Vm, generation: int) -> None:
    """Let open starts succeed with a guest that was recorded as ended, and runs after all."""
    for operation in transaction.operations_on(vm.id):
        if operation.kind in STARTS and operation.generation_floor >= generation:
            transaction.put(replace(operation, generation_floor=generation - 1))


def settle(transaction: Transaction, operation: Operation, vm: Vm) -> None:
    reached = _mark_goals(transaction, operation, vm)
    if all(step.state is StepState.DONE for step in reached.steps):
        end_operation(transaction, _with_force(transaction, reached, vm), OperationEvent.SUCCEEDED)
    elif (fault := _unreachable_reason(vm, reached)) is not None:
        event = OperationEvent.CANCELLED if fault.code == "superseded" else OperationEvent.FAILED
        end_operation(transaction, reached, event, fault)
    elif reached != operation:
        transaction.put(replace(reached, updated_at=transaction.now))


def _with_force(transaction: Transaction, operation: Operation, vm: Vm) -> Operation:
    """Record in the steps of a shutdown that the guest ignored it and was stopped."""
    attempt = vm.status.attempt
    if operation.kind != f"vm.{VmAction.SHUTDOWN}" or attempt is None or not ignored_shutdown(vm):
        return operation
    node = transaction.find(Node, attempt.node)
    if node is None or node.boot_id != attempt.boot_id:
        return operation  # The guest ended with its node.
    (asked,) = operation.steps
    stopped = replace(asked, name=STOPPED_BY_FORCE)
    return replace(operation, steps=(replace(asked, state=StepState.FAILED), stopped))


def ignored_shutdown(vm: Vm) -> bool:
    """Return whether a VM was stopped because its guest ignored a shutdown request."""
    request, attempt = vm.request, vm.status.attempt
    return (
        request is not None
        and request.kind is RequestKind.SHUTDOWN
        and attempt is not None
        and request.generation == attempt.generation
        and vm.status.power_seen is ObservedPower.STOPPED
    )


def end_operation(
    transaction: Transaction,
    operation: Operation,
    event: OperationEvent,
    fault: Problem | None = None,
) -> None:
    """End an operation and move it to history."""
    state = advance(OPERATION_TRANSITIONS, operation.state, event)
    ended = replace(operation, state=state, error=fault, updated_at=transaction.now)
    transaction.finish(ended)
    if ended.parent is not None:
        note_child_end(transaction, ended)
        note_failed_check(transaction, ended)


def request_failed(
    transaction: Transaction, vm: Vm, number: int, fault: Problem, by: Author
) -> None:
    """End the operation of a failed request to the guest, if it is still open."""
    for operation in transaction.operations_on(vm.id):
        if operation.kind in REQUESTS and operation.request_number == number:
            end_operation(transaction, operation, OperationEvent.FAILED, fault)
            transaction.event(
                f"{operation.kind}_failed", vm.id, by, tenant=vm.tenant, detail=fault.detail
            )


def delete_unused_seeds(transaction: Transaction, before: Vm, after: Vm | None) -> None:
    """Delete the seeds that a change of a VM leaves without a user."""
    kept = set() if after is None else {after.seed, with_next_settings(after).seed}
    for seed_id in sorted(filter(None, {before.seed, with_next_settings(before).seed} - kept)):
        transaction.delete(SealedSeed, seed_id)


def note_retained_files(
    transaction: Transaction, vm: Vm, files: tuple[str, ...], by: Author
) -> None:
    """Record in the deletion's operation which of a VM's files stay on their node, and why."""
    transaction.event(
        "vm.files_kept", vm.id, by, tenant=vm.tenant, node=vm.status.node, files=list(files)
    )
    for operation in transaction.operations_on(vm.id):
        if operation.kind == DELETE:
            transaction.put(replace(operation, notes=(*operation.notes, *files)))


def vm_gone_from_node(transaction: Transaction, vm: Vm, by: Author) -> None:
    """Unbind a VM that is being deleted, and delete its record once no cleanup is pending.

    Ready nodes with an older console log delete it as well; a log is not worth waiting for an
    unreachable node.
    """
    logs = tuple(
        Leftover(node=node_id, generation=vm.status.generation)
        for node_id in vm.status.logs_on
        if (node := transaction.find(Node, node_id)) is not None and node.state is NodeState.READY
    )
    free_volumes(transaction, vm)
    vm = with_kept_disks(transaction, vm)
    leftovers = (*vm.status.leftovers, *logs)
    if leftovers:
        status = replace(vm.status, node=None, attempt=None, leftovers=leftovers, logs_on=())
        put_vm(transaction, replace(vm, status=status))
        return
    if not is_deleted(vm):
        transaction.event("vm.deleted", vm.id, by, tenant=vm.tenant, name=vm.name)
    vm_removed(transaction, vm)


def vm_removed(transaction: Transaction, vm: Vm) -> None:
    """Delete a VM's record and end its open operations."""
    delete_with_dismissals(transaction, vm)
    if transaction.find(Deleted, vm.id) is None:
        delete_secrets(transaction, vm)
    end_last_operations(transaction, vm)


def delete_secrets(transaction: Transaction, vm: Vm) -> None:
    """Delete the cloud-init data and the TPM state of a VM that is gone for good."""
    delete_unused_seeds(transaction, vm, None)
    if transaction.find(TpmState, vm.id) is not None:
        transaction.delete(TpmState, vm.id)


def end_last_operations(transaction: Transaction, vm: Vm, notes: tuple[str, ...] = ()) -> None:
    """End the open operations on a VM that is gone; ``notes`` are for those that deleted it."""
    for operation in transaction.operations_on(vm.id):
        if isinstance(
            operation.saga, RestoreJournal | CloneJournal | PeerJournal | RecoveryJournal
        ):
            continue  # It ends by itself, and may be what deletes the VM.
        if operation.kind in _LAST:
            steps = tuple(
                replace(step, state=StepState.DONE, at=transaction.now) for step in operation.steps
            )
            done = replace(operation, steps=steps, notes=(*operation.notes, *notes))
            end_operation(transaction, done, OperationEvent.SUCCEEDED)
        else:
            end_operation(transaction, operation, OperationEvent.CANCELLED, _superseded("deleted"))


def _new_operation(
    transaction: Transaction, kind: str, vm: Vm, by: Author, request_number: int
) -> Operation:
    return Operation(
        id=transaction.new_id("op"),
        kind=kind,
        target=vm.id,
        tenant=vm.tenant,
        state=OperationState.RUNNING,
        phase=GOALS[kind][0].name,
        steps=tuple(OperationStep(name=goal.name) for goal in GOALS[kind]),
        by=by.principal,
        created_at=transaction.now,
        updated_at=transaction.now,
        deadline_at=transaction.now + (CREATE_DEADLINE if kind in _LONG else ACTION_DEADLINE),
        request_number=request_number,
        generation_floor=vm.status.generation,
        notes=(by.cause,) if by.cause else (),
        trace=by.trace,
    )


def _mark_goals(transaction: Transaction, operation: Operation, vm: Vm) -> Operation:
    steps = list(operation.steps)
    for position, goal in enumerate(GOALS[operation.kind]):
        if steps[position].state is StepState.DONE:
            continue
        if not goal.holds(vm, operation):
            return replace(operation, steps=tuple(steps), phase=goal.name)
        steps[position] = replace(steps[position], state=StepState.DONE, at=transaction.now)
    return replace(operation, steps=tuple(steps))


def _unreachable_reason(vm: Vm, operation: Operation) -> Problem | None:
    """Return why an operation can no longer reach its goal; None while it still can."""
    if vm.deleting and operation.kind != DELETE:
        return _superseded("is being deleted")
    stage = None if vm.adoption is None else vm.adoption.stage
    if operation.kind in (ADOPT, MANAGE) and stage is AdoptionStage.WATCHED:
        return vm.status.fault or problem(
            "not_marked",
            "its node cannot write NovaCron's metadata to its domain: see the agent's log there",
        )
    if operation.kind == RELEASE and vm.adoption is None:
        return vm.status.fault or problem(
            "not_released", "its node cannot release it: see the agent's log there"
        )
    if operation.kind in STARTS and (ended := _early_exit(vm, operation)):
        return ended
    if operation.kind in STARTS and vm.status.crashes >= _start_failures_max(vm):
        return vm.status.fault or problem(
            "start_failed", "the VM stops right after starting: see its console (novacron vm logs)"
        )
    if operation.kind in STARTS and vm.next_image is None and (why := settings_hold(vm)):
        return problem(StateConflict.code, f"{vm.name!r} must not start: {why}")
    if operation.kind in STARTS and (waits_for_people(vm) or _stopped_by_memory(vm)):
        return vm.status.fault
    if operation.kind in DISK_CHANGES and vm.disks.change > operation.request_number:
        return vm.status.fault or problem(
            "disks_refused",
            "the node cannot change the VM's disks as requested: see the agent's log there",
        )
    wanted = WANTED.get(operation.kind)
    if wanted is not None and not _agree(vm.spec.power, wanted, operation.kind):
        return _superseded(f"should now be {vm.spec.power.value}")
    if operation.kind == SOFT_SHUTDOWN:
        return _soft_shutdown_fault(vm, operation)
    if operation.kind in REQUESTS and _is_stopped(vm, operation) and not _comes_back(vm, operation):
        if _is_answered(vm, operation):
            return vm.status.fault or _superseded(f"should now be {vm.spec.power.value}")
        return problem("guest_not_running", "the guest stopped before it received the request")
    asked = 0 if vm.request is None else vm.request.number
    if operation.kind in REQUESTS and asked != operation.request_number:
        return _superseded("received another reboot or reset request")
    return None


def start_outcome(vm: Vm, saga: Operation) -> tuple[bool, Problem | None]:
    """Return whether a guest has run since a saga began, and what would end a start's operation."""
    start, attempt = replace(saga, kind=f"vm.{VmAction.START}"), vm.status.attempt
    is_over = attempt is not None and attempt.ran and attempt.generation > saga.generation_floor
    has_run = _has_run(vm, start) or (is_over and vm.spec.container is None)
    return has_run, _unreachable_reason(vm, start)


def _soft_shutdown_fault(vm: Vm, operation: Operation) -> Problem | None:
    if vm.request is None or vm.request.number != operation.request_number:
        return _superseded("received another power request")
    if not _is_answered(vm, operation):
        return None
    return problem(
        "shutdown_ignored",
        "the guest did not power off when asked, and was not forced to: shut it down from inside, "
        "or with `vm shutdown`, which stops it after a minute",
    )


def waits_for_people(vm: Vm) -> bool:
    """Return whether the VM's start waits for a person's action on its node."""
    fault = vm.status.fault
    codes = (DiskElsewhere.code, TpmStateMissing.code, DiskInClear.code)
    return fault is not None and fault.code in codes


def _stopped_by_memory(vm: Vm) -> bool:
    fault = vm.status.fault
    is_stopped = vm.spec.power is Power.STOPPED
    return is_stopped and fault is not None and fault.code == MemoryUnloadable.code


def _start_failures_max(vm: Vm) -> int:
    return START_FAILURES_MAX if vm.spec.ha.restart else 1


def _agree(power: Power, wanted: Power, kind: str) -> bool:
    if kind in STARTS:
        return power is not Power.STOPPED
    return power is wanted


def _superseded(what: str) -> Problem:
    return problem("superseded", f"the VM {what}: a later request replaced this one")


def _waits_on(operation: Operation, vm: Vm) -> bool:
    if vm.cloud is not None:
        return operation.kind in (CREATE, ADOPT, *_LAST)
    return operation.kind == CREATE and is_job(vm) and not vm.status.node


class ExpireOperation(Struct, frozen=True, kw_only=True):
    """Fails an operation whose deadline has passed; a saga is undone instead (``GiveUpSaga``).

    A VM that fitted nowhere in all that time is set to stopped: a start days later would surprise
    its user. The member of a VM group waits on. So do a job and, except for its power, a VM at a
    cloud, with their operations. Does nothing when the operation has ended.
    """

    operation_id: str
    by: Author

    def decide(self, transaction: Transaction) -> None:
        operation = transaction.find(Operation, self.operation_id)
        if operation is None or operation.saga is not None:
            return
        if operation.deadline_at > transaction.now:
            raise StateConflict(f"{operation.id} does not expire before {operation.deadline_at}")
        vm = transaction.find(Vm, operation.target)
        if vm is not None and _waits_on(operation, vm):
            transaction.put(replace(operation, deadline_at=transaction.now + CREATE_DEADLINE))
            return
        fault = problem(
            "deadline_exceeded",
            f"the operation did not finish before its deadline, {operation.deadline_at}; its last "
            f"phase was {operation.phase}",
        )
        if operation.kind in LIVE_CHANGES.values():
            fault = replace(fault, detail=f"{fault.detail}. {_STAYS_PENDING}")
        end_operation(transaction, operation, OperationEvent.FAILED, fault)
        if operation.kind == SOFT_SHUTDOWN and vm and vm.request and not is_told_to_stop(vm):
            # Withdrawn, or a node that returns the next day would shut the guest down then.
            put_vm(transaction, replace(vm, request=replace(vm.request, deadline_s=0.0)))
        if operation.kind == CREATE and vm is not None and not (vm.status.node or vm.member):
            put_vm(transaction, replace(vm, spec=replace(vm.spec, power=Power.STOPPED)))
