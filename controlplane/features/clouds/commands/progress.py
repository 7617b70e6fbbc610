"""Records what the leader has sent to a provider and seen there, and ends operations by that."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import (
    ADOPT,
    CREATE,
    DELETE,
    end_last_operations,
    end_operation,
    put_vm,
    vm_removed,
)
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.features.clouds.billing import (
    NOT_INCLUDED,
    Billing,
    instance_of,
    run_s_of,
    while_running,
)
from controlplane.features.clouds.commands.clouds import check_writable
from controlplane.features.clouds.commands.holds import note_removal
from shared.derived.problems import problem
from shared.derived.states import OperationEvent
from shared.errors import NotFound
from shared.model import Operation, Problem, StepState, Vm, VmSpec
from shared.parts.cloud_instance import CloudDisk, CloudInstance, InstanceState
from shared.parts.restores import NUMBERS_PER_S
from shared.parts.spec_parts import MEMORY_MIB_MAX, MEMORY_MIB_MIN, VCPUS_MAX
from shared.providers.port import TAG, Instance
from shared.records.cloud_init import SealedSeed
from shared.records.clouds import CREATION_ATTEMPTS_MAX, Cloud, UnconfirmedCreation
from shared.records.price_lists import PriceList, month_of

# The provider accepts the request; then the result is seen there.
STEPS = ("request", "confirm")
TAG_STAYS = f"its instance, if it has one, keeps the tag {TAG}: that could not be removed"
_BY = Author("leader")
_DETAIL_CHARS_MAX = 300
_ENDING_STATES = (InstanceState.ERROR, InstanceState.TERMINATING, InstanceState.GONE)
_GOALS = {
    CREATE: (InstanceState.RUNNING, InstanceState.STOPPED),
    "vm.start": (InstanceState.RUNNING,),
    "vm.reboot": (InstanceState.RUNNING,),
    "vm.shutdown": (InstanceState.STOPPED,),
    "vm.stop": (InstanceState.STOPPED,),
}
_EVENTS = {
    InstanceState.RUNNING: "vm.running",
    InstanceState.STOPPED: "vm.stopped",
    InstanceState.ERROR: "vm.failed",
    InstanceState.GONE: "vm.gone",
}


def with_size(spec: VmSpec, vcpus: int, memory_mib: int) -> VmSpec:
    """Return a spec with a provider's size, within the bounds in which a record can be read."""
    memory_mib = min(max(memory_mib, MEMORY_MIB_MIN), MEMORY_MIB_MAX)
    return replace(spec, vcpus=min(max(vcpus, 1), VCPUS_MAX), memory_mib=memory_mib)


def observed(vm: Vm, seen: Instance | None, now: datetime) -> Vm:
    """Return a VM as its instance is; None is an instance that is proven not to exist."""
    known, spec, addresses = replace(instance_of(vm), as_of=None), vm.spec, vm.status.addresses
    if seen is None or seen.is_ending:
        # Such an instance no longer lists the disks whose deletion has to be confirmed.
        state = InstanceState.GONE if seen is None else seen.state
        # The reason for a termination outlasts the provider's record of it.
        detail = known.detail if known.state in _ENDING_STATES else ""
        instance = replace(known, state=state, detail=detail)
        if seen is not None:
            detail = seen.detail[:_DETAIL_CHARS_MAX] or detail
            instance = replace(instance, id=seen.id, detail=detail)
        addresses = () if state is InstanceState.GONE else addresses
    else:
        # A new instance may not list its disks yet, and the limit has to count them.
        is_new = seen.state is InstanceState.PENDING and not seen.disks
        instance = replace(
            known,
            id=seen.id,
            tagged=seen.tags.get(TAG) == known.tag,
            type=seen.type,
            state=seen.state,
            detail=seen.detail[:_DETAIL_CHARS_MAX],
            disks=known.disks if is_new else seen.disks,
            public_addresses=seen.public_addresses,
            stop_loses=seen.stop_loses,
        )
        addresses = seen.addresses
        spec = with_size(spec, seen.vcpus, seen.memory_mib)
    is_off = instance.state in (InstanceState.STOPPED, InstanceState.GONE)
    if is_off != (instance.running_since is None):
        since, run_s = None if is_off else now, run_s_of(known, now)
        instance = replace(instance, month=month_of(now.date()), run_s=run_s, running_since=since)
    status = replace(vm.status, addresses=addresses, fault=_fault(instance))
    return replace(vm, cloud=instance, spec=spec, status=status)


