"""Begins a plan's failover or migration, decides that a VM belongs here, and lifts its hold."""

from __future__ import annotations

from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.generation_ids import with_new_generation_id
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import may_lack_copies
from controlplane.commands.sagas import new_saga, open_saga
from controlplane.commands.standby_series import delete_series
from controlplane.commands.tpm import replace_firmware, saved_firmware
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, require_level
from controlplane.features.peers.commands.arrivals import LiftHold
from controlplane.features.recovery.commands.members import back_to_standby
from controlplane.features.recovery.commands.moves import cancel_move
from controlplane.features.recovery.rules import (
    ON_HOLD,
    Records,
    Standby,
    is_on_hold,
    order_of,
    recovery_of,
    source_of,
    standby_of,
    standbys_of,
    why_no_failover,
    why_not_silent,
)
from shared.errors import StateConflict
from shared.journals.peers import Transit, TransitStage
from shared.journals.recovery import FAILOVER, RecoveryJournal
from shared.model import DiskSpec, Vm
from shared.parts.attachments import DiskFiles, PoolFile
from shared.records.peering.recovery import Failover, RecoveryMember, RecoveryPlan
from shared.records.standbys import StandbyCopy, StandbySeries

# A migration may have to wait for first copies.
DEADLINE = timedelta(days=7)


class BeginRecovery(Struct, frozen=True, kw_only=True, tag="begin_recovery"):
    """Opens a failover or a migration, as ``kind`` says, and returns the operation's id.

    Raises NotFound, StateConflict.
    """

    plan_id: str
    kind: str
    copy_at: datetime | None = None
    steps: tuple[str, ...]
    no_return: frozenset[str]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "a recovery plan")
        plan = transaction.resource(RecoveryPlan, self.plan_id)
        if found := refusals(transaction, plan, self.kind, self.copy_at, transaction.now):
            verb = "fail over" if self.kind == FAILOVER else "migrate"
            raise StateConflict(f"cannot {verb} {plan.name!r}: {'; '.join(found)}")
        operation = new_saga(
            transaction,
            self.kind,
            target=plan.id,
            tenant=plan.tenant,
            steps=self.steps,
            no_return=self.no_return,
            by=self.by,
            within=DEADLINE,
            journal=RecoveryJournal(copy_at=self.copy_at, due_at=transaction.now),
        )
        open_saga(transaction, operation)
        transaction.audit(self.kind, plan.id, self.by, plan.tenant)
        return operation.id


class LiftStandby(Struct, frozen=True, kw_only=True):
    """Makes the chosen copy the disks of a VM that has failed over. Raises StateConflict.

    ``chains`` and ``other_files`` are as its node has confirmed them, while the record was
    ``series``.
    """

    member_id: str
    series: StandbySeries
    copy: StandbyCopy
    chains: tuple[DiskFiles, ...]
    other_files: tuple[PoolFile, ...]
    by: Author

    def decide(self, transaction: Transaction) -> None:
        standby = standby_of(transaction, transaction.find(RecoveryMember, self.member_id))
        if standby is None or standby.member.failover is None or standby.series != self.series:
            raise StateConflict("the VM or its copies have changed")
        transit = _with_copied_volumes(held(standby), self.copy)
        vm = replace(as_copied(standby.vm, self.copy), transit=transit)
        if transit.arrival is None or transit.arrival.copy != self.copy.id:
            raise StateConflict("another copy was chosen")
        if self.copy.firmware:
            vm = replace_firmware(transaction, vm, saved_firmware(transaction, self.copy.firmware))
        if not (self.copy.at_rest and self.copy == standby.newest):
            vm = with_new_generation_id(transaction, vm)  # The guest goes back in time.
        transaction.put(vm)
        # After a restore of this cluster, the other files may be newer copies.
        others = () if may_lack_copies(transaction.cluster(), self.series) else self.other_files
        lift = LiftHold(
            vm_id=vm.id, transit=transit, chains=self.chains, other_files=others, by=self.by
        )
        lift.decide(transaction)
        delete_series(transaction, self.series)


