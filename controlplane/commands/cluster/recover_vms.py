"""Recreates the records of a VM that is newer than the restored backup, from its record copy.

The copy is treated like a VM in the backup: its numbers start again above the epoch's floor, and
the nodes' reports decide where it is and whether it runs (``recovery.py``). No guest is touched.
"""

from __future__ import annotations

from typing import ClassVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.cluster.copied_records import put_images, put_secrets
from controlplane.commands.cluster.found_deletions import last_generation
from controlplane.commands.cluster.found_keys import claim_key
from controlplane.commands.cluster.found_restores import on_overlays, with_resumed_restore
from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.cluster.recovery import SettleVm
from controlplane.commands.cluster.restored_vm import restored_vm
from controlplane.commands.operations import RECOVER, put_vm, record_done
from controlplane.commands.peers.marks import with_found_mark
from controlplane.commands.reservations import is_used_since_restore
from controlplane.commands.resources.quotas import check_quotas
from controlplane.commands.resources.returning_records import forget_deleted, free_name, unused_name
from controlplane.commands.restored import RECOVERED, is_recovering, must_tell
from controlplane.commands.transaction import Author, Savepoint, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.commands.vm.disks import without_disk
from controlplane.commands.vm.locate_vm import ReportedDomain, is_stopped
from controlplane.commands.vm.lost_deletions import hidden_record
from controlplane.commands.vm.recovered_nics import NicRecovery, is_not_found
from shared.derived.key_uses import keys_of
from shared.derived.pools import configured_pools, pools_of
from shared.derived.vm_properties import condition, disks_change, is_deleted
from shared.errors import QuotaExceeded, StateConflict
from shared.journals.imports import Hold
from shared.journals.migration import Leftover
from shared.model import DEFAULT_TENANT, AttemptState, Node, Power, Vm
from shared.parts.restores import NUMBERS_PER_S
from shared.records.cluster import Cluster
from shared.records.deleted import Deleted
from shared.records.identity import Tenant
from shared.records.imports import Import
from shared.records.pools import Pool
from shared.records.vm_groups import GroupVersion, VmGroup
from shared.records.volumes import Volume


class RecoverVm(Struct, frozen=True, kw_only=True, tag="recover_vm"):
    """Returns the id of a finished operation. Raises StateConflict, UpgradeUnfinished.

    ``copy`` is the newest one, with its seeds encrypted for ``tenant``, an id. ``seen`` are the
    VM's domains on the nodes in ``reported_by``, of which ``holder`` had that copy. ``replicas``
    are the registered ones, which then report whether they still have a recovered image.
    """

    # The VM exists and uses its resources, whatever the restored quota says.
    is_exempt_from_quotas: ClassVar[bool] = True

    copy: RecordCopy
    tenant: str
    holder: str
    seen: tuple[ReportedDomain, ...]
    reported_by: tuple[str, ...]
    replicas: tuple[str, ...]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        since, plan = transaction.savepoint(), recover(transaction, self)
        if plan.obstacles:
            raise StateConflict(f"cannot recover {plan.vm.name!r}: {'; '.join(plan.obstacles)}")
        operation_id = record_done(transaction, RECOVER, plan.vm, self.by)
        transaction.add_notes(since, plan.notes)
        return operation_id


class RecoveryPlan(Struct, frozen=True, kw_only=True):
    """``obstacles`` prevent the recovery; ``notes`` say where the VM is not as it was."""

    vm: Vm
    obstacles: tuple[str, ...]
    notes: tuple[str, ...] = ()


def recover(transaction: Transaction, order: RecoverVm) -> RecoveryPlan:
    """Write a VM's records; with obstacles, the caller must discard the transaction's changes.

    Raises StateConflict, UpgradeUnfinished.
    """
    cluster = check_recoverable(transaction)
    if transaction.find(Vm, order.copy.vm.id) is not None:
        raise StateConflict(f"{order.copy.vm.name!r} was recovered already")
    return _Recovery(transaction, order, cluster).run()


