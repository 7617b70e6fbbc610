"""Removes the NICs that a guest no longer has, and ends a change whose guest has stopped."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from controlplane.commands.network.routing import with_default_route
from controlplane.commands.network.virtual_ips import without_leaving_ips
from controlplane.commands.transaction import Author, Transaction
from shared.derived.live_changes import has_open_attempt, pending_change, port_for_stopped
from shared.derived.vm_properties import may_run_elsewhere, ports_of
from shared.model import Vm
from shared.parts.live.changes import ChangeKind
from shared.parts.nic_places import with_port_of_last, without_nic

_AT_NEXT_START = "the guest has stopped meanwhile: the change applies from its next start"


def after_guest_ended(transaction: Transaction, vm: Vm) -> Vm:
    """Return a VM without a pending change, leaving NICs and IPs, once it can have no guest.

    Its next start defines the domain from the spec.
    """
    change, status = pending_change(vm), vm.status
    if change is None and not vm.leaving_nics and not any(port.leaving_ips for port in vm.ports):
        return vm
    if has_open_attempt(vm) or status.unproven or status.migration or may_run_elsewhere(vm):
        return vm
    if change is not None:
        for operation in transaction.operations_on(vm.id):
            if operation.id == change.operation:
                transaction.put(replace(operation, notes=(*operation.notes, _AT_NEXT_START)))
        vm = replace(vm, live_change=replace(change, pending=False))
        if change.kind is ChangeKind.ADD_NIC:  # Its node has not told which port it has chosen.
            port = port_for_stopped(vm.spec, vm.nic_places)
            vm = replace(vm, nic_places=with_port_of_last(vm.nic_places, port))
    return without_nics(transaction, without_leaving_ips(vm), vm.leaving_nics, Author("leader"))


def without_nics(transaction: Transaction, vm: Vm, macs: Collection[str], by: Author) -> Vm:
    """Return a VM without some NICs, which frees their MACs and addresses."""
    for mac in macs:
        nics, ports = list(vm.spec.nics), list(ports_of(vm.id, vm.spec, vm.ports))
        vm = replace(vm, leaving_nics=tuple(other for other in vm.leaving_nics if other != mac))
        index = next((n for n, port in enumerate(ports) if port.mac == mac), None)
        if index is None:
            continue
        places = without_nic(vm.nic_places, [nic.slot for nic in nics], index)
        del nics[index]
        network = ports.pop(index).network
        spec = replace(vm.spec, nics=tuple(nics))
        vm = replace(vm, spec=spec, ports=with_default_route(transaction, ports), nic_places=places)
        transaction.event("vm.nic_removed", vm.id, by, tenant=vm.tenant, network=network, mac=mac)
    return vm
