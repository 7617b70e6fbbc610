"""Creates a member's standby VM, has it follow its original, and records its copies."""

from __future__ import annotations

from collections import Counter
from datetime import timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.admission_rules import admit
from controlplane.commands.network.nic_groups import with_default_group
from controlplane.commands.network.vm_allocation import parts_of
from controlplane.commands.operations import delete_unused_seeds, put_vm
from controlplane.commands.resources.quotas import check_quotas
from controlplane.commands.restored import may_lack_copies
from controlplane.commands.returns.identity import give_way, predecessor, with_machine_uuid
from controlplane.commands.standby_series import put_series
from controlplane.commands.tpm import save_firmware
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.vms import CreateVm
from controlplane.features.peers import wire
from controlplane.features.peers.rules import check_no_key
from controlplane.features.recovery.commands.members import BY
from controlplane.features.recovery.commands.moves import cancel_move, move, new_series, receiver
from controlplane.features.recovery.rules import (
    ON_HOLD,
    Records,
    Standby,
    is_on_hold,
    recovery_of,
    source_of,
    standby_of,
)
from controlplane.features.standbys.commands.series import CapacityCheck
from controlplane.scheduler.request import disks_by_pool
from shared.errors import StateConflict, ValidationFailed
from shared.journals.backups import BackupClaim
from shared.journals.peers import Arrival, Transit, TransitStage
from shared.journals.recovery import FAILOVER, RecoveryJournal
from shared.model import Power, Vm, VmSpec
from shared.parts.tpm import EncryptedFirmware
from shared.records.peering.recovery import PendingCopy, RecoveryMember, RecoveryPlan
from shared.records.standbys import StandbyCopy

PROBLEM_CHARS_MAX = 500
CAPTURE_WITHIN = timedelta(seconds=20)


