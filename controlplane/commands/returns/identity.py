"""Passes a migrated VM's identity to the VM that returns from the other cluster, and back.

The old VM gives up its name, MACs, addresses and volume names when the migration back begins. Its
UUID follows once its TPM state and UEFI variables are recorded, since nodes store those by UUID.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.routing import floating_target, with_default_route
from controlplane.commands.network.virtual_ips import free_virtual_ips, with_ports
from controlplane.commands.network.vm_allocation import free_mac, plain_port
from controlplane.commands.operations import put_vm
from controlplane.commands.peers.transit import BY, replaced_vm
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.library import change_named
from controlplane.commands.resources.returning_records import unused_name
from controlplane.commands.tpm import current_firmware, replace_firmware
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.uefi import node_may_have_newer
from shared.derived.unpinned_vms import tie_by_tpm
from shared.derived.vm_properties import is_deleted, ports_of, unknown_node
from shared.errors import FieldError, StateConflict
from shared.journals.peers import GivenUp, TransitStage
from shared.model import Node, Vm
from shared.parts.attachments import Port, bare_address
from shared.parts.spec_parts import Firmware
from shared.records.network.routers import FloatingIp
from shared.records.volumes import Volume
from shared.runtime.ids import domain_uuid

SUFFIX = "old"


def machines_with(records: RecordView, uuid: str) -> list[Vm]:
    """Return the VMs that have a UUID, or that are about to get it."""
    return [
        vm
        for vm in records.all_of(Vm)
        if uuid in (vm.domain_uuid, vm.transit and vm.transit.arrival and vm.transit.arrival.uuid)
        if not is_deleted(vm)
    ]


def predecessor(records: RecordView, tenant: str, uuid: str) -> Vm | None:
    """Return the migrated VM that a returning one replaces. Raises StateConflict for a twin."""
    found = machines_with(records, uuid)
    for vm in found:
        if vm.tenant != tenant:
            raise StateConflict(f"a VM of another tenant has the same UUID, {uuid}")
        if vm.deleting or vm.transit is None or vm.transit.stage is not TransitStage.MIGRATED:
            remedy = "wait until it is deleted" if vm.deleting else "delete one of the two"
            raise StateConflict(f"VM {vm.name!r} here is the same machine ({uuid}): {remedy}")
        if vm.status.unproven is not None:
            raise StateConflict(f"the old VM {vm.name!r} has to wait: {unknown_node(vm)}")
    old = next(iter(found), None) or replaced_vm(records, uuid)
    return old if found or (old and old.tenant == tenant and _is_to_get_back(old)) else None


def give_way(transaction: Transaction, old: Vm, by: Author) -> Vm:
    """Free a migrated VM's name, MACs, addresses and volume names, and return the VM."""
    assert old.transit is not None, "it has migrated"
    if old.transit.given_up is not None:
        again = replace(old.transit, given_up=replace(old.transit.given_up, is_undone=False))
        put_vm(transaction, replace(old, transit=again))
        return transaction.vm(old.id)
    volumes = {}
    for volume in filter(None, (transaction.find(Volume, d.volume or "") for d in old.spec.disks)):
        volumes[volume.id] = volume.name
        name = unused_name(transaction, Volume, old.tenant, volume.name, SUFFIX)
        transaction.put(replace(volume, name=name))
    ports = ports_of(old.id, old.spec, old.ports)
    given_up = GivenUp(name=old.name, uuid=old.domain_uuid, ports=ports, volumes=volumes)
    unconnected = tuple(
        Port(network=port.network, mac=free_mac(transaction, f"{old.id}/{SUFFIX}", index))
        for index, port in enumerate(ports)
    )
    name = unused_name(transaction, Vm, old.tenant, old.name, SUFFIX)
    transit = replace(old.transit, given_up=given_up)
    transaction.event("vm.changed", old.id, by, tenant=old.tenant, changed=["name", "nics"])
    put_vm(transaction, replace(old, name=name, ports=unconnected, transit=transit))
    return transaction.vm(old.id)


def give_up_uuid(transaction: Transaction, old: Vm) -> None:
    """Give the old VM another UUID, so that its node undefines its domain."""
    vm = replace_firmware(transaction, old, current_firmware(transaction, old))
    put_vm(transaction, replace(vm, domain_uuid=domain_uuid(f"{old.id}/{SUFFIX}")))


def with_machine_uuid(transaction: Transaction, vm: Vm) -> Vm:
    """Return a held VM with its machine's UUID. Raises StateConflict while it has to wait."""
    uuid = vm.transit.arrival.uuid if vm.transit and vm.transit.arrival else ""
    if uuid in ("", vm.domain_uuid):
        return vm
    for old in (other for other in machines_with(transaction, uuid) if other.id != vm.id):
        if old.deleting or old.transit is None or old.transit.given_up is None:
            raise StateConflict(f"VM {old.name!r} still has the UUID {uuid}")
        if _lacks_firmware(transaction, old):
            raise StateConflict(
                f"the node of the old VM {old.name!r} has not reported its last TPM state and UEFI "
                "variables: bring that node online, or delete that VM"
            )
        give_up_uuid(transaction, old)
    return replace(vm, domain_uuid=uuid)