class SettleHandover(Struct, frozen=True, kw_only=True):
    """Follows the source's decision about the departure ``handover``."""

    member_id: str
    handover: str
    is_released: bool
    operation: str = ""
    by: Author

    def decide(self, transaction: Transaction) -> None:
        standby = standby_of(transaction, transaction.find(RecoveryMember, self.member_id))
        if standby is None or standby.member.failover:
            return
        if (transit := held(standby)).other.operation != self.handover:
            return
        if self.is_released and transit.stage is TransitStage.RECEIVED:
            fail_over(transaction, standby, self.operation, self.by, self.handover)
        else:
            back_to_standby(transaction, standby.member)


def refusals(
    records: Records, plan: RecoveryPlan, kind: str, copy_at: datetime | None, now: datetime
) -> list[str]:
    """Return all that keeps a failover or a migration from beginning."""
    found, source = [ON_HOLD] if is_on_hold(records) else [], source_of(records, plan.cell)
    if (other := recovery_of(records, plan.id)) is not None:
        found.append(f"{other.id} is in progress: wait, or run novacron op cancel {other.id}")
    standbys = standbys_of(records, plan.id)
    if kind == FAILOVER or copy_at is not None:
        standbys = [standby for standby in standbys if not why_no_failover(standby, copy_at)]
    undecided = [standby for standby in standbys if standby.member.failover is None]
    if kind != FAILOVER and any(held(s).stage is not TransitStage.STANDBY for s in undecided):
        found.append("its last migration is not settled yet: try again in a few seconds")
    if not (standbys if kind == FAILOVER else undecided):
        found.append(f"none of its VMs has a usable copy (novacron recovery show {plan.name})")
    if kind == FAILOVER and (undecided or not standbys):
        found += filter(None, [why_not_silent(source, plan.peer, now)])
    elif kind != FAILOVER and (why := source.refusal or source.problem):
        found.append(f"{plan.peer} must answer for a migration, but does not ({why})")
    return found


def held(standby: Standby) -> Transit:
    assert standby.vm.transit is not None, "a standby VM is held"
    return standby.vm.transit


def choose(transaction: Transaction, standby: Standby, copy: StandbyCopy, *, runs: bool) -> None:
    """Record the copy that a VM would start from; it gets no other one from now on."""
    transit = held(standby)
    arrival = transit.arrival and replace(transit.arrival, copy=copy.id)
    runs = runs or transit.was_running or not copy.at_rest
    chosen = replace(transit, stage=TransitStage.RECEIVED, arrival=arrival, was_running=runs)
    put_vm(transaction, replace(standby.vm, transit=chosen))


def fail_over(
    transaction: Transaction, standby: Standby, operation: str, by: Author, handover: str = ""
) -> None:
    """Decide that a VM with a chosen copy belongs to this cluster; its source will be told."""
    member, vm = standby.member, transaction.vm(standby.vm.id)
    failover = Failover(
        operation=operation, at=transaction.now, order=order_of(vm), handover=handover
    )
    transaction.put(replace(member, failover=failover, pending=None, problem=""))
    transaction.event("vm.failed_over", vm.id, by, tenant=vm.tenant, peer=member.source.peer)
    put_vm(transaction, replace(vm, recovered_from=member.source))
    cancel_move(transaction, vm)


def _with_copied_volumes(transit: Transit, copy: StandbyCopy) -> Transit:
    """Leave out the volumes attached after a copy: its disk of that name has other data."""
    if (arrival := transit.arrival) is None:
        return transit
    copied = {(disk.name, disk.volume) for disk in copy.disks}
    volumes = tuple(moved for moved in arrival.volumes if (moved.disk, moved.source_id) in copied)
    return replace(transit, arrival=replace(arrival, volumes=volumes))


def as_copied(vm: Vm, copy: StandbyCopy) -> Vm:
    """Return a standby VM with the disks and firmware that it had at a copy."""
    known = {disk.name: disk for disk in vm.spec.disks}
    disks = tuple(
        replace(known[disk.name], pool=disk.pool, size_gib=disk.size_gib)
        if disk.name in known
        else DiskSpec(name=disk.name, pool=disk.pool, size_gib=disk.size_gib)
        for disk in copy.disks
    )
    spec = replace(
        vm.spec,
        disks=disks,
        hardware=replace(vm.spec.hardware, tpm=copy.tpm),
        boot=replace(vm.spec.boot, secure_boot=copy.secure_boot),
    )
    return replace(vm, spec=spec)