class FollowOriginal(Struct, frozen=True, kw_only=True):
    """Makes a standby VM as ``found`` describes the original, whose digest was ``digest``.

    ``vm_id`` is an existing one. ``node_id`` is a new one's node, or the one to move to. Raises
    Conflict, ValidationFailed.
    """

    member_id: str
    digest: str
    found: wire.Description
    new: CreateVm
    vm_id: str
    node_id: str
    check: CapacityCheck
    warnings: tuple[str, ...] = ()

    def decide(self, transaction: Transaction) -> None:
        since, member = transaction.savepoint(), _replicating(transaction, self.member_id)
        before = transaction.vm(self.vm_id) if self.vm_id else None
        vm = self._changed(transaction, before) if before else self._created(transaction, member)
        assert vm.transit is not None, "it is held"
        assert vm.transit.arrival is not None, "it is held"
        found = self.found
        ids = {disk.name: disk.volume for disk in found.spec.disks}
        volumes = tuple(replace(moved, source_id=ids.get(moved.disk)) for moved in found.volumes)
        arrival = replace(
            vm.transit.arrival, plan=member.plan, volumes=volumes, protected=found.protected
        )
        vm = replace(
            vm,
            spec=replace(vm.spec, power=Power.STOPPED),
            generation_id=found.generation_id,
            instance_id=found.instance_id,
            transit=replace(vm.transit, other=member.source, arrival=arrival),
        )
        admit(transaction, vm, before)
        self._place(transaction, vm, before, member.plan)
        check_quotas(transaction, since)
        member = replace(member, vm=vm.id, followed=self.digest, machine=found.machine)
        transaction.put(replace(member, pending=None, problem="", warnings=self.warnings))

    def _place(self, transaction: Transaction, vm: Vm, before: Vm | None, plan_id: str) -> None:
        """Write a VM, if its node, or its next one, has the space for its disks."""
        needed_gib = Counter(disks_by_pool(vm))
        if before is not None and not self.node_id:
            needed_gib -= Counter(disks_by_pool(before))
        self.check(transaction, self.node_id or vm.status.node or "", dict(needed_gib))
        put_vm(transaction, vm)
        if not self.node_id:
            return
        cancel_move(transaction, vm)
        known, cluster = transaction.standby_series_of(vm.id), transaction.cluster()
        own = (series for series in known if series.node == vm.status.node and not series.deleting)
        series = new_series(transaction, vm, plan_id, self.node_id)
        if any(kept.copies or may_lack_copies(cluster, kept) for kept in own):
            put_series(transaction, series)
        else:
            move(transaction, vm, series)

    def _created(self, transaction: Transaction, member: RecoveryMember) -> Vm:
        uuid, arrival = self.found.domain_uuid, Arrival(series="", source_epoch=0)
        if (old := predecessor(transaction, member.tenant, uuid)) is not None:
            give_way(transaction, old, BY)
            arrival = replace(arrival, uuid=uuid)
        check_no_key(transaction, member.tenant)
        vm = self.new.make(transaction)
        claim = BackupClaim(operation=member.source.operation, restores=True)
        held = Transit(
            stage=TransitStage.STANDBY, other=member.source, since=transaction.now, arrival=arrival
        )
        vm = replace(
            vm,
            spec=replace(vm.spec, power=Power.STOPPED),
            domain_uuid=uuid if old is None else vm.domain_uuid,
            transit=held,
            status=replace(vm.status, backup=claim),
        )
        transaction.event("vm.created", vm.id, BY, tenant=vm.tenant, name=vm.name)
        put_vm(transaction, vm)
        return with_machine_uuid(transaction, transaction.vm(vm.id))

    def _changed(self, transaction: Transaction, vm: Vm) -> Vm:
        if vm.deleting or vm.transit is None or vm.transit.stage is not TransitStage.STANDBY:
            raise StateConflict("its standby VM is being deleted, or failing over")
        new = self.new
        transaction.put(replace(vm, ports=(), spec=replace(vm.spec, nics=())))
        spec = in_known_pools(transaction, vm, new.spec)
        parts = parts_of(transaction, vm.tenant, vm.id, spec)
        if parts.faults:
            raise ValidationFailed(parts.faults)
        if new.seed is not None:
            transaction.put(replace(new.seed, created_at=transaction.now))
        pairs = zip(spec.nics, parts.ports, strict=True)
        nics = tuple(with_default_group(transaction, vm.tenant, n, port, BY) for n, port in pairs)
        changed = replace(
            vm,
            name=vm.name if transaction.vm_by_name(vm.tenant, new.name) else new.name,
            description=new.description,
            labels=new.labels,
            spec=replace(spec, nics=nics, cdroms=parts.cdroms),
            ports=parts.ports,
            nic_places=new.nic_places,
            seed=None if new.seed is None else new.seed.id,
            flavor=self.found.flavor if new.flavor else None,
        )
        delete_unused_seeds(transaction, vm, changed)
        return changed


class BeginCopy(Struct, frozen=True, kw_only=True):
    """Names a member's next copy. ``rests`` is the state of its original. Raises StateConflict."""

    member_id: str
    rests: str

    def decide(self, transaction: Transaction) -> None:
        standby = _receiving(transaction, self.member_id)
        member, newest = standby.member, standby.newest
        base = "" if newest is None or member.is_broken else newest.id
        pending = PendingCopy(
            copy=transaction.new_id("copy"),
            base=base,
            began_at=transaction.now,
            rests=self.rests,
            source_epoch=source_of(transaction, member.source.cell).epoch,
        )
        if (known := member.pending) is None or not (
            # A capture that began only now would have later data than its copy's time says.
            known.is_captured or abs(transaction.now - known.began_at) < CAPTURE_WITHIN
        ):
            transaction.put(replace(member, pending=pending))


class NoteCapture(Struct, frozen=True, kw_only=True):
    """Records that the source has begun to capture ``copy``, which is worth resuming now."""

    member_id: str
    copy: str

    def decide(self, transaction: Transaction) -> None:
        member = transaction.find(RecoveryMember, self.member_id)
        if member is not None and member.pending and member.pending.copy == self.copy:
            transaction.put(replace(member, pending=replace(member.pending, is_captured=True)))