def _fault(instance: CloudInstance) -> Problem | None:
    if instance.state is InstanceState.GONE:
        reason = f" (last reported: {instance.detail})" if instance.detail else ""
        detail = f"its instance does not exist at the provider{reason}, and is not created again"
        return problem("instance_gone", f"{detail}: remove the VM (novacron vm rm)")
    if instance.state is InstanceState.ERROR:
        return problem("instance_failed", f"the provider reports an error: {instance.detail}")
    if not instance.tagged and instance.state is not InstanceState.TERMINATING:
        detail = f"its instance lacks the tag {TAG}={instance.tag}, so NovaCron does not change it"
        return problem("tag_missing", f"{detail}: restore the tag, or release the VM")
    return None


def cost_note(billing: Billing, vm: Vm) -> str:
    stopped = billing.monthly(billing.price(vm).stopped)
    changes = "; its public address may change" if instance_of(vm).address_count else ""
    return f"while it is stopped, it keeps costing {stopped} ({NOT_INCLUDED}){changes}"


def remove_vm(transaction: Transaction, vm: Vm, event: str, notes: tuple[str, ...] = ()) -> None:
    """Delete a VM's record; its deletion or release succeeds."""
    _keep_cost(transaction, vm)
    _keep_attempts(transaction, vm, is_found=False)
    note_removal(transaction, vm)
    transaction.event(event, vm.id, _BY, tenant=vm.tenant, name=vm.name)
    end_last_operations(transaction, vm, notes)
    vm_removed(transaction, vm)


def _keep_cost(transaction: Transaction, vm: Vm) -> None:
    if instance_of(vm).exists:
        billing = Billing(transaction.all_of(PriceList), transaction.now)
        cloud = transaction.resource(Cloud, instance_of(vm).cloud)
        transaction.put(billing.with_removed(cloud, vm))


def _keep_attempts(transaction: Transaction, vm: Vm, *, is_found: bool) -> None:
    """Record the attempts that no instance accounts for, as a VM gets its instance or is removed.

    A listing cannot prove that they have created nothing, so only a person clears them.
    """
    instance = instance_of(vm)
    if instance.id or instance.launch is None or not has_level(transaction, REVIEW_LEVEL):
        return
    cloud = transaction.resource(Cloud, instance.cloud)
    attempts, cluster = instance.launch.attempts, transaction.cluster()
    if cluster is not None and cluster.epoch > 1 and attempts >= cluster.epoch * NUMBERS_PER_S:
        attempts = CREATION_ATTEMPTS_MAX  # A restore has replaced the count with its epoch's floor.
    count = attempts - is_found
    if count > 0 and not (is_found and cloud.has_creation_tokens):
        creation = UnconfirmedCreation(
            holding=replace(while_running(vm), labels={}),
            tag=instance.tag,
            since=vm.created_at,
            instances=count,
        )
        transaction.put(replace(cloud, unconfirmed=(*cloud.unconfirmed, creation)))


def _with_request(transaction: Transaction, operation: Operation, state: StepState) -> Operation:
    request, confirm = operation.steps
    steps = replace(request, state=state, at=transaction.now), confirm
    phase = STEPS[state is StepState.DONE]
    return replace(operation, steps=steps, phase=phase, updated_at=transaction.now)


