"""Follows a VM that migrates between clusters through the changes that others make to it.

Every write of such a VM comes here, so that no way to start or delete it can be forgotten. It is
imported only for such a VM.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.conditions import without_condition
from controlplane.commands.peers.marks import new_failover
from controlplane.commands.record_view import RecordView
from controlplane.commands.standby_series import delete_series, put_series
from controlplane.commands.transaction import Author, Transaction
from shared.derived.live_changes import has_open_attempt
from shared.derived.states import RUNNING_POWERS
from shared.derived.vm_properties import PLACED, has_migrated, is_told_to_stop, transit_hold
from shared.errors import StateConflict
from shared.journals.peers import LEAVING_STAGES, Counterpart, Transit, TransitStage
from shared.messages.protocol import VmReport
from shared.model import Node, ObservedPower, Operation, Power, Vm
from shared.records.peering.peers import Decision, Departure, departure_id
from shared.records.standbys import StandbyDisk, StandbySeries

BY = Author("leader")
IGNORED = "the guest did not shut down when asked, and is never forced off"


def with_valid_transit(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM in the stage that its change leads to. Raises StateConflict."""
    before, transit = transaction.find(Vm, vm.id), vm.transit
    if before is None or transit is None:
        return vm
    is_wanted = vm.spec.power is not Power.STOPPED
    match transit.stage:
        case TransitStage.STOPPING:
            return _while_stopping(transaction, before, vm, transit)
        case TransitStage.STOPPED | TransitStage.RELEASING if is_wanted or has_open_attempt(vm):
            return cancelled(transaction, vm, "the VM was started at the source", restart=False)
        case TransitStage.RESUMING if not is_wanted or not has_open_attempt(vm):
            has_obeyed = before.spec.power is not Power.STOPPED and not has_open_attempt(vm)
            return replace(_restarted(vm) if has_obeyed and not is_wanted else vm, transit=None)
        case TransitStage.MIGRATED if before.status.unproven is not None:
            return replace(vm, spec=replace(vm.spec, power=Power.STOPPED))
    # The leader's own changes follow nodes' reports, and none of them may fail.
    is_requested = not (transaction.is_automatic or vm.deleting or before.status.unproven)
    is_changed = is_requested and transit_hold(before) and _machine(vm) != _machine(before)
    if transit.why_held and (is_changed or (is_wanted and transit.arrival is None)):
        raise StateConflict(f"{vm.name!r} cannot be changed: {transit.why_held}")
    return vm


def _machine(vm: Vm) -> tuple[object, ...]:
    """Return what must stay as the other cluster has it; a disk may move to another pool."""
    disks = tuple(replace(disk, pool="default", source=None) for disk in vm.spec.disks)
    return replace(vm.spec, disks=disks), vm.disks.rewound, vm.next_size, vm.expiry


def _while_stopping(transaction: Transaction, before: Vm, vm: Vm, transit: Transit) -> Vm:
    if vm.spec.power is Power.STOPPED:
        if not has_open_attempt(vm):
            return in_stage(transaction, vm, TransitStage.STOPPED)
        # Only a person's request changes the desired power of a guest that still runs.
        is_asked = before.transit is not None and before.transit.stage is TransitStage.STOPPING
        by_person = is_asked and before.spec.power is not Power.STOPPED
        return replace(vm, transit=replace(transit, was_running=False)) if by_person else vm
    is_asked = vm.request is not None and vm.request_number == transit.request
    if not (transit.was_running and has_open_attempt(vm) and is_asked):
        why = "the VM was restarted, or got another request, at the source"
        return cancelled(transaction, vm, why, restart=False)
    if vm.status.answered_request >= transit.request:
        return cancelled(transaction, vm, IGNORED)
    return vm


def in_stage(transaction: Transaction, vm: Vm, stage: TransitStage) -> Vm:
    assert vm.transit is not None, "it is migrating"
    return replace(vm, transit=replace(vm.transit, stage=stage, since=transaction.now))


def find_departure(transaction: Transaction, to: Counterpart) -> Departure | None:
    return transaction.find(Departure, departure_id(to.cell, to.operation))


