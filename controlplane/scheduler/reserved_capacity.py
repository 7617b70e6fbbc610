"""Derives from the records the capacity that a rebalancing reserves for a VM. Pure.

While VMs leave a node, smaller VMs would take the capacity as it is freed. So the VM counts on that
node for all others, from the commit that names the node in the run's journal until the run ends or
the VM is placed. Nothing else is stored, so every leader reads the same.

VMs of a lost node may use the reservation if they fit nowhere else: it must not keep them down.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol, TypeVar

from msgspec.structs import replace

from controlplane.scheduler.moves import cold_request
from controlplane.scheduler.request import ReservedCapacity, load_of_request, request_of
from shared.derived.unpinned_vms import is_stopped
from shared.derived.vm_properties import keeps_reservation
from shared.journals.rebalancing import RebalanceJournal
from shared.model import Node, Operation, Power, Record, Vm

R = TypeVar("R", bound=Record)


class Records(Protocol):
    """The cluster's state, or a transaction."""

    def find(self, kind: type[R], record_id: str) -> R | None: ...


def reserved_capacity(records: Records, operation_ids: Iterable[str]) -> ReservedCapacity | None:
    """Return the capacity reserved by any of the operations; one rebalancing runs at a time."""
    for operation_id in operation_ids:
        operation = records.find(Operation, operation_id)
        journal = None if operation is None else operation.saga
        if not isinstance(journal, RebalanceJournal) or not journal.room_on:
            continue
        vm = records.find(Vm, journal.order.for_vm)
        own = None if vm is None else records.find(Node, vm.status.node or "")
        if vm is not None and waits_for_capacity(vm, own):
            return capacity_for(vm, own, journal.room_on)
    return None


def waits_for_capacity(vm: Vm, own: Node | None) -> bool:
    """Return whether a VM should run but has no capacity allocated; ``own`` is its node, if any."""
    if vm.spec.power is Power.STOPPED or not is_stopped(vm):
        return False
    return own is None or own.is_off or not keeps_reservation(vm)


def capacity_for(vm: Vm, own: Node | None, node_id: str) -> ReservedCapacity:
    """Return what a VM will take on a node, beyond the disks that count already."""
    request = request_of(vm)
    if own is not None and node_id not in (own.id, vm.status.standby_on):
        request = replace(request, disks_gib=cold_request(vm, own).disks_gib)
    return ReservedCapacity(vm, node_id, load_of_request(request))
