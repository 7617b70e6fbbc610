"""Creates, changes, scales and deletes VM groups. Their members follow in ``members.py``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import replace

from controlplane.commands.admission_rules import VmChange, admit
from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.shared_objects import usable
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, require_level
from controlplane.features.vm_groups.commands.plan import author_for
from controlplane.features.vm_groups.commands.states import unrecorded_members
from shared.errors import FieldError, InUse, StateConflict, ValidationFailed
from shared.model import Vm
from shared.parts.membership import Membership, ReadyCheck
from shared.records.cloud_init import SealedSeed
from shared.records.images import Image
from shared.records.network.routers import LoadBalancer
from shared.records.vm_groups import GroupTimes, GroupVersion, Scaling, VmGroup
from shared.records.vm_schedules import VmSchedule

# The leader plans every group each second.
GROUPS_MAX = 500
MEMBERS_MAX = 500
VERSIONS_MAX = 5


class CreateVmGroup(Struct, frozen=True, kw_only=True, tag="create_vm_group"):
    """Returns the group's id. Raises NameTaken, StateConflict, UpgradeUnfinished."""

    group: VmGroup
    seed: SealedSeed | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, "VM groups")
        _check_times_level(transaction, self.group.times)
        if transaction.count(VmGroup) >= GROUPS_MAX:
            raise StateConflict(f"the cluster has {GROUPS_MAX} VM groups, the maximum: delete one")
        _check_images(transaction, self.group)
        if self.seed is not None:
            transaction.put(self.seed)
        # One that is created again after a restore waits for its members, like a restored one.
        waits = unrecorded_members(transaction, self.group)
        group = self.group if waits else _confirmed(transaction, self.group)
        group_id = make_named(transaction, group, self.by)
        admit_member(transaction, transaction.resource(VmGroup, group_id), self.by)
        return group_id


def admit_member(
    transaction: Transaction, group: VmGroup, by: Author, before: VmGroup | None = None
) -> None:
    """Test a group's next member against the admission rules. Raises RuleViolated.

    That is done when a user asks for more or other members, never when the group creates one.
    Rules that the members of ``before`` violate do not count.
    """
    earlier = None if before is None else _next_member(before, transaction.now)
    for warning in admit(transaction, _next_member(group, transaction.now), earlier):
        transaction.event("vm_group.rule_warned", group.id, by, tenant=group.tenant, detail=warning)


def _next_member(group: VmGroup, now: datetime) -> Vm:
    version = group.current
    member = Membership(
        group=group.id,
        group_name=group.name,
        version=version.number,
        check=version.ready,
        since=now,
    )
    return Vm(
        id="",
        name=f"{group.name}-1",
        tenant=group.tenant,
        labels=version.labels,
        created_at=now,
        updated_at=now,
        spec=version.spec,
        domain_name="",
        domain_uuid="",
        flavor=version.flavor,
        member=member,
    )


def size_max(group: VmGroup) -> int:
    return group.count if group.scaling is None else group.scaling.max


class ChangeVmGroup(Struct, frozen=True, kw_only=True, tag="change_vm_group"):
    """Returns the group's id; None keeps a value. Raises NotFound, StateConflict, ValidationFailed.

    ``version`` was derived from the one with the number ``base``, and becomes the current one.
    Without it, ``ready`` changes the check of the current version's members.
    """

    group_id: str
    count: int | None = None
    scaling: Scaling | UnsetType | None = UNSET
    spread: str | None = None
    old_first: bool | None = None
    times: GroupTimes | None = None
    ready: ReadyCheck | None = None
    version: GroupVersion | None = None
    base: int = 0
    confirm: bool = False
    seed: SealedSeed | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        _check_times_level(transaction, self.times)
        group = _changeable(transaction, self.group_id)
        if (self.version or self.ready) and group.current.number != self.base:
            raise StateConflict(f"{group.name!r} has just got another version: repeat the request")
        changed = self.applied_to(_confirmed(transaction, group) if self.confirm else group)
        if faults := tuple(count_faults(changed.count, changed.scaling)):
            raise ValidationFailed(faults)
        if self.version is not None:
            _check_images(transaction, changed)
        if self.seed is not None:
            transaction.put(self.seed)
        if size_max(changed) > size_max(group):
            admit_member(transaction, changed, self.by)
        elif changed.current.number != group.current.number:
            admit_member(transaction, changed, self.by, group)
        delete_seeds(transaction, group.versions, changed.versions)
        return change_named(transaction, "vm_group", changed, self.by)

    def applied_to(self, group: VmGroup) -> VmGroup:
        scaling = group.scaling if self.scaling is UNSET else self.scaling
        count = group.count if scaling is None else min(max(group.count, scaling.min), scaling.max)
        changed = replace(
            group,
            count=count if self.count is None else self.count,
            scaling=scaling,
            spread=group.spread if self.spread is None else self.spread,
            old_first=group.old_first if self.old_first is None else self.old_first,
            times=self.times or group.times,
        )
        if changed.wanted != group.wanted:
            cause = f"{changed.wanted} members, set by {self.by.principal}"
            changed = replace(changed, status=replace(group.status, cause=cause))
        if self.version is not None:
            return _with_version(changed, self.version)
        current = replace(group.current, ready=self.ready or group.current.ready)
        return replace(changed, versions=(*group.versions[:-1], current))


