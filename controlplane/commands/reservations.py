"""Keeps the addresses, MACs and volumes of VMs without a record from other VMs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Protocol

from controlplane.commands.shared_objects import Records
from controlplane.state.unrecorded_index import UnrecordedIndex, address_key
from shared.errors import StateConflict
from shared.model import DEFAULT_TENANT, Vm
from shared.parts.attachments import Port, bare_address
from shared.parts.restores import UnrecordedVm
from shared.records.cluster import Cluster
from shared.records.identity import Tenant
from shared.records.networks import Network
from shared.records.volumes import Volume

# Tenants read this, so it does not name the VM, which may be another tenant's.
UNRECORDED_VM = (
    "a VM that is newer than the restored cluster backup, and that an administrator has yet to "
    "recover (novacron cluster restore-review --recover)"
)


class Reservations(Records, Protocol):
    """The current state, or a transaction over it."""

    @property
    def unrecorded(self) -> UnrecordedIndex: ...

    def cluster(self) -> Cluster | None: ...

    def vm_id_by_address(self, network: str, address: str) -> str | None: ...

    def vms_with_virtual_ip(self, network: str, address: str) -> list[Vm]: ...

    def outside_networks(self) -> Iterable[Network]: ...

    def is_node_address(self, address: str) -> bool: ...


def is_closed_to(records: Reservations, tenant: str, network: Network, address: str) -> bool:
    """Return whether a tenant must not request a node's address, which a file server may trust."""
    return tenant != DEFAULT_TENANT and is_used_by_node(records, network, address)


def is_used_by_node(records: Reservations, network: Network, address: str) -> bool:
    return network.ovn is None and not network.nat and records.is_node_address(address)


def tenant_name(records: Records, tenant_id: str) -> str:
    tenant = records.find(Tenant, tenant_id)
    return tenant_id if tenant is None else tenant.name


def holder_name(records: Records, tenant: str, vm_id: str) -> str:
    """Return what a message to a tenant calls the VM that has something; others' are secret."""
    vm = records.find(Vm, vm_id)
    return repr(vm.name) if vm is not None and vm.tenant == tenant else "another VM"


def reserved_by(records: Records, tenant: str, holder: UnrecordedVm) -> str:
    """Return what a message to a tenant calls the holder of a reserved address or MAC."""
    if records.find(Vm, holder.id) is None:
        return UNRECORDED_VM
    return (
        f"{holder_name(records, tenant, holder.id)}, whose NIC is newer than the restored cluster "
        "backup: use another address, or stop and start that VM, which removes the NIC"
    )


def address_holders(records: Reservations, network: Network, address: str) -> list[UnrecordedVm]:
    """Return the VMs that have an address without a record of it."""
    if not records.unrecorded:
        return []
    tenant = tenant_name(records, network.tenant) if network.ovn else ""
    return records.unrecorded.with_address(tenant, network.name, address)


def check_volume_unreserved(records: Reservations, volume_id: str, name: str) -> None:
    """Raise StateConflict if a volume is attached to a VM without a record."""
    if records.unrecorded and records.unrecorded.with_volume(volume_id):
        raise StateConflict(f"volume {name!r} is attached to {UNRECORDED_VM}")


def is_used_since_restore(records: Reservations, volume: Volume) -> bool:
    """Return whether a volume's record is newer than any copy from before the restore.

    A reserved volume cannot be changed, so such a copy is on a node that has returned since.
    """
    cluster = records.cluster()
    return bool(cluster and cluster.restored and volume.updated_at > cluster.restored.at)


def check_start_unreserved(records: Reservations, vm: Vm) -> None:
    """Raise StateConflict if a VM's address, MAC or volume has passed to a VM without a record,
    or its address has become a virtual IP. Only a restore of the control plane causes either.
    """
    for port in vm.ports:
        address = bare_address(port.address or "")
        for user in records.vms_with_virtual_ip(port.network_key, address):
            raise StateConflict(
                f"{vm.name!r} must not start: its address {address} has become a virtual IP of "
                f"{holder_name(records, vm.tenant, user.id)} after the restored cluster backup: "
                "replace its NIC (novacron vm nic rm, then add)"
            )
    if not (unrecorded := records.unrecorded):
        return
    for disk in vm.spec.disks:
        volume = records.find(Volume, disk.volume or "")
        runs = any(holder.is_running for holder in unrecorded.with_volume(disk.volume or ""))
        if volume is not None and (runs or not is_used_since_restore(records, volume)):
            check_volume_unreserved(records, volume.id, disk.name)
    for port in vm.ports:
        holders = unrecorded.with_mac(port.mac)
        holders += unrecorded.with_address(*address_key(tenant_name(records, vm.tenant), port))
        holders += _virtual_ip_rivals(records, vm, port)
        if running := [holder for holder in holders if holder.is_running and holder.id != vm.id]:
            raise StateConflict(
                f"{vm.name!r} must not start: its address in network {port.network!r} is used by "
                f"{reserved_by(records, vm.tenant, running[0])}"
            )


def _virtual_ip_rivals(records: Reservations, vm: Vm, port: Port) -> Iterator[UnrecordedVm]:
    """Yield the VMs without a record that have a virtual IP of a port, and cannot share it."""
    for address in port.virtual_ips:
        for holder in records.unrecorded.with_address("", port.network, address):
            shares = any(address in theirs.reserved_ips for theirs in holder.ports)
            if not shares or holder.tenant_name != tenant_name(records, vm.tenant):
                yield holder