def _succeed(transaction: Transaction, operation: Operation, *notes: str) -> None:
    steps = (replace(step, state=StepState.DONE, at=transaction.now) for step in operation.steps)
    done = replace(operation, steps=tuple(steps), notes=(*operation.notes, *notes))
    end_operation(transaction, done, OperationEvent.SUCCEEDED)


def is_settled_by(operation: Operation, instance: CloudInstance) -> bool:
    """Return whether an instance's state ends an operation."""
    if operation.kind == ADOPT:
        return instance.tagged or instance.state is InstanceState.GONE
    goals = _GOALS.get(operation.kind)
    if goals is None:
        return False
    is_sent = instance.id if operation.kind == CREATE else operation.phase == STEPS[1]
    has_result = instance.state in (*goals, InstanceState.ERROR)
    return instance.state is InstanceState.GONE or (bool(is_sent) and has_result)


class ObserveInstance(Struct, frozen=True, kw_only=True):
    """Records a VM's instance, and ends its operation if that is the result."""

    vm_id: str
    seen: Instance | None

    def decide(self, transaction: Transaction) -> None:
        before = transaction.find(Vm, self.vm_id)
        if before is None or (self.seen and instance_of(before).id not in ("", self.seen.id)):
            return
        vm = observed(before, self.seen, transaction.now)
        instance = instance_of(vm)
        if not instance.exists:
            _keep_cost(transaction, before)
        if instance.id:
            _keep_attempts(transaction, before, is_found=True)
        if vm.seed is not None and instance.id:
            transaction.delete(SealedSeed, vm.seed)
            vm = replace(vm, seed=None)
        is_news = instance.state is not instance_of(before).state and not vm.deleting
        if is_news and instance.state in _EVENTS:
            transaction.event(
                _EVENTS[instance.state], vm.id, _BY, tenant=vm.tenant, detail=instance.detail
            )
        if instance.runs_against_hold and not instance_of(before).runs_against_hold:
            transaction.event("vm.old_guest_runs", vm.id, _BY, tenant=vm.tenant)
        if vm != before:
            put_vm(transaction, vm)
        for operation in transaction.operations_on(vm.id):
            if is_settled_by(operation, instance):
                self._end(transaction, operation, vm)

    def _end(self, transaction: Transaction, operation: Operation, vm: Vm) -> None:
        state = instance_of(vm).state
        if operation.kind == ADOPT and state is not InstanceState.GONE:
            transaction.event("vm.adopted", vm.id, Author(operation.by), tenant=vm.tenant)
            _succeed(transaction, operation)
        elif state is InstanceState.STOPPED:
            billing = Billing(transaction.all_of(PriceList), transaction.now)
            _succeed(transaction, operation, cost_note(billing, vm))
        elif state is InstanceState.RUNNING:
            _succeed(transaction, operation)
        else:
            end_operation(transaction, operation, OperationEvent.FAILED, vm.status.fault)


class MarkStale(Struct, frozen=True, kw_only=True):
    """Says that a VM is shown as it was when its provider last answered."""

    vm_id: str
    as_of: datetime

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is not None:
            as_of = max(self.as_of, vm.updated_at)
            put_vm(transaction, replace(vm, cloud=replace(instance_of(vm), as_of=as_of)))


class BeginRequest(Struct, frozen=True, kw_only=True):
    """Precedes each call that changes something, and proves that this leader may make it.

    ``image_disks`` are those that a creation's image brings; they count from now on. Raises
    CloudLimitExceeded for them, NotFound if the operation has ended, and StateConflict if the cloud
    is read-only.
    """

    operation_id: str
    notes: tuple[str, ...] = ()
    image_disks: tuple[CloudDisk, ...] = ()

    def decide(self, transaction: Transaction) -> None:
        operation = open_one(transaction, self.operation_id)
        vm = transaction.vm(operation.target)
        instance = instance_of(vm)
        check_writable(transaction.resource(Cloud, instance.cloud))
        operation = replace(operation, notes=tuple(dict.fromkeys((*operation.notes, *self.notes))))
        transaction.put(_with_request(transaction, operation, StepState.RUNNING))
        if operation.kind == CREATE:
            _add_attempts(transaction, _with_image_disks(transaction, vm, self.image_disks), 1)


