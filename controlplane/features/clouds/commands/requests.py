"""Accepts users' requests for VMs at clouds.

Each one opens an operation, and the open operation is the only reason for a call that changes
something at a provider. A VM has at most one; a later request supersedes it or is refused.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Iterable, Iterator

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.admission_rules import Judge, VmChange
from controlplane.commands.deleted.keeping import deletion_outcome
from controlplane.commands.operations import (
    ADOPT,
    CREATE,
    DELETE,
    RELEASE,
    end_operation,
    open_operation,
    put_vm,
)
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from controlplane.commands.vm.vms import check_name_free
from controlplane.features.clouds.billing import Billing, instance_of
from controlplane.features.clouds.commands.clouds import check_cloud_level, check_writable
from controlplane.features.clouds.commands.holds import why_instance_held, with_original
from controlplane.features.clouds.commands.progress import (
    STEPS,
    TAG_STAYS,
    observed,
    open_one,
    remove_vm,
    with_size,
)
from controlplane.features.clouds.mapping import Mapped, mapped
from controlplane.features.clouds.tags import adoption_refusal, tag_prefix
from controlplane.rules.cloud_placement import cloud_refusals
from shared.derived.problems import problem
from shared.derived.states import OperationEvent, VmAction, check_local, vm_phase
from shared.errors import (
    FieldError,
    StateConflict,
    UnsupportedAtCloud,
    ValidationFailed,
)
from shared.model import Operation, OperationStep, Power, StepState, Vm, VmPhase, VmSpec
from shared.parts.cloud_instance import CloudInstance
from shared.parts.spec_parts import GuestSpec, HaSpec
from shared.providers.port import TAG, Instance
from shared.records.cloud_init import SealedSeed
from shared.records.clouds import UNCONFIRMED_MAX, VMS_PER_CLOUD_MAX, Cloud
from shared.records.placement_rules import PlacementRule
from shared.records.price_lists import PriceList
from shared.runtime.ids import domain_uuid, looks_like_id
from shared.text.names import LABELS_MAX

_PHASES = {
    VmAction.START: (VmPhase.STOPPED, VmPhase.CRASHED),
    VmAction.SHUTDOWN: (VmPhase.RUNNING,),
    VmAction.STOP: (VmPhase.RUNNING, VmPhase.STOPPING, VmPhase.CRASHED),
    VmAction.REBOOT: (VmPhase.RUNNING,),
}
_NOT_IN_A_NAME = re.compile(r"[^a-z0-9.-]+")
_LABEL = re.compile(r"[a-z0-9]([a-z0-9.-]{0,61}[a-z0-9])?=[A-Za-z0-9._-]{0,63}")
# Leaves space for a number.
_NAME_CHARS_MAX = 58


def new_vm(
    transaction: Transaction, cloud: Cloud, tenant: str, name: str, kind: str, vm_id: str = ""
) -> Vm:
    """Return the record of a VM that is still to get its size and its instance."""
    vm_id = vm_id or transaction.new_id("vm")
    tag = tag_prefix(transaction.cluster()) + vm_id
    return Vm(
        id=vm_id,
        name=name,
        tenant=tenant,
        created_at=transaction.now,
        updated_at=transaction.now,
        spec=VmSpec(vcpus=1, memory_mib=1024, power=Power.STOPPED, ha=HaSpec(restart=False)),
        domain_name=vm_id,
        domain_uuid=domain_uuid(vm_id),
        cloud=CloudInstance(cloud=cloud.id, cloud_name=cloud.name, tag=tag, type=kind),
    )


def planned_vm(
    transaction: Transaction, cloud: Cloud, tenant: str, name: str, there: Mapped, vm_id: str = ""
) -> Vm:
    vm = new_vm(transaction, cloud, tenant, name, there.type.name, vm_id)
    instance = replace(
        instance_of(vm), launch=there.launch, disks=there.disks, stop_loses=there.type.stop_loses
    )
    spec = with_size(vm.spec, there.type.vcpus, there.type.memory_mib)
    return replace(vm, spec=spec, cloud=instance)


def check_creation(transaction: Transaction, cloud: Cloud, vm: Vm) -> None:
    """Raise StateConflict, ValidationFailed or CloudLimitExceeded unless a VM may be created."""
    check_writable(cloud)
    if rules := list(transaction.all_of(PlacementRule)):
        seen = Judge(transaction, transaction.now).seen(vm)
        refusals = cloud_refusals(rules, seen, cloud.name)
        if violated := tuple(FieldError("/cloud", "rule_violated", why) for why in refusals):
            raise ValidationFailed(violated)
    others = _vms_below_limit(transaction, cloud)
    if len(cloud.unconfirmed) >= UNCONFIRMED_MAX:
        raise StateConflict(
            f"cloud {cloud.name} has {len(cloud.unconfirmed)} unconfirmed creations: have an "
            f"administrator check and clear them (novacron cloud show {cloud.name})"
        )
    billing = Billing(transaction.all_of(PriceList), transaction.now)
    if faults := tuple(_missing_prices(billing, cloud, vm, others)):
        raise ValidationFailed(faults)
    billing.check_limit(cloud, vm, others)


def _missing_prices(
    billing: Billing, cloud: Cloud, vm: Vm, others: list[Vm]
) -> Iterator[FieldError]:
    """Yield the prices without which the limit cannot be checked: those of all the tenant's VMs."""
    whose = dict.fromkeys(billing.unpriced(vm), "")
    unpriced = set(billing.outlook(cloud, vm.tenant, others).unpriced)
    for other in others:
        if other.tenant == vm.tenant and other.name in unpriced:
            why = f", so the limit cannot count VM {other.name}"
            whose = dict.fromkeys(billing.unpriced(other), why) | whose
    remedy = f"novacron price-list create --cloud {cloud.name}"
    for name, why in sorted(whose.items()):
        yield FieldError("/cloud", "no_price", f"{name}: no price{why} ({remedy})")


