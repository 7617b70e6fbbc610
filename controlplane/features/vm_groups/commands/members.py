"""Changes the members of VM groups: by a step of the plan, or by a user's release of one."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.resources.library import delete_named
from controlplane.commands.restored import RECOVERING, is_recovering
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.vms import ActOnVm, CreateVm, DeleteVm
from controlplane.features.vm_groups.commands.groups import delete_seeds
from controlplane.features.vm_groups.commands.plan import (
    Action,
    Planner,
    Step,
    Surroundings,
    author_for,
    recent_replacements,
)
from controlplane.features.vm_groups.commands.states import classify, unrecorded_members
from shared.derived.states import VmAction
from shared.errors import StateConflict
from shared.model import Vm, VmSpec
from shared.parts.membership import Health, Membership, Removal
from shared.parts.spec_parts import GroupRule
from shared.records.cloud_init import SealedSeed
from shared.records.vm_groups import GroupVersion, VmGroup


class TakeStep(Struct, frozen=True, kw_only=True):
    """Raises StateConflict if the step is no longer due, and what the VM's command raises.

    So no member is deleted because of a record that has changed since the plan was made. A new
    member gets ``name`` and ``seed``.
    """

    group_id: str
    step: Step
    around: Surroundings
    name: str = ""
    seed: SealedSeed | None = None

    def decide(self, transaction: Transaction) -> None:
        group = transaction.resource(VmGroup, self.group_id)
        if is_recovering(transaction.cluster()):
            raise StateConflict(RECOVERING)
        members = classify(transaction, transaction.members_of(group.id), self.around.ages)
        planner = Planner(group, members, self.around, unrecorded_members(transaction, group))
        if not any(map(self.step.is_like, planner.steps())):
            raise StateConflict(f"VM group {group.name!r} has changed")
        by = author_for(group, self.step.cause)
        if self.step.vm_id:
            self._change_member(transaction, group, transaction.vm(self.step.vm_id), by)
        elif self.step.action is Action.ADD:
            self._add(transaction, group, by)
        elif self.step.action is Action.CLEAR_CAUSE:
            transaction.put(replace(group, status=replace(group.status, cause="")))
        else:
            delete_seeds(transaction, group.versions, ())
            delete_named(transaction, group, by)

    def _add(self, transaction: Transaction, group: VmGroup, by: Author) -> None:
        version = group.version(self.step.version)
        CreateVm(
            name=self.name,
            tenant=group.tenant,
            labels=version.labels,
            spec=member_spec(group, version),
            by=by,
            seed=self.seed,
        ).decide(transaction)
        vm = transaction.vm_by_name(group.tenant, self.name)
        assert vm is not None, "it was just created"
        member = Membership(
            group=group.id,
            group_name=group.name,
            version=version.number,
            check=version.ready,
            since=transaction.now,
        )
        put_vm(transaction, replace(vm, member=member, flavor=version.flavor))

    def _change_member(self, transaction: Transaction, group: VmGroup, vm: Vm, by: Author) -> None:
        action, member, now = self.step.action, vm.member, transaction.now
        assert member is not None, "only members are planned"
        if action is Action.DELETE:
            DeleteVm(vm_id=vm.id, by=by).decide(transaction)
            return
        if action is Action.RELEASE:
            _release(transaction, vm, by)
            return
        if action is Action.SHUT_DOWN:
            assert member.removal is not None, "the notice period comes first"
            ActOnVm(vm_id=vm.id, action=VmAction.SHUTDOWN, by=by).decide(transaction)
            member = replace(member, removal=replace(member.removal, shut_down=True))
        elif action is Action.CANCEL_REMOVAL:
            transaction.event("vm.removal_cancelled", vm.id, by, tenant=vm.tenant)
            member = replace(member, removal=None)
        elif action is Action.MARK_SETTLED:
            member = replace(member, has_settled=True, overdue=False)
            if member.version == group.current.number and not group.current.proven:
                proven = replace(group.current, proven=True)
                transaction.put(replace(group, versions=(*group.versions[:-1], proven)))
        elif action is Action.END_GRACE:
            member = replace(member, grace_since=None)
        elif action is Action.MARK_OVERDUE:
            member = replace(member, overdue=True)
        elif action is Action.UPDATE_CHECK:
            # A ready member keeps its traffic until the new check has a result.
            health = Health.READY if member.health is Health.READY else Health.UNKNOWN
            member = replace(member, check=group.current.ready, health=health, since=now)
            member = replace(member, failure="", was_ready=False, has_settled=False, overdue=False)
        else:
            transaction.event("vm.removal_started", vm.id, by, tenant=vm.tenant, detail=by.cause)
            removal = Removal(cause=self.step.cause, since=now)
            member = replace(member, removal=removal)
        if action is Action.REPLACE:
            replaced = (*recent_replacements(group, now), now)
            transaction.put(replace(group, status=replace(group.status, replaced=replaced)))
        put_vm(transaction, replace(transaction.vm(vm.id), member=member))


class ReleaseMember(Struct, frozen=True, kw_only=True, tag="release_member"):
    """Makes a member an ordinary VM, which also ends its removal. Returns the group's id.

    Raises NotFound, StateConflict, UpgradeUnfinished.
    """

    group_id: str
    vm_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "the release of a member")
        group, vm = transaction.resource(VmGroup, self.group_id), transaction.vm(self.vm_id)
        if vm.deleting:
            raise StateConflict(f"{vm.name!r} is being deleted")
        if vm.member is None:
            raise StateConflict(f"{vm.name!r} is in no VM group")
        if vm.member.group != group.id:
            raise StateConflict(f"{vm.name!r} is a member of VM group {vm.member.group_name!r}")
        transaction.audit("vm.change", vm.id, self.by, vm.tenant)
        _release(transaction, vm, self.by)
        return group.id


def _release(transaction: Transaction, vm: Vm, by: Author) -> None:
    transaction.event("vm.changed", vm.id, by, tenant=vm.tenant, changed=["group"])
    put_vm(transaction, replace(vm, member=None))


def member_spec(group: VmGroup, version: GroupVersion) -> VmSpec:
    """Return a version's spec with the rule that keeps the members apart where that is possible."""
    rule = GroupRule(group=group.id, hard=False)
    if group.spread:
        rule = replace(rule, label=group.spread, max_skew=1)
    placement = version.spec.placement
    spread = replace(placement, anti_affinity=(*placement.anti_affinity, rule))
    return replace(version.spec, placement=spread)