def _with_image_disks(transaction: Transaction, vm: Vm, further: tuple[CloudDisk, ...]) -> Vm:
    instance = instance_of(vm)
    if not further or instance.launch is None:
        return vm
    disks = (*instance.disks[: len(instance.launch.disks_gib)], *further)
    if disks != instance.disks:  # Otherwise an earlier attempt has passed the limit with them.
        vm = replace(vm, cloud=replace(instance, disks=disks))
        cloud = transaction.resource(Cloud, instance.cloud)
        others = (other for other in transaction.vms_at(cloud.id) if other.id != vm.id)
        cause = f"its image brings {sum(disk.size_gib for disk in further)} GiB of further disks; "
        Billing(transaction.all_of(PriceList), transaction.now).check_limit(
            cloud, vm, others, cause
        )
    return vm


def _add_attempts(transaction: Transaction, vm: Vm, count: int) -> None:
    instance = instance_of(vm)
    if instance.launch is not None:
        launch = replace(instance.launch, attempts=instance.launch.attempts + count)
        put_vm(transaction, replace(vm, cloud=replace(instance, launch=launch)))


class CreationUnsent(Struct, frozen=True, kw_only=True):
    """Takes back an attempt that certainly had no effect, even if its operation has ended."""

    vm_id: str

    def decide(self, transaction: Transaction) -> None:
        if (vm := transaction.find(Vm, self.vm_id)) is not None:
            _add_attempts(transaction, vm, -1)


class RequestUnsent(Struct, frozen=True, kw_only=True):
    """Records that a begun request certainly had no effect, so that even a reboot is repeated."""

    operation_id: str

    def decide(self, transaction: Transaction) -> None:
        operation = open_one(transaction, self.operation_id)
        transaction.put(_with_request(transaction, operation, StepState.PENDING))


class RequestAccepted(Struct, frozen=True, kw_only=True):
    """``instance_id`` is that of a new instance; it is recorded even if the operation has ended."""

    vm_id: str
    operation_id: str
    instance_id: str = ""

    def decide(self, transaction: Transaction) -> None:
        vm = transaction.find(Vm, self.vm_id)
        if vm is not None and self.instance_id and not instance_of(vm).id:
            _keep_attempts(transaction, vm, is_found=True)
            put_vm(transaction, replace(vm, cloud=replace(instance_of(vm), id=self.instance_id)))
        if (operation := transaction.find(Operation, self.operation_id)) is not None:
            transaction.put(_with_request(transaction, operation, StepState.DONE))


class FailRequest(Struct, frozen=True, kw_only=True):
    """Ends an operation with a fault. A VM that it was to create or adopt is removed."""

    operation_id: str
    fault: Problem

    def decide(self, transaction: Transaction) -> None:
        operation = open_one(transaction, self.operation_id)
        vm = transaction.vm(operation.target)
        failed = _with_request(transaction, operation, StepState.FAILED)
        end_operation(transaction, failed, OperationEvent.FAILED, self.fault)
        if operation.kind in (CREATE, ADOPT):
            remove_vm(transaction, vm, "vm.deleted" if operation.kind == CREATE else "vm.released")
        elif vm.deleting:
            put_vm(transaction, replace(vm, deleting=False))


class RemoveCloudVm(Struct, frozen=True, kw_only=True):
    """Completes a deletion or a release. Raises NotFound if the operation has ended."""

    operation_id: str
    notes: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> None:
        operation = open_one(transaction, self.operation_id)
        event = "vm.deleted" if operation.kind == DELETE else "vm.released"
        remove_vm(transaction, transaction.vm(operation.target), event, self.notes)


def open_one(transaction: Transaction, operation_id: str) -> Operation:
    operation = transaction.find(Operation, operation_id)
    if operation is None:
        raise NotFound(f"{operation_id} has ended")
    return operation