def _vms_below_limit(transaction: Transaction, cloud: Cloud) -> list[Vm]:
    """Return a cloud's VMs. Raises StateConflict if it cannot have another one."""
    vms = list(transaction.vms_at(cloud.id))
    if len(vms) >= VMS_PER_CLOUD_MAX:
        raise StateConflict(f"cloud {cloud.name} has {VMS_PER_CLOUD_MAX} VMs, the maximum")
    return vms


def open_request(transaction: Transaction, kind: str, vm: Vm, by: Author, *notes: str) -> str:
    """Write a VM with its only open operation."""
    for earlier in transaction.operations_on(vm.id):
        fault = problem("superseded", f"a later request ({kind}) replaced this one")
        end_operation(transaction, earlier, OperationEvent.CANCELLED, fault)
    operation = open_one(transaction, open_operation(transaction, kind, vm, by))
    steps = tuple(OperationStep(name=name) for name in STEPS)
    transaction.put(replace(operation, steps=steps, phase=STEPS[0], notes=notes))
    transaction.audit(kind, vm.id, by, vm.tenant)
    put_vm(transaction, vm)
    return operation.id


class CreateCloudVm(Struct, frozen=True, kw_only=True, tag="create_cloud_vm"):
    """Returns the operation's id. Raises NameTaken, NotFound, and what ``check_creation`` does."""

    cloud_id: str
    name: str
    tenant: str
    description: str
    labels: dict[str, str]
    spec: VmSpec
    flavor: str | None
    seed: SealedSeed
    by: Author

    def decide(self, transaction: Transaction) -> str:
        check_cloud_level(transaction)
        cloud = transaction.resource(Cloud, self.cloud_id)
        check_name_free(transaction, self.tenant, self.name)
        there, faults = mapped(transaction, cloud, self.tenant, self.spec, self.flavor)
        if there is None:
            raise ValidationFailed(faults)
        vm = planned_vm(transaction, cloud, self.tenant, self.name, there)
        guest = GuestSpec(hostname=self.spec.guest.hostname, ssh_keys=self.spec.guest.ssh_keys)
        vm = replace(
            vm,
            description=self.description,
            labels=self.labels,
            flavor=self.flavor,
            seed=self.seed.id,
            spec=replace(vm.spec, guest=guest),
        )
        check_creation(transaction, cloud, vm)
        if not has_level(transaction, REVIEW_LEVEL):
            launch = replace(there.launch, requested=None)
            vm = replace(vm, cloud=replace(instance_of(vm), launch=launch))
        transaction.put(replace(self.seed, created_at=transaction.now))
        transaction.event("vm.created", vm.id, self.by, tenant=vm.tenant, name=vm.name)
        return open_request(transaction, CREATE, vm, self.by)

    def vm_changes(self, transaction: Transaction, written: list[VmChange]) -> Iterator[VmChange]:
        """Yield the VM with the requested names, which are not stored during an upgrade."""
        cloud = transaction.resource(Cloud, self.cloud_id)
        there, _ = mapped(transaction, cloud, self.tenant, self.spec, self.flavor)
        assert there is not None, "decide has mapped it"
        for before, vm in written:
            yield before, replace(vm, cloud=replace(instance_of(vm), launch=there.launch))


