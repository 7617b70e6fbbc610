"""Moves a standby VM off a node that is off, drained or removed.

Another node gets a *next series*. The VM stays with its copies, which a failover can use, until
that series has one.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.operations import put_vm
from controlplane.commands.peers.transit import BY, copied_disks, with_pools
from controlplane.commands.standby_series import put_series, retire
from controlplane.commands.transaction import Transaction
from controlplane.features.recovery.rules import Records, Standby, operations_on, standby_of
from shared.journals.migration import DrainJournal, Leftover
from shared.model import Node, Vm
from shared.records.peering.recovery import RecoveryMember
from shared.records.standbys import StandbySeries


def next_series(records: Records, vm: Vm) -> StandbySeries | None:
    # Only such a series reserves its space itself.
    found = records.standby_series_of(vm.id)
    return next((s for s in found if s.foreign and s.disks and not s.deleting), None)


def receiver(records: Records, standby: Standby) -> Standby:
    """Return a standby VM as it will be after its next copy, with the series that gets it."""
    series = next_series(records, standby.vm)
    return standby if series is None else Standby(standby.member, _at(standby.vm, series), series)


def must_leave(records: Records, vm: Vm) -> bool:
    node = records.find(Node, vm.status.node or "")
    if node is None or node.is_off:
        return True
    sagas = (operation.saga for operation in operations_on(records, node.id))
    drains = (saga for saga in sagas if isinstance(saga, DrainJournal) and not saga.run)
    return any(vm.id not in drain.skip for drain in drains)


def has_lost_node(records: Records, vm_id: str) -> bool:
    """Return whether a standby VM's node was removed, and its copies with it."""
    vm = records.find(Vm, vm_id)
    return bool(vm and vm.transit and not (vm.status.node or vm.status.unproven or vm.deleting))


def is_move_obsolete(records: Records, standby: Standby) -> bool:
    """Return whether a VM has a next series, but its own node is back, or the next one goes too."""
    moved, own = receiver(records, standby), records.find(Node, standby.series.node)
    is_back = own is not None and not (own.is_off or own.cordoned)
    return moved is not standby and (is_back or must_leave(records, moved.vm))


def move(transaction: Transaction, vm: Vm, series: StandbySeries) -> None:
    """Bind a standby VM to the node of its next series, and have its other copies deleted."""
    others = (s for s in transaction.standby_series_of(vm.id) if s.id != series.id)
    retire(transaction, [with_pools(other, vm) for other in others if not other.deleting])
    put_series(transaction, replace(series, disks=()))
    leftovers = vm.status.leftovers
    if vm.status.node not in (None, series.node):
        leftovers += (Leftover(node=vm.status.node or "", generation=0, empty=True),)
    moved, node = _at(vm, series), transaction.node(series.node)
    transaction.event("vm.placed", vm.id, BY, tenant=vm.tenant, node=node.id, node_name=node.name)
    put_vm(transaction, replace(moved, status=replace(moved.status, leftovers=leftovers)))


def new_series(transaction: Transaction, vm: Vm, plan_id: str, node_id: str) -> StandbySeries:
    return StandbySeries(
        id=transaction.new_id("standby-series"),
        vm=vm.id,
        tenant=vm.tenant,
        standby=plan_id,
        created_at=transaction.now,
        node=node_id,
        disks=copied_disks(vm),
        foreign=True,
    )


def cancel_move(transaction: Transaction, vm: Vm) -> None:
    retire(transaction, filter(None, [next_series(transaction, vm)]))


class CancelMove(Struct, frozen=True, kw_only=True):
    member_id: str

    def decide(self, transaction: Transaction) -> None:
        standby = standby_of(transaction, transaction.find(RecoveryMember, self.member_id))
        if standby is not None and is_move_obsolete(transaction, standby):
            cancel_move(transaction, standby.vm)
            transaction.put(replace(standby.member, pending=None))


def _at(vm: Vm, series: StandbySeries) -> Vm:
    assert vm.transit is not None, "it is held"
    arrival = vm.transit.arrival and replace(vm.transit.arrival, series=series.id, node=series.node)
    claim = vm.status.backup and replace(vm.status.backup, node=series.node)
    status = replace(vm.status, node=series.node, rests_on=series.node, backup=claim)
    return replace(vm, transit=replace(vm.transit, arrival=arrival), status=status)