def _with_version(group: VmGroup, version: GroupVersion) -> VmGroup:
    """Return a group with a new current version. One that never worked is no rollback target."""
    earlier = [old for old in group.versions if old.proven]
    same = next((old for old in earlier if is_same(old, version)), None)
    version = same or replace(version, number=group.last_version + 1, proven=False)
    versions = (*(old for old in earlier if old is not same), version)[-VERSIONS_MAX:]
    return replace(group, versions=versions, last_version=max(group.last_version, version.number))


def is_same(one: GroupVersion, other: GroupVersion) -> bool:
    """Return whether two versions create equal members."""
    first, second = ((v.spec, v.labels, v.seed, v.ready) for v in (one, other))
    return first == second


class RollBackVmGroup(Struct, frozen=True, kw_only=True, tag="roll_back_vm_group"):
    """Drops the current version, and returns the group's id.

    Raises NotFound, RuleViolated, StateConflict.
    """

    group_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        group = _changeable(transaction, self.group_id)
        if len(group.versions) < 2:
            raise StateConflict(
                f"{group.name!r} has no earlier version whose members were ready: choose an image "
                f"or a template instead (novacron vm-group set {group.name})"
            )
        reverted = replace(group, versions=group.versions[:-1], updated_at=transaction.now)
        _check_images(transaction, reverted)
        if not reverted.current.proven:  # A network's name has changed its meaning.
            admit_member(transaction, reverted, self.by, group)
        delete_seeds(transaction, group.versions, reverted.versions)
        transaction.put(reverted)
        transaction.audit("vm_group.rollback", group.id, self.by, group.tenant)
        transaction.event(
            "vm_group.changed", group.id, self.by, tenant=group.tenant, name=group.name
        )
        return group.id


class DeleteVmGroup(Struct, frozen=True, kw_only=True, tag="delete_vm_group"):
    """Returns the group's id; it goes with its last member. Raises NotFound, InUse."""

    group_id: str
    keep_vms: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> str:
        group = transaction.resource(VmGroup, self.group_id)
        for balancer in transaction.all_of(LoadBalancer):
            if balancer.vm_group == group.id:
                raise InUse(
                    f"load balancer {balancer.name!r} uses {group.name!r}: delete it, or give it "
                    "other backends (novacron load-balancer set)"
                )
        for schedule in peak_schedules(transaction, group.id):
            delete_named(transaction, schedule, self.by)
        if all(vm.deleting for vm in transaction.members_of(group.id)):
            delete_seeds(transaction, group.versions, ())
            return delete_named(transaction, group, self.by)
        deleting = replace(group, deleting=True, keeps_vms=group.keeps_vms or self.keep_vms)
        transaction.put(_confirmed(transaction, deleting))
        transaction.audit("vm_group.delete", group.id, self.by, group.tenant)
        transaction.event("vm_group.delete_requested", group.id, self.by, tenant=group.tenant)
        return group.id

    def vm_changes(self, transaction: Transaction, written: list[VmChange]) -> Iterator[VmChange]:
        """Yield the members that are to stay as ordinary VMs."""
        for vm in transaction.members_of(self.group_id) if self.keep_vms else ():
            if not vm.deleting:
                yield vm, replace(vm, member=None)