class RecordReplica(Struct, frozen=True, kw_only=True):
    """Lets a copy count, and strikes those beyond the plan's number. Raises StateConflict."""

    member_id: str
    series_id: str
    copy: StandbyCopy
    firmware: EncryptedFirmware

    def decide(self, transaction: Transaction) -> None:
        standby = _receiving(transaction, self.member_id)
        member, series = standby.member, standby.series
        is_receiver = series.id == self.series_id
        if member.pending is None or member.pending.copy != self.copy.id or not is_receiver:
            raise StateConflict("another copy has begun")
        earlier = retained(series.copies, transaction.resource(RecoveryPlan, member.plan))
        copy = replace(self.copy, firmware=save_firmware(transaction, series.vm, self.firmware))
        series = replace(series, copies=(*earlier, copy))
        if (vm := transaction.vm(series.vm)) == standby.vm:
            put_series(transaction, series)
        else:
            move(transaction, vm, series)
        rests = member.pending.rests if copy.at_rest else ""
        done = replace(member, pending=None, is_broken=False, failures=0, problem="")
        # The source offers a copy only once it has the mark, also on the VM's node.
        transaction.put(replace(done, is_marked=True, rests=rests, is_complete=False))


class NoteAttempt(Struct, frozen=True, kw_only=True):
    """Records why a member gets no copy. With ``has_failed``, its copy in progress is given up.

    ``is_behind``: its standby VM could not follow the original.
    """

    member_id: str
    why: str
    has_failed: bool = True
    is_broken: bool = False
    is_behind: bool = False

    def decide(self, transaction: Transaction) -> None:
        if (before := transaction.find(RecoveryMember, self.member_id)) is None:
            return
        member = replace(before, problem=self.why[:PROBLEM_CHARS_MAX])
        member = replace(member, followed="") if self.is_behind else member
        if self.has_failed and member.pending is not None:
            member = replace(member, pending=None, failures=member.failures + 1)
        if (member := replace(member, is_broken=member.is_broken or self.is_broken)) != before:
            transaction.put(member)


def retained(copies: tuple[StandbyCopy, ...], plan: RecoveryPlan) -> tuple[StandbyCopy, ...]:
    """Return the copies that stay beside a new one.

    One that came before its time goes first, so that no source can push out the older ones early.
    """
    if len(copies) >= max(2, plan.keep):
        is_early = timedelta() <= copies[-1].at - copies[-2].at < timedelta(seconds=plan.every_s)
        copies = copies[:-1] if is_early else copies
    return copies[max(0, len(copies) + 1 - plan.keep) :]


def takes_copies(records: Records, member: RecoveryMember) -> bool:
    """Return whether a new copy would strike none that a failover or migration is to use."""
    operation = recovery_of(records, member.plan)
    if operation is None or not isinstance(operation.saga, RecoveryJournal):
        return member.failover is None
    return not (member.failover or operation.kind == FAILOVER or operation.saga.copy_at)


def _replicating(transaction: Transaction, member_id: str) -> RecoveryMember:
    member = transaction.find(RecoveryMember, member_id)
    if is_on_hold(transaction):
        raise StateConflict(ON_HOLD)
    if member is None or not takes_copies(transaction, member):
        raise StateConflict("it has left its plan, or is failing over")
    return member


def _receiving(transaction: Transaction, member_id: str) -> Standby:
    standby = standby_of(transaction, _replicating(transaction, member_id))
    transit = None if standby is None else standby.vm.transit
    if standby is None or transit is None or transit.stage is TransitStage.RECEIVED:
        raise StateConflict("its standby VM was deleted, or is failing over")
    return receiver(transaction, standby)


def in_known_pools(records: Records, vm: Vm, spec: VmSpec) -> VmSpec:
    """Return a spec whose disks stay in the pools of their copies, below their changes."""
    copies = (copy for series in records.standby_series_of(vm.id) for copy in series.copies)
    pools = {disk.name: disk.pool for copy in copies for disk in copy.disks}
    disks = (replace(disk, pool=pools.get(disk.name, disk.pool)) for disk in spec.disks)
    return replace(spec, disks=tuple(disks))