def check_recoverable(transaction: Transaction) -> Cluster:
    """Return the cluster once it is known what all nodes have.

    Raises StateConflict, UpgradeUnfinished.
    """
    require_level(transaction, REVIEW_LEVEL, "recovering VMs")
    cluster = transaction.cluster()
    if cluster is None or cluster.restored is None:
        raise StateConflict("the cluster was never restored from a backup, so no VM lacks a record")
    if is_recovering(cluster):
        raise StateConflict(
            "not all nodes have reported their VMs since the restore: wait for them (novacron "
            "cluster status), or confirm that one is off (novacron node confirm-off)"
        )
    return cluster


class _Recovery:
    def __init__(self, transaction: Transaction, order: RecoverVm, cluster: Cluster) -> None:
        self._transaction = transaction
        self._order = order
        self._copy = order.copy
        self._cluster = cluster
        self._floor = cluster.epoch * NUMBERS_PER_S
        self._runs = any(not is_stopped(seen) for seen in order.seen)
        self._obstacles: list[str] = []
        self._notes: list[str] = []

    def run(self) -> RecoveryPlan:
        transaction, order = self._transaction, self._order
        since = transaction.savepoint()
        vm = replace(self._copy.vm, tenant=order.tenant)
        deleted = transaction.find(Deleted, vm.id)
        if deleted is not None and self._is_before(deleted):
            return self._clean_up(deleted)
        known = last_generation(vm) if vm.deletion else vm.status.generation
        if vm.deleting and any(seen.generation > known for seen in order.seen):
            vm = replace(vm, deleting=False, deletion=None)  # It was undeleted after this copy.
        vm = self._with_hold(self._on_its_node(vm))
        self._check_tenant_and_domain(vm)
        self._check_pools(vm)
        nics = NicRecovery(transaction, order.by, self._obstacles, self._notes)
        vm = nics.connected(vm, self._copy.security_groups)
        vm = self._with_import(self._in_its_group(vm))
        self._check_other_nodes(vm)
        vm = self._with_volumes(vm)
        if self._obstacles:
            return RecoveryPlan(vm=vm, obstacles=tuple(dict.fromkeys(self._obstacles)))
        vm = self._with_name(vm)
        forget_deleted(transaction, vm.id)
        self._put_secrets()
        for key_id in sorted(keys_of(vm)):
            if why := claim_key(transaction, key_id, vm.tenant):
                self._notes.append(f"it {why}")  # Its guest may run, so it needs a record anyway.
        put_images(transaction, self._copy, vm.tenant, order.replicas, self._notes)
        transaction.audit(RECOVER, vm.id, order.by, vm.tenant)
        transaction.event("vm.recovered", vm.id, order.by, tenant=vm.tenant, name=vm.name)
        if self._copy.restore is not None and not vm.deleting:
            vm = with_resumed_restore(transaction, on_overlays(vm), self._copy, order.by)
        put_vm(transaction, self._with_member(with_found_mark(transaction, vm)))
        reported_by = frozenset(order.reported_by)
        SettleVm(vm_id=vm.id, seen=order.seen, reported_by=reported_by, by=order.by).decide(
            transaction
        )
        self._forget_reports(vm.id)
        self._await_confirmations(vm)
        vm = transaction.vm(vm.id)
        self._note_outcome(vm, since)
        return RecoveryPlan(vm=vm, obstacles=(), notes=tuple(self._notes))

    def _is_before(self, deleted: Deleted) -> bool:
        """Return whether the nodes have only what a deletion has left, as on a node that was off.

        A VM that was deleted because no node had it may have its only disks here.
        """
        assert deleted.vm is not None, "the id is that of a VM"
        domains = (seen.generation for seen in self._order.seen if not seen.sighting.is_undeleted)
        is_older = max((last_generation(self._copy.vm), *domains)) < deleted.deletion.number
        return is_older and not self._runs and not is_not_found(deleted.vm)

    def _clean_up(self, deleted: Deleted) -> RecoveryPlan:
        """Have the nodes remove their old domains of a VM that stays deleted."""
        vm, deletion = deleted.vm, replace(deleted.deletion, is_recorded=True)
        assert vm is not None, "the id is that of a VM"
        self._check_other_nodes(vm)
        leftovers = tuple(
            Leftover(node=node_id, generation=deletion.number - 1, empty=True)
            for node_id in self._order.reported_by
        )
        hidden = hidden_record(replace(vm, deletion=deletion), leftovers, self._transaction.now)
        self._transaction.audit(RECOVER, vm.id, self._order.by, vm.tenant)
        self._transaction.put(hidden)
        self._forget_reports(vm.id)
        note = "it was deleted later, so it stays a deleted VM, and only its old domain is removed"
        named = replace(hidden, name=deleted.name)
        return RecoveryPlan(vm=named, obstacles=tuple(self._obstacles), notes=(note,))

    def _on_its_node(self, vm: Vm) -> Vm:
        """Return the VM as a backup would have it. It starts only if no node can have it unseen."""
        transaction, holder = self._transaction, self._order.holder
        owner = transaction.node_by_name(self._copy.node)
        is_certain = owner is not None and owner.id in self._order.reported_by
        is_certain &= not any(must_tell(self._cluster, node) for node in transaction.nodes())
        if not is_certain and vm.spec.power is not Power.STOPPED:
            vm = replace(vm, spec=replace(vm.spec, power=Power.STOPPED))
            if not self._runs:
                self._notes.append(
                    "it stays stopped, because a node that has not reported may have newer data: "
                    f"start it if you are sure (novacron vm start {vm.name})"
                )
        node_id, attempt = holder if owner is None else owner.id, vm.status.attempt
        # Nodes that joined after the backup have other ids now.
        status = replace(
            vm.status,
            node=node_id,
            attempt=attempt and replace(attempt, node=node_id),
            logs_on=tuple(other for other in vm.status.logs_on if transaction.find(Node, other)),
        )
        return restored_vm(replace(vm, status=status), self._floor, transaction.now)

    def _with_hold(self, vm: Vm) -> Vm:
        """Return a VM that is arriving from another cluster with its hold as its node had it."""
        transit = self._copy.vm.transit
        if transit is None or (arrival := transit.arrival) is None:
            return vm
        if self._order.seen:
            self._obstacles.append(
                "its record copy is from before its first start in this cluster, and lacks its "
                "disks: adopt its domain instead (novacron node adopt)"
            )
        arrival = replace(arrival, node=arrival.node and (vm.status.node or ""))
        from controlplane.commands.cluster.found_members import without_twin

        vm = replace(vm, transit=replace(transit, arrival=arrival))
        return without_twin(self._transaction, vm, self._notes)

    def _with_member(self, vm: Vm) -> Vm:
        if not (self._copy.member or self._copy.series):
            return vm
        from controlplane.commands.cluster.found_members import recover_standby, without_late_start

        recover_standby(self._transaction, vm, self._copy)
        return vm if self._runs else without_late_start(self._transaction, vm, self._notes)

    def _check_tenant_and_domain(self, vm: Vm) -> None:
        if vm.tenant != DEFAULT_TENANT and self._transaction.find(Tenant, vm.tenant) is None:
            name = self._copy.tenant
            self._obstacles.append(
                f"its tenant {name!r} is missing: create it again (novacron tenant create {name})"
            )
        if (twin := self._transaction.vm_by_domain(vm.domain_uuid)) is not None:
            self._obstacles.append(
                f"its domain is recorded as VM {twin.name!r}: release that VM first (novacron vm "
                f"release {twin.name})"
            )
        for other in self._transaction.all_of(Vm) if vm.instance_id else ():
            if other.domain_uuid == vm.domain_uuid and not is_deleted(other):
                self._obstacles.append(
                    f"VM {other.name!r} has its UUID, as a standby VM or from before it left "
                    "and returned: wait until the node of that VM has reported, or delete that VM"
                )

    def _check_pools(self, vm: Vm) -> None:
        node = self._transaction.node(vm.status.node or "")
        for pool in sorted(pools_of(vm).difference(configured_pools(node))):
            if self._transaction.by_name(Pool, pool) is None:
                self._obstacles.append(
                    f"its storage pool {pool!r} is missing: create it again with the same options "
                    f"(novacron pool create {pool})"
                )

    def _in_its_group(self, vm: Vm) -> Vm:
        """Return a member with the id of its VM group, and the number of its version there."""
        if (member := vm.member) is None or vm.deleting:
            return replace(vm, member=None)
        transaction, name = self._transaction, member.group_name
        group = transaction.find(VmGroup, member.group) or transaction.by_name(
            VmGroup, name, vm.tenant
        )
        if group is None:
            self._obstacles.append(
                f"its VM group {name!r} is missing: create it again (novacron vm-group create "
                f"{name})"
            )
            return vm
        # Numbers of versions were given out again since the backup.
        own = self._copy.version
        alike = (v.number for v in group.versions if own and _content(v) == _content(own))
        number = max(alike, default=0)
        if number != group.current.number:
            # The group may be the outdated one. An obstacle would be a dead end if the version's
            # image comes back only with this VM.
            vm = replace(vm, protected=True)
            origin = "" if own is None else f", from template {own.template!r},"
            self._notes.append(
                f"its version{origin} is not the current one of VM group {name!r}, so it is "
                "protected from replacement. To avoid that, repeat the group's update before the "
                f"recovery; to have it replaced, run novacron vm unprotect {vm.id}"
            )
        placement = vm.spec.placement
        rules = tuple(
            replace(rule, group=group.id) if rule.group == member.group else rule
            for rule in placement.anti_affinity
        )
        spec = replace(vm.spec, placement=replace(placement, anti_affinity=rules))
        return replace(vm, spec=spec, member=replace(member, group=group.id, version=number))

    def _with_import(self, vm: Vm) -> Vm:
        """Tie an imported VM to its import, through which its hold is lifted."""
        if (old_self := self._copy.vm.old_self) is None:
            return vm
        record = self._transaction.find(Import, old_self.id)
        if record is not None and self._transaction.find(Vm, record.vm) is None:
            self._transaction.put(replace(record, vm=vm.id))
        elif old_self.hold is Hold.NONE:
            self._notes.append(f"its import {old_self.name!r} is lost, so it has no rollback")
            return replace(vm, old_self=None)
        else:
            self._notes.append(
                f"its import {old_self.name!r} is lost and was not complete, so it must not start: "
                "clone it to access its data, or delete it and import it again"
            )
        return vm

    def _check_other_nodes(self, vm: Vm) -> None:
        """Only a running guest proves that a node which is off has no newer data."""
        holders = {n for n, other in self._transaction.unrecorded.vms() if other.id == vm.id}
        for node_id in sorted(() if self._runs else holders - set(self._order.reported_by)):
            name = self._transaction.node(node_id).name
            self._obstacles.append(
                f"node {name} has it too, maybe with newer data, and is off: start that node, or "
                f"remove it if it is lost (novacron node rm {name} --lost)"
            )

    def _with_volumes(self, vm: Vm) -> Vm:
        transaction = self._transaction
        for volume in self._copy.volumes:
            known, deleted = (
                transaction.find(Volume, volume.id),
                transaction.find(Deleted, volume.id),
            )
            if deleted and not self._runs and volume.change < deleted.deletion.number:
                self._notes.append(f"its volume {deleted.name!r} was deleted since")
                vm = without_disk(vm, volume.disk)
                continue
            if known is not None and not self._runs and is_used_since_restore(transaction, known):
                self._notes.append(f"its volume {known.name!r} was used since, and stays as it is")
                vm = without_disk(vm, volume.disk)
                continue
            holder = transaction.find(Vm, known.vm or "") if known else None
            if known is not None and holder is not None:
                # A volume has one writer, so a running guest proves that the other has let it go.
                is_newer = known.updated_at <= volume.updated_at and _is_stopped(holder)
                if disks_change(holder) or not (self._runs or is_newer):
                    self._obstacles.append(
                        f"its volume {known.name!r} is attached to VM {holder.name!r}: detach it "
                        f"(novacron volume detach {known.name})"
                    )
                    continue
                put_vm(transaction, without_disk(holder, known.disk))
                self._notes.append(f"its volume {known.name!r} was detached from {holder.name!r}")
            name = known and known.name
            forget_deleted(transaction, volume.id)
            transaction.put(
                replace(
                    volume,
                    name=name
                    or free_name(transaction, Volume, volume.name, vm.tenant, self._notes),
                    tenant=vm.tenant,
                    node=volume.node and vm.status.node,
                    change=max(volume.change, self._floor),
                    protected=volume.protected or bool(known and known.protected),
                )
            )
        return vm

    def _put_secrets(self) -> None:
        if lost := put_secrets(self._transaction, self._copy):
            self._notes.append(
                "it cannot be reverted to these snapshots, whose TPM state or UEFI variables did "
                f"not fit into its record copy: {', '.join(lost)}"
            )

    def _with_name(self, vm: Vm) -> Vm:
        """A VM that no node has gives up its name: it was deleted and created again."""
        transaction = self._transaction
        holder = transaction.vm_by_name(vm.tenant, vm.name)
        if holder is None or not is_not_found(holder):
            return replace(vm, name=free_name(transaction, Vm, vm.name, vm.tenant, self._notes))
        name = unused_name(transaction, Vm, vm.tenant, vm.name, "old")
        put_vm(transaction, replace(holder, name=name))
        by = self._order.by
        transaction.event("vm.changed", holder.id, by, tenant=holder.tenant, changed=["name"])
        self._notes.append(f"the backup's VM {vm.name!r}, which no node has, is now {name!r}")
        return vm

    def _forget_reports(self, vm_id: str) -> None:
        reporters = sorted(n for n, vm in self._transaction.unrecorded.vms() if vm.id == vm_id)
        for node in filter(None, (self._transaction.find(Node, n) for n in reporters)):
            recovery = replace(
                node.recovery,
                unrecorded=tuple(other for other in node.recovery.unrecorded if other != vm_id),
                vms=tuple(other for other in node.recovery.vms if other.id != vm_id),
            )
            self._transaction.put(replace(node, recovery=recovery))

    def _await_confirmations(self, vm: Vm) -> None:
        """Take back confirmations that were given without this VM in the review."""
        transaction, cluster = self._transaction, self._cluster
        if cluster.restored is not None and not cluster.restored.awaits_review:
            restored = replace(cluster.restored, awaits_review=True)
            transaction.put(replace(cluster, restored=restored))
            self._notes.append(
                "automation is on hold again until you confirm (novacron cluster restore-review)"
            )
        group = None if vm.member is None else transaction.find(VmGroup, vm.member.group)
        if group is not None and group.epoch == cluster.epoch:
            transaction.put(replace(group, epoch=cluster.epoch - 1))
            self._notes.append(
                "its VM group deletes no member until you confirm that again (novacron vm-group "
                f"set {group.name} --confirm)"
            )

    def _note_outcome(self, vm: Vm, since: Savepoint) -> None:
        if vm.deleting:
            self._notes.append("it was being deleted, and the deletion continues")
        elif (caveat := condition(vm, RECOVERED)) is not None:
            self._notes.append(caveat.message)
        try:
            check_quotas(self._transaction, since)
        except QuotaExceeded:
            self._notes.append(
                f"its tenant {self._copy.tenant!r} exceeds its quota (novacron tenant quota)"
            )


def _content(version: GroupVersion) -> tuple[object, ...]:
    return version.template, version.spec, version.labels


def _is_stopped(vm: Vm) -> bool:
    attempt = vm.status.attempt
    has_ended = attempt is None or attempt.state is AttemptState.ENDED
    return has_ended and vm.spec.power is Power.STOPPED and vm.status.unproven is None