class AdoptInstance(Struct, frozen=True, kw_only=True, tag="adopt_instance"):
    """Returns the operation's id. Raises NotFound, StateConflict."""

    cloud_id: str
    tenant: str
    instance: Instance
    by: Author

    def decide(self, transaction: Transaction) -> str:
        check_cloud_level(transaction)
        cloud, found = transaction.resource(Cloud, self.cloud_id), self.instance
        check_writable(cloud)
        if why := adoption_refusal(
            found, tag_prefix(transaction.cluster()), _vms_below_limit(transaction, cloud)
        ):
            raise StateConflict(f"cannot adopt {found.id}: {why}")
        name = next(n for n in _names(found) if transaction.vm_by_name(self.tenant, n) is None)
        tags = ((key.lower(), value) for key, value in sorted(found.tags.items()))
        labels = (tag for tag in tags if _LABEL.fullmatch("=".join(tag)))
        labels = (tag for tag in labels if tag[0] not in (TAG, "name"))
        vm = new_vm(transaction, cloud, self.tenant, name, found.type)
        vm = replace(
            observed(vm, found, transaction.now),
            labels=dict(itertools.islice(labels, LABELS_MAX)),
            protected=True,
        )
        return open_request(transaction, ADOPT, with_original(transaction, vm, found), self.by)


def _names(instance: Instance) -> Iterator[str]:
    plain = _NOT_IN_A_NAME.sub("-", (instance.name or instance.id).lower())
    plain = plain[:_NAME_CHARS_MAX].strip("-.")
    plain = "adopted" if not plain or looks_like_id(plain) else plain
    yield plain
    yield from (f"{plain}-{number}" for number in itertools.count(2))


class ActOnCloudVm(Struct, frozen=True, kw_only=True, tag="act_on_cloud_vm"):
    """Requests a change of power, or the deletion. A repeated request gets the open operation.

    Returns the operation's id. Raises NotFound, StateConflict, UnsupportedAtCloud.
    """

    vm_id: str
    action: VmAction
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm, action, kind = transaction.vm(self.vm_id), self.action, f"vm.{self.action}"
        if action not in (*_PHASES, VmAction.DELETE):
            check_local(vm, action)
        check_writable(transaction.resource(Cloud, instance_of(vm).cloud))
        earlier = next(iter(transaction.operations_on(vm.id)), None)
        if earlier is not None and earlier.kind == kind:
            return earlier.id
        if action is VmAction.DELETE:
            _check_deletable(vm, earlier)
        else:
            _check_power(vm, action, earlier)
        if action in (VmAction.START, VmAction.REBOOT) and (
            why := why_instance_held(transaction, vm)
        ):
            raise StateConflict(f"cannot {action} {vm.name!r}: {why}")
        transaction.event(f"{kind}_requested", vm.id, self.by, tenant=vm.tenant)
        since = transaction.savepoint()
        operation_id = open_request(
            transaction, kind, replace(vm, deleting=kind == DELETE), self.by
        )
        if kind == DELETE:
            transaction.add_notes(since, (deletion_outcome(transaction, vm, purge=False)[1],))
        return operation_id


def _check_deletable(vm: Vm, earlier: Operation | None) -> None:
    if vm.protected:
        raise StateConflict(
            f"{vm.name!r} is protected from deletion: unprotect it first (novacron vm unprotect "
            f"{vm.name})"
        )
    if earlier is not None and earlier.kind in (ADOPT, RELEASE):
        raise StateConflict(f"cannot delete {vm.name!r} while {earlier.id} is in progress")


def _check_power(vm: Vm, action: VmAction, earlier: Operation | None) -> None:
    refusal, phase = f"cannot {action} {vm.name!r}", vm_phase(vm)
    if action in (VmAction.SHUTDOWN, VmAction.STOP) and (lost := instance_of(vm).stop_loses):
        raise UnsupportedAtCloud(f"{refusal}: that would lose {lost}. Reboot it, or delete it")
    if earlier is None:
        if phase not in _PHASES[action]:
            fits = " or ".join(_PHASES[action])
            raise StateConflict(f"{refusal} while it is {phase}: it must be {fits}")
    elif action is VmAction.REBOOT or earlier.kind in (CREATE, ADOPT, DELETE, RELEASE):
        raise StateConflict(f"{refusal} while {earlier.id} ({earlier.kind}) is in progress")


def sent_deletion_notes(operations: Iterable[Operation]) -> tuple[str, ...]:
    """Return a warning if a release comes too late to keep the instance."""
    begun = (op for op in operations if op.steps[0].state is not StepState.PENDING)
    is_sent = any(operation.kind == DELETE for operation in begun)
    return ("its deletion may already have reached the provider, and still take effect",) * is_sent


class ReleaseCloudVm(Struct, frozen=True, kw_only=True, tag="release_cloud_vm"):
    """Gives an instance back. If its tag cannot be removed, only the VM is removed.

    Returns the operation's id. Raises NotFound.
    """

    vm_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        vm = replace(transaction.vm(self.vm_id), deleting=False)
        cloud = transaction.resource(Cloud, instance_of(vm).cloud)
        notes = sent_deletion_notes(transaction.operations_on(vm.id))
        operation_id = open_request(transaction, RELEASE, vm, self.by, *notes)
        if cloud.read_only or not instance_of(vm).id:
            remove_vm(transaction, vm, "vm.released", (TAG_STAYS,))
        return operation_id
