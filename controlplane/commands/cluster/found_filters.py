"""Keeps the security groups that NICs have got since a restored backup.

The node's record copy names them. Without this, the restored record would open the guest's ports,
or end a quarantine. A copy never makes a NIC unfiltered.
"""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.record_copy import RecordCopy, continues_backup
from controlplane.commands.network.nic_groups import group_named
from controlplane.commands.operations import put_vm
from controlplane.commands.transaction import Author, Transaction
from shared.derived.vm_properties import ports_of
from shared.model import Vm


def may_have_filters(vm: Vm) -> bool:
    return vm.adoption is None and not vm.deleting and bool(vm.spec.nics)


def keep_filters(transaction: Transaction, vm: Vm, copy: RecordCopy, by: Author) -> None:
    """Give a VM's NICs the copy's groups, and create those that are missing.

    A NIC's recorded groups are replaced only if the copy is known to have the later decision.
    """
    if not may_have_filters(vm):
        return
    newer, cluster = copy.vm, transaction.cluster()
    set_since_restore = {
        mac for mac, epoch in vm.status.groups_set if cluster and epoch == cluster.epoch
    }
    found = {
        port.mac: nic.groups
        for nic, port in zip(
            newer.spec.nics, ports_of(newer.id, newer.spec, newer.ports), strict=True
        )
    }
    nics, kept = list(vm.spec.nics), set[str]()
    for index, port in enumerate(ports_of(vm.id, vm.spec, vm.ports)):
        recorded, groups = nics[index].groups, found.get(port.mac)
        is_later = continues_backup(cluster, copy) and port.mac not in set_since_restore
        if groups and groups != recorded and (is_later or not recorded):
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
