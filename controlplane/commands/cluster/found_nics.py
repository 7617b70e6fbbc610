"""Records the NICs and virtual IPs that a VM got after the restored backup, from its copy.

Without this, their addresses would be assigned to other VMs.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.found_changes import is_changed_since
from controlplane.commands.cluster.record_copy import RecordCopy, continues_backup
from controlplane.commands.network.virtual_ips import with_ports
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.vm.recovered_nics import NicRecovery
from shared.derived.live_changes import has_open_attempt
from shared.derived.vm_properties import attempt_generation, ports_of
from shared.model import Vm
from shared.parts.restores import UnrecordedVm


def keep_added_nics(
    transaction: Transaction, vm: Vm, copy: RecordCopy, by: Author, *, runs: bool
) -> None:
    """Give a VM the copy's NICs if these are newer.

    If a network or address is unavailable, a running guest's new NICs are only reserved. They have
    no security groups yet: call ``keep_filters`` next, which creates missing ones.
    """
    newer = copy.vm
    is_newer = is_changed_since(vm, newer) if runs else has_later_nics(transaction, vm, copy)
    if not is_newer or vm.adoption is not None or vm.deleting or newer.deleting:
        return
    if runs:
        vm = _with_copied_virtual_ips(transaction, vm, newer, by)
    # The guest may still have NICs that an earlier restore could only reserve.
    reserved = newer.status.unrecorded_nics
    if runs and reserved != vm.status.unrecorded_nics:
        vm = _reserve(transaction, vm, reserved)
    recorded = {
        (port.mac, port.network, port.address): nic
        for nic, port in zip(vm.spec.nics, ports_of(vm.id, vm.spec, vm.ports), strict=True)
    }
    keys = [(p.mac, p.network, p.address) for p in ports_of(newer.id, newer.spec, newer.ports)]
    if list(recorded) == keys:
        return
    nics = tuple(
        recorded.get(key) or replace(nic, groups=())
        for key, nic in zip(keys, newer.spec.nics, strict=True)
    )
    found = replace(
        vm, spec=replace(vm.spec, nics=nics), ports=newer.ports, nic_places=newer.nic_places
    )
    if not runs:
        found = replace(found, leaving_nics=newer.leaving_nics)
    savepoint, obstacles = transaction.savepoint(), list[str]()
    found = NicRecovery(transaction, by, obstacles, []).with_ports(found)
    if obstacles:
        transaction.rollback(savepoint)
        if not runs:
            return
        ports = (port for key, port in zip(keys, newer.ports, strict=True) if key not in recorded)
        reserved = reserved or UnrecordedVm(id=vm.id, tenant_name=copy.tenant, has_copy=True)
        _reserve(transaction, vm, replace(reserved, ports=(*reserved.ports, *ports)))
        return
    transaction.event("vm.changed", vm.id, by, tenant=vm.tenant, changed=["nics"])
    put_vm(transaction, found)


def has_later_nics(transaction: Transaction, vm: Vm, copy: RecordCopy) -> bool:
    """Return whether a stopped VM's copy is known to be newer than its restored record."""
    newer = copy.vm
    if attempt_generation(vm) != attempt_generation(newer):
        return attempt_generation(vm) < attempt_generation(newer)
    if has_open_attempt(vm):
        return not has_open_attempt(newer) or is_changed_since(vm, newer)
    return continues_backup(transaction.cluster(), copy)


def _with_copied_virtual_ips(transaction: Transaction, vm: Vm, newer: Vm, by: Author) -> Vm:
    """A restored VM that has one of them as its own address can no longer start."""
    copied = {(port.mac, port.network, port.address): port for port in newer.ports}
    ports = []
    for port in vm.ports:
        found = copied.get((port.mac, port.network, port.address), port)
        ports.append(replace(port, virtual_ips=found.virtual_ips, leaving_ips=found.leaving_ips))
    if tuple(ports) == vm.ports:
        return vm
    recovery = NicRecovery(transaction, by, [], [])
    ports = [recovery.with_virtual_ips(vm, port, prevails=True) for port in ports]
    transaction.event("vm.changed", vm.id, by, tenant=vm.tenant, changed=["nics"])
    put_vm(transaction, with_ports(vm, ports))
    return transaction.vm(vm.id)


def _reserve(transaction: Transaction, vm: Vm, nics: UnrecordedVm | None) -> Vm:
    put_vm(transaction, replace(vm, status=replace(vm.status, unrecorded_nics=nics)))
    return transaction.vm(vm.id)