def cancelled(transaction: Transaction, vm: Vm, why: str, *, restart: bool = True) -> Vm:
    """Decide against a VM's departure, and return the VM for the caller to write.

    With ``restart``, a guest that the migration has shut down runs again, also if it obeys late.
    """
    transit = vm.transit
    assert transit is not None, "it is leaving"
    assert transit.stage in LEAVING_STAGES, "nothing is decided yet"
    departure = find_departure(transaction, transit.other)
    if departure is not None and departure.decision is Decision.OPEN:
        transaction.put(replace(departure, decision=Decision.CANCELLED, why=why, base=None))
    peer = transit.other.peer
    transaction.event("vm.departure_cancelled", vm.id, BY, tenant=vm.tenant, peer=peer, why=why)
    if not (restart and transit.was_running):
        return replace(vm, transit=None)
    if transit.stage is not TransitStage.STOPPING:
        return replace(_restarted(vm), transit=None)
    if vm.request is not None and not is_told_to_stop(vm):
        vm = replace(vm, request=replace(vm.request, deadline_s=0.0))  # withdraws the shutdown
    return in_stage(transaction, vm, TransitStage.RESUMING)


def _restarted(vm: Vm) -> Vm:
    if vm.expiry is not None and vm.expiry.expired_at is not None:
        return vm  # A start would cancel its expiry.
    status = without_condition(vm.status, PLACED)  # Its capacity may have been reallocated.
    return replace(vm, spec=replace(vm.spec, power=Power.RUNNING), status=status)


def migrated(transaction: Transaction, vm: Vm, to: Counterpart) -> Vm:
    """Decide for a VM's departure, and return the VM for the caller to write."""
    known = vm.transit if vm.transit is not None and vm.transit.other == to else None
    given_up = None if vm.transit is None else vm.transit.given_up
    if known is None and has_migrated(vm):
        vm = reclaimed(transaction, vm)  # A restore has lost that, before it left again.
    departure = find_departure(transaction, to)
    if departure is None:
        cluster, now = transaction.cluster(), transaction.now
        departure = Departure(
            id=departure_id(to.cell, to.operation),
            vm=vm.id,
            to=to,
            epoch=0 if cluster is None else cluster.epoch,
            created_at=now,
            heard_at=now,
        )
    if departure.decision is Decision.OPEN:
        transaction.put(replace(departure, decision=Decision.MIGRATED, base=None))
    transaction.event("vm.departed", vm.id, BY, tenant=vm.tenant, peer=to.peer, new_vm=to.vm)
    transit = known or Transit(
        stage=TransitStage.MIGRATED, other=to, since=transaction.now, given_up=given_up
    )
    stopped = replace(vm, spec=replace(vm.spec, power=Power.STOPPED), expiry=None, transit=transit)
    return in_stage(transaction, stopped, TransitStage.MIGRATED)


def reclaimed(transaction: Transaction, vm: Vm) -> Vm:
    """Tell a destination that asks not to start the VM, and return it for the caller to write."""
    assert vm.transit is not None, "it has migrated"
    if (departure := find_departure(transaction, vm.transit.other)) is not None:
        transaction.put(replace(departure, reclaimed=True))
    to = vm.transit.other
    if vm.replicated_to is None or to.operation == vm.id:
        return replace(vm, transit=None, replicated_to=None)
    # Its peer may not know of the release, and fail over later: the mark stays until it has called.
    transaction.put(replace(new_failover(transaction, vm.id, to), reclaimed=True))
    return replace(vm, transit=None)


def with_reported_departure(transaction: Transaction, vm: Vm, report: VmReport) -> Vm:
    """Return a VM with what its node has persisted: as asked, or before a restore."""
    fact, transit, cluster = report.departure, vm.transit, transaction.cluster()
    if fact is None or cluster is None or report.power in (*RUNNING_POWERS, ObservedPower.UNKNOWN):
        return vm
    if transit is not None and transit.other == fact.to:
        _note_second_run(transaction, vm, fact.to)
        is_asked = transit.stage is TransitStage.RELEASING
        persisted = replace(transit, persisted_on=vm.status.node or "")
        return replace(vm, transit=persisted) if is_asked else vm
    if fact.epoch >= cluster.epoch or vm.deleting:
        return vm  # The node has yet to learn of a cancellation.
    if transit is not None and transit.stage in LEAVING_STAGES:
        vm = cancelled(transaction, vm, f"it has already migrated to {fact.to.peer}", restart=False)
    return migrated(transaction, vm, fact.to)


