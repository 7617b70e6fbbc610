"""Keeps the security groups of NICs that are unfiltered in a restored backup, and got them since.

The node's record copy names them. Without this, the restored record would open the guest's ports.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy
from controlplane.commands.network.nic_groups import group_named
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from shared.derived.vm_properties import ports_of
from shared.model import Vm


def has_unfiltered_nic(vm: Vm) -> bool:
    return vm.adoption is None and not vm.deleting and any(not nic.groups for nic in vm.spec.nics)


def keep_filters(transaction: Transaction, vm: Vm, copy: RecordCopy, by: Author) -> None:
    """Give a VM's unfiltered NICs the copy's groups, and create those that are missing."""
    if not has_unfiltered_nic(vm):
        return
    newer = copy.vm
    found = {
        port.mac: nic.groups
        for nic, port in zip(
            newer.spec.nics, ports_of(newer.id, newer.spec, newer.ports), strict=True
        )
    }
    nics, kept = list(vm.spec.nics), set[str]()
    for index, port in enumerate(ports_of(vm.id, vm.spec, vm.ports)):
        if not nics[index].groups and (groups := found.get(port.mac)):
            nics[index] = replace(nics[index], groups=groups, unfiltered=False)
            kept.update(groups)
            transaction.event(
                "vm.nic_changed", vm.id, by, tenant=vm.tenant, network=port.network, mac=port.mac
            )
    for group in copy.security_groups:
        if group.name in kept and group_named(transaction, vm.tenant, group.name) is None:
            created = replace(group, id=transaction.new_id("security-group"), tenant=vm.tenant)
            transaction.put(created)
            transaction.event(
                "security_group.created", created.id, by, tenant=vm.tenant, name=created.name
            )
    if kept:
        put_vm(transaction, replace(vm, spec=replace(vm.spec, nics=tuple(nics))))