def _lacks_firmware(transaction: Transaction, vm: Vm) -> bool:
    node = transaction.find(Node, vm.status.node or "")
    if node is None or node.is_off:
        return False
    is_uefi = vm.spec.boot.firmware is Firmware.UEFI
    return bool(tie_by_tpm(vm, node)) or (is_uefi and node_may_have_newer(transaction, vm))


def with_identity(transaction: Transaction, old: Vm, by: Author) -> Vm:
    """Return a migrated VM with all that it has given up. Raises StateConflict, having written
    nothing. A name or an address that others have taken since stays theirs.
    """
    assert old.transit is not None, "it has migrated"
    if (given_up := old.transit.given_up) is None:
        return old
    for twin in (vm for vm in machines_with(transaction, given_up.uuid) if vm.id != old.id):
        raise StateConflict(
            f"{old.name!r} is an earlier state of {twin.name!r}, which has its MACs and its UUID: "
            f"delete that VM first, or read the old data from a clone (novacron vm clone)"
        )
    ports = _connected(transaction, old, given_up.ports)
    for volume_id, name in given_up.volumes.items():
        volume = transaction.find(Volume, volume_id)
        if volume is not None and transaction.by_name(Volume, name, old.tenant) is None:
            transaction.put(replace(volume, name=name))
    name = old.name if transaction.vm_by_name(old.tenant, given_up.name) else given_up.name
    pairs = zip(given_up.ports, ports, strict=True)
    lost = [ip for was, port in pairs for ip in was.virtual_ips if ip not in port.virtual_ips]
    note = {"detail": f"its virtual IP {', '.join(lost)} is no longer free"} if lost else {}
    transaction.event("vm.changed", old.id, by, tenant=old.tenant, changed=["name", "nics"], **note)
    if old.domain_uuid != given_up.uuid:  # The file under that UUID may be the other VM's.
        old = replace_firmware(transaction, old, current_firmware(transaction, old))
    assert old.transit is not None, "it has migrated"
    transit = replace(old.transit, given_up=None)
    return replace(with_ports(old, ports), name=name, domain_uuid=given_up.uuid, transit=transit)


def _connected(transaction: Transaction, vm: Vm, before: tuple[Port, ...]) -> tuple[Port, ...]:
    ports: list[Port] = []
    for nic, was in zip(vm.spec.nics, before, strict=True):
        for address in (was.address and bare_address(was.address), None):
            wish = replace(nic, mac=was.mac, address=address, virtual_ips=was.virtual_ips)
            faults: list[FieldError] = []
            port = plain_port(transaction, vm.tenant, vm.id, wish, was.mac, ports, "", faults)
            if was.ovn is not None and port.ovn is None:
                # The name may now mean a network that other tenants share.
                raise StateConflict(
                    f"{vm.name!r} cannot get its NIC {was.mac} back: the overlay network "
                    f"{was.network!r} no longer exists: create it again (novacron network create "
                    f"{was.network} --overlay)"
                )
            if not faults:
                break
        else:
            why = "; ".join(fault.message for fault in faults)
            raise StateConflict(f"{vm.name!r} cannot get its NIC {was.mac} back: {why}")
        free = free_virtual_ips(transaction, vm.tenant, port, was.virtual_ips, ports)
        ports.append(replace(port, virtual_ips=free))
    return with_default_route(transaction, ports)


def take_floating_ips(transaction: Transaction, vm: Vm, by: Author) -> None:
    """Attach the old VM's floating IPs to the VM that has returned, if they can lead to it."""
    old = replaced_vm(transaction, vm.domain_uuid)
    for address in [ip for ip in transaction.all_of(FloatingIp) if old and ip.vm == old.id]:
        if floating_target(transaction, moved := replace(address, vm=vm.id)) is not None:
            change_named(transaction, "floating_ip", moved, by)


class GiveBack(Struct, frozen=True, kw_only=True):
    """Undoes ``give_way`` after a migration back was undone. Raises StateConflict."""

    vm_id: str

    def decide(self, transaction: Transaction) -> None:
        old = transaction.find(Vm, self.vm_id)
        if old is not None and _is_to_get_back(old) and old.status.unproven is None:
            put_vm(transaction, with_identity(transaction, old, BY))


def _is_to_get_back(vm: Vm) -> bool:
    given_up = None if vm.transit is None or vm.deleting else vm.transit.given_up
    return given_up is not None and given_up.is_undone