def _note_second_run(transaction: Transaction, vm: Vm, to: Counterpart) -> None:
    """Only a node's report proves it: after a power loss, the records still show running guests."""
    departure, node = find_departure(transaction, to), transaction.find(Node, vm.status.node or "")
    if departure and node and departure.ran_in and departure.ran_in == node.boot_id:
        transaction.put(replace(departure, ran_in="", ran_twice=True))
        transaction.event("vm.ran_twice", vm.id, BY, tenant=vm.tenant, peer=to.peer)


def before_deletion(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM that is about to be deleted. Raises StateConflict for automation."""
    transit = vm.transit
    assert transit is not None, "it is migrating, or has migrated"
    if transit.stage in LEAVING_STAGES:
        return cancelled(transaction, vm, "the VM was deleted at the source", restart=False)
    if transit.stage is TransitStage.RESUMING:
        return replace(vm, transit=None)
    if transaction.is_automatic and not (transit.arrival and transit.arrival.is_void):
        raise StateConflict(f"only a person can delete {vm.name!r}: {transit.why_held}")
    if (arrival := transit.arrival) is None:
        return vm
    # A destination that is stuck after the decision must not keep its VM from being deleted.
    operation = transaction.find(Operation, transit.other.operation)
    if operation is not None and operation.phase != "run" and not arrival.is_void:
        raise StateConflict(
            f"cannot delete {vm.name!r} while {operation.id} is migrating it: cancel that, which "
            f"also deletes it (novacron op cancel {operation.id})"
        )
    vm = replace(vm, status=replace(vm.status, backup=None))
    old = replaced_vm(transaction, arrival.uuid) if arrival.uuid else None
    if old is not None and old.transit is not None and old.transit.given_up is not None:
        undone = replace(old.transit, given_up=replace(old.transit.given_up, is_undone=True))
        transaction.put(replace(old, transit=undone))
    if arrival.is_doubtful:
        # A guest or a volume without a record may use its files, so no node deletes any.
        for series in transaction.standby_series_of(vm.id):
            delete_series(transaction, series)
        return replace(vm, status=replace(vm.status, node=None))
    if (kept := transaction.find(StandbySeries, arrival.series)) is not None:
        put_series(transaction, with_pools(kept, vm))
    elif arrival.node:
        # The loops of standbys delete the copies, also when their node returns.
        series = StandbySeries(
            id=arrival.series,
            vm=vm.id,
            tenant=vm.tenant,
            standby="",
            created_at=transaction.now,
            node=arrival.node,
            disks=copied_disks(vm),
            deleting=True,
        )
        put_series(transaction, series)
    return vm


def with_pools(series: StandbySeries, vm: Vm) -> StandbySeries:
    """Return a standby VM's series with disks in all its pools, where its deletion looks."""
    copied = (disk for copy in series.copies for disk in copy.disks)
    disks = {(disk.name, disk.pool): disk for disk in (*copied, *copied_disks(vm))}
    return replace(series, disks=tuple(disks.values()))


def replaced_vm(records: RecordView, uuid: str) -> Vm | None:
    """Return the migrated VM that was the last to give up a UUID."""
    olds = (
        vm
        for vm in records.all_of(Vm)
        if vm.transit and vm.transit.given_up and vm.transit.given_up.uuid == uuid
    )
    return max(olds, key=lambda vm: vm.id, default=None)


def copied_disks(vm: Vm) -> tuple[StandbyDisk, ...]:
    """Return the disks of an arriving VM, as the series of its copies has them."""
    arrival = vm.transit.arrival if vm.transit else None
    ids = {volume.disk: volume.source_id for volume in (arrival.volumes if arrival else ())}
    return tuple(
        StandbyDisk(
            name=disk.name, pool=disk.pool, size_gib=disk.size_gib, volume=ids.get(disk.name)
        )
        for disk in vm.spec.disks
    )