class Autoscale(Struct, frozen=True, kw_only=True):
    """Sets the count, unless somebody has changed it or the limits since ``seen``."""

    seen: VmGroup
    count: int
    cpu_percent: float

    def decide(self, transaction: Transaction) -> None:
        group = _changeable(transaction, self.seen.id)
        if (group.count, group.scaling) == (self.seen.count, self.seen.scaling):
            changed = replace(group, count=self.count)
            cause = f"{changed.wanted} members, CPU {self.cpu_percent:.0f} %"
            _scale(transaction, group, changed, cause)


class SetPeak(Struct, frozen=True, kw_only=True):
    """Sets the least count that schedules require now; 0 for none. ``schedule`` names the cause."""

    group_id: str
    peak: int
    schedule: str = ""

    def decide(self, transaction: Transaction) -> None:
        group = transaction.find(VmGroup, self.group_id)
        if group is not None and group.status.peak != self.peak:
            changed = replace(group, status=replace(group.status, peak=self.peak))
            why = f"schedule {self.schedule}" if self.peak else "the scheduled peak is over"
            _scale(transaction, group, changed, f"{changed.wanted} members, {why}")


def peak_schedules(transaction: Transaction, group_id: str) -> list[VmSchedule]:
    """Return the schedules of a group's peaks, oldest first."""
    schedules = (found for found in transaction.all_of(VmSchedule) if found.vm_group == group_id)
    return sorted(schedules, key=lambda schedule: schedule.id)


def _scale(transaction: Transaction, group: VmGroup, changed: VmGroup, cause: str) -> None:
    if changed.wanted != group.wanted:
        changed = replace(changed, status=replace(changed.status, cause=cause))
    transaction.put(changed)
    by, tenant = author_for(group, cause), group.tenant
    transaction.audit("vm_group.scale", group.id, by, tenant)
    transaction.event(
        "vm_group.scaled", group.id, by, tenant=tenant, count=changed.count, detail=cause
    )


class NoteProblem(Struct, frozen=True, kw_only=True):
    """Records what keeps a group from its work; empty when that is over."""

    group_id: str
    problem: str

    def decide(self, transaction: Transaction) -> None:
        group = transaction.resource(VmGroup, self.group_id)
        transaction.put(replace(group, status=replace(group.status, problem=self.problem)))
        by, tenant = author_for(group), group.tenant
        if self.problem and not group.status.problem:
            transaction.event("vm_group.degraded", group.id, by, tenant=tenant, detail=self.problem)
        elif group.status.problem and not self.problem:
            transaction.event("vm_group.recovered", group.id, by, tenant=tenant)


def count_faults(count: int, scaling: Scaling | None) -> Iterator[FieldError]:
    if scaling is not None and scaling.min > scaling.max:
        yield FieldError("/scaling/min", "too_large", f"is above the maximum, {scaling.max}")
    elif scaling is not None and not scaling.min <= count <= scaling.max:
        message = f"must be from {scaling.min} to {scaling.max} while the group autoscales"
        yield FieldError("/count", "not_allowed", message)


def delete_seeds(
    transaction: Transaction, versions: Iterable[GroupVersion], retained: Iterable[GroupVersion]
) -> None:
    """Delete the user data of versions, unless a retained one has the same."""
    unused = {version.seed for version in versions} - {version.seed for version in retained}
    for seed_id in sorted(filter(None, unused)):
        transaction.delete(SealedSeed, seed_id)


def _confirmed(transaction: Transaction, group: VmGroup) -> VmGroup:
    """Return a group that may delete members again after a restore of the control plane."""
    cluster = transaction.cluster()
    return group if cluster is None else replace(group, epoch=cluster.epoch)


def _changeable(transaction: Transaction, group_id: str) -> VmGroup:
    group = transaction.resource(VmGroup, group_id)
    if group.deleting:
        raise StateConflict(f"{group.name!r} is being deleted")
    return group


def _check_times_level(transaction: Transaction, times: GroupTimes | None) -> None:
    if times is not None and times.warm_up_s != GroupTimes().warm_up_s:
        require_level(transaction, REVIEW_LEVEL, "the warm-up of a VM group")


def _check_images(transaction: Transaction, group: VmGroup) -> None:
    for image_id in group.current.images:
        if usable(transaction, Image, image_id, group.tenant) is None:
            raise StateConflict(
                f"the image {image_id} of version {group.current.number} no longer exists: choose "
                f"another (novacron vm-group set {group.name} --image NAME)"
            )
