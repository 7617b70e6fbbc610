"""Connects an arriving VM's NICs to this cluster's networks, and foresees what its guest does.

cloud-init configures NICs once for each instance id, and that id stays. So a guest keeps a static
address, whatever this cluster assigns. Only a guest that uses DHCP follows.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from controlplane.commands.network.nic_groups import default_group, effective_groups, group_named
from controlplane.commands.network.virtual_ips import IN_USE, free_virtual_ips, virtual_ip_faults
from controlplane.commands.network.vm_allocation import plain_port
from controlplane.commands.record_view import RecordView
from controlplane.commands.shared_objects import usable
from controlplane.features.peers import wire
from controlplane.features.peers.rules import rules_digest
from controlplane.services.schemas.plan_views import ReasonView
from controlplane.services.spec.requested_addresses import restricted_addresses
from shared.derived.vm_properties import addresses_of, is_deleted, ports_of
from shared.errors import FieldError
from shared.model import NicSpec, Vm
from shared.parts.attachments import Port, bare_address
from shared.parts.firewall import DEFAULT_GROUP
from shared.records.networks import Network
from shared.text.trunks import normal_trunk

ETHERNET_MTU = 1500
# Warnings of an address that the tenant could not request here: one that the source has allowed,
# and a MAC from a private or unguarded network, which nobody has checked.
RESTRICTED, UNCHECKED = "address_restricted", "address_unchecked"


class NicPlan:
    """``networks`` maps the source's names to this cluster's.

    ``old`` is the same guest's VM here, as a standby or from before it left: it may keep its
    addresses.
    """

    def __init__(
        self,
        records: RecordView,
        vm: Vm,
        found: wire.Description,
        networks: Mapping[str, str],
        old: Vm | None,
    ) -> None:
        self._records, self._vm, self._found = records, vm, found
        self._had = () if old is None else ports_of(old.id, old.spec, old.ports)
        self._ports: list[Port] = []
        self.faults: list[FieldError] = []
        self.changes: list[str] = []
        self.warnings: list[ReasonView] = []
        pairs = enumerate(zip(vm.spec.nics, found.ports, strict=True))
        self.nics = tuple(self._nic(index, nic, was, networks) for index, (nic, was) in pairs)

    def _nic(self, index: int, nic: NicSpec, was: Port, networks: Mapping[str, str]) -> NicSpec:
        nic = replace(nic, network=networks.get(was.network, was.network), address=None)
        nic = replace(nic, virtual_ips=was.virtual_ips)
        network = usable(self._records, Network, nic.network, self._vm.tenant)
        is_shared = not network.ovn if network else self._records.configures(nic.network)
        if was.ovn and is_shared and was.network not in networks:
            why = (
                f"network {was.network!r} is the tenant's own at the source, but others can use "
                f"it here: create an overlay network, or confirm with --network {was.network}="
                f"{nic.network}"
            )
            self.faults.append(FieldError(f"/spec/nics/{index}/network", "not_allowed", why))
        assigned = {bare_address(port.address) for port in self._found.ports if port.address}
        reported = [a for a in self._found.addresses if a not in assigned and "%" not in a]
        olds = [bare_address(was.address)] if was.address else reported
        allowed = (ip for ip in olds if self._may_keep(nic, was, ip))
        kept = next((ip for ip in allowed if self._port(replace(nic, address=ip)).address), None)
        port = self._port(replace(nic, address=kept or self._earlier_address(nic)))
        nic = replace(nic, address=port.address and bare_address(port.address))
        free = free_virtual_ips(self._records, self._vm.tenant, port, was.virtual_ips, self._ports)
        nic, port = replace(nic, virtual_ips=free), replace(port, virtual_ips=free)
        self._ports.append(port)
        if nic.network != was.network:
            self.changes.append(f"NIC {nic.mac} moves from network {was.network} to {nic.network}")
        told = [*self._addresses(was, port, olds, kept), *self._filters(nic, was, port)]
        told += self._restrictions(nic, was)
        collides = bool(was.address) and any(code == "address_in_use" for code, _ in told)
        if lost := [ip for ip in was.virtual_ips if ip not in free]:
            collides = collides or self._is_any_taken(port, lost)
            why = f"{port.network} cannot reserve the virtual IP {', '.join(lost)} for it here"
            told.append(("virtual_ip_lost", f"{why}: set another one, also in the guest"))
        # Anti-spoofing keeps a guest off another VM's address. Without it, only the link does.
        if collides and not (port.guarded and port.address):
            nic = replace(nic, link="down")
            why = "it arrives disconnected: change the address, then run novacron vm nic set"
            told.append(("link_down", f"{why} {self._vm.name} {nic.mac} --link up"))
        self.warnings += (ReasonView(code=c, message=f"NIC {nic.mac}: {text}") for c, text in told)
        return nic

    def _earlier_address(self, nic: NicSpec) -> str | None:
        """Return the address that a NIC has had here, if it can have that again."""
        for port in self._had:
            if port.address and (port.mac, port.network) == (nic.mac, nic.network):
                address = bare_address(port.address)
                return address if self._port(replace(nic, address=address)).address else None
        return None

    def _may_keep(self, nic: NicSpec, was: Port, address: str) -> bool:
        is_checked = _is_bridged(was) and was.address is not None
        return is_checked or not self._restricted(replace(nic, mac=None, address=address))

    def _restrictions(self, nic: NicSpec, was: Port) -> Iterator[tuple[str, str]]:
        only = f"only a cluster-wide operator may give a NIC in {nic.network} its"
        for fault in self._restricted(nic):
            if fault.pointer == "/mac":
                code = RESTRICTED if _is_bridged(was) and was.guarded else UNCHECKED
                yield code, f"{only} MAC, which another machine may have"
            else:
                yield RESTRICTED, f"{only} address {nic.address}, which another machine may have"

    def _restricted(self, nic: NicSpec) -> list[FieldError]:
        return list(restricted_addresses(self._records, self._vm.tenant, nic, had=self._had))

    def _port(self, nic: NicSpec) -> Port:
        """Return a NIC's port, without an address if it cannot have the one that it asks for."""
        return plain_port(
            self._records, self._vm.tenant, "", nic, nic.mac or "", self._ports, "", []
        )

    def _addresses(
        self, was: Port, port: Port, olds: list[str], kept: str | None
    ) -> Iterator[tuple[str, str]]:
        has_dhcp = port.nat is not None or port.ovn is not None
        if kept is None and (taken := sorted(self._used_in(port).intersection(olds))):
            why = f"the guest has used {', '.join(taken)}, which another VM has in {port.network}"
            yield "address_in_use", why
        if kept is not None:
            if was.address and (was.address, was.gateway) != (port.address, port.gateway):
                route = f"{port.address} with gateway {port.gateway or 'none'}"
                yield "gateway_changes", f"configure {route} in the guest, unless it uses DHCP"
        elif port.address is not None:
            old = bare_address(was.address) if was.address else "its old address"
            guest = "a guest without DHCP" if has_dhcp else "the guest"
            effect = "anti-spoofing drops its packets" if port.guarded else "it may be unreachable"
            why = (
                f"it gets {port.address} instead of {old}. cloud-init does not configure NICs "
                f"again, so {guest} keeps the old one, and {effect}: change it on the console"
            )
            yield "address_changes", why
        elif was.address is not None:
            why = f"{port.network} assigns no addresses, so nothing reserves {was.address} there"
            yield "address_unmanaged", f"{why}; the guest keeps it, unless it uses DHCP"

    def _is_any_taken(self, port: Port, addresses: list[str]) -> bool:
        faults = virtual_ip_faults(self._records, self._vm.tenant, port, addresses, self._ports, "")
        is_reserved = any(fault.code == IN_USE for fault in faults)
        return is_reserved or not self._used_in(port).isdisjoint(addresses)

    def _used_in(self, port: Port) -> set[str]:
        """Return the addresses that VMs in a port's network have, or that their guests report."""
        return {
            address
            for vm in self._records.all_of(Vm)
            if not is_deleted(vm) and vm.domain_uuid != self._found.domain_uuid
            if any(p.network_key == port.network_key for p in ports_of(vm.id, vm.spec, vm.ports))
            for address in (*addresses_of(vm), *(ip for p in vm.ports for ip in p.reserved_ips))
        }

    def _filters(self, nic: NicSpec, was: Port, port: Port) -> Iterator[tuple[str, str]]:
        if effective_groups(nic, port) != nic.groups:
            yield "default_group", "it had no security group, and gets the group default here"
        for name in nic.groups:
            group = group_named(self._records, self._vm.tenant, name)
            if group is None and name == DEFAULT_GROUP:
                group = default_group(self._vm.tenant, self._vm.created_at)
            if group is not None and rules_digest(group) != self._found.groups.get(name):
                yield "group_rules_differ", f"security group {name} has other rules here"
        if normal_trunk(port.trunk) != normal_trunk(was.trunk):
            here, there = port.trunk or "none", was.trunk or "none"
            yield "trunk_differs", f"its VLAN tags are {here} here, and {there} at the source"
        if port.ovn and port.ovn.mtu < (was.ovn.mtu if was.ovn else ETHERNET_MTU):
            yield "mtu_lower", f"the MTU is {port.ovn.mtu} here: lower a fixed one in the guest"


def _is_bridged(port: Port) -> bool:
    """Return whether the source has checked the addresses that a tenant has chosen for a port."""
    return port.ovn is None and port.nat is None
