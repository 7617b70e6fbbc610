"""Connects a recovered VM's NICs to the restored networks, with their addresses and filters."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.network.nic_groups import ensure_default_group, group_named
from controlplane.commands.network.virtual_ips import with_ports
from controlplane.commands.network.vm_allocation import free_address
from controlplane.commands.operations import put_vm
from controlplane.commands.restored import RECOVERED
from controlplane.commands.transaction import Author, Transaction
from shared.derived.live_changes import has_open_attempt
from shared.derived.vm_properties import condition, group_names, may_have_disks
from shared.model import Power, Vm
from shared.parts.attachments import Port, bare_address, subnet_of
from shared.parts.firewall import DEFAULT_GROUP, FirewallRule
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network


class NicRecovery:
    """Adds to ``obstacles`` what the operator must do first, and to ``notes`` what it changes."""

    def __init__(
        self, transaction: Transaction, by: Author, obstacles: list[str], notes: list[str]
    ) -> None:
        self._transaction = transaction
        self._by = by
        self._obstacles = obstacles
        self._notes = notes

    def connected(self, vm: Vm, groups: tuple[SecurityGroup, ...]) -> Vm:
        """Return the VM with the present ids of its overlay networks; it had ``groups``."""
        return self._for_undelete(vm, groups) if vm.deleting else self._connect(vm, groups)

    def _for_undelete(self, vm: Vm, groups: tuple[SecurityGroup, ...]) -> Vm:
        """Keep the NICs of a VM that is being deleted if it can, but never hold its deletion up."""
        if vm.deletion is not None and not vm.deletion.is_recorded:
            since, obstacles, notes = self._transaction.savepoint(), list[str](), list[str]()
            trial = NicRecovery(self._transaction, self._by, obstacles, notes)
            connected = trial._connect(vm, groups)
            if not obstacles:
                self._notes += notes
                return connected
            self._transaction.rollback(since)
            why = obstacles[0].partition(": ")[0]
            self._notes.append(f"an undelete will bring it back without NICs, since {why}")
        return replace(vm, spec=replace(vm.spec, nics=()), ports=())

    def _connect(self, vm: Vm, groups: tuple[SecurityGroup, ...]) -> Vm:
        own = {group.name: group for group in groups}
        for name in dict.fromkeys(group_names(vm)):
            self._check_group(vm.tenant, name, own.get(name))
        return self.with_ports(vm)

    def with_ports(self, vm: Vm) -> Vm:
        """Claim the MACs and addresses of a VM's ports, and give them their networks' ids."""
        return with_ports(vm, [self._port(vm, port) for port in vm.ports]) if vm.ports else vm

    def _check_group(self, tenant: str, name: str, own: SecurityGroup | None) -> None:
        """Compare a restored security group with the VM's ``own``, from before the restore."""
        if name == DEFAULT_GROUP:
            ensure_default_group(self._transaction, tenant, self._by)
        group = group_named(self._transaction, tenant, name)
        if group is None:
            options = "" if own is None else _options_of(own)
            self._obstacles.append(
                f"its security group {name!r} is missing: create it again (novacron "
                f"security-group create {name}{options})"
            )
        elif own is not None and _rules_of(own) != _rules_of(group):
            self._notes.append(
                f"security group {name!r} has other rules than before the restore, which "
                f"were{_options_of(own)}"
            )

    def _port(self, vm: Vm, port: Port) -> Port:
        transaction = self._transaction
        twin = transaction.find(Vm, transaction.vm_id_by_mac(port.mac) or "")
        if twin is not None and twin.id != vm.id:
            self._obstacles.append(f"its MAC {port.mac} is used by {_remove_nic(twin)}")
        if not (port.bridge or port.nat or port.ovn or port.address):
            return port  # the nodes' configuration has its network
        network = transaction.by_name(Network, port.network, vm.tenant if port.ovn else "")
        subnet = subnet_of(port)
        if network is None:
            option = f" --subnet {subnet}" if subnet else ""
            if port.trunk is not None:
                option = f" --bridge {port.bridge} --trunk {port.trunk} --unguarded"
            self._obstacles.append(
                f"its network {port.network!r} is missing: create it again with the same options "
                f"(novacron network create {port.network}{option})"
            )
            return port
        if subnet is not None and subnet != network.subnet:
            self._obstacles.append(
                f"its address {port.address} does not match the subnet of network "
                f"{network.name!r}: create that network again with --subnet {subnet}"
            )
            return port
        if port.address is not None:
            self._claim(vm, network, bare_address(port.address))
            port = self.with_virtual_ips(vm, port)
        for address in port.reserved_ips:
            self._claim(vm, network, address)
        # The UUID of an overlay port stays: the guest's tap has it.
        return replace(port, ovn=port.ovn and replace(port.ovn, network=network.id))

    def with_virtual_ips(self, vm: Vm, port: Port, *, prevails: bool = False) -> Port:
        """Take a port's addresses from the VMs that have them as virtual IPs and cannot share them.

        The port is newer than their restored records. A guest that is known to run is an obstacle,
        unless the port's own guest runs with that virtual IP, and so ``prevails``.
        """
        transaction, own = self._transaction, bare_address(port.address or "")
        for address in (own, *port.reserved_ips):
            users = transaction.vms_with_virtual_ip(port.network_key, address)
            rivals = [
                u for u in users if u.id != vm.id and (u.tenant != vm.tenant or address == own)
            ]
            running = next(
                (u for u in rivals if has_open_attempt(u) and not u.status.unproven), None
            )
            if prevails and address in port.virtual_ips:
                running = None
            if running is not None and address == own:
                self._obstacles.append(f"its address {own} is used by {_remove_nic(running)}")
            elif running is not None and address in port.virtual_ips:
                self._obstacles.append(
                    f"its virtual IP {address} is used by VM {running.name!r} ({running.id}) of "
                    "another tenant: stop that VM, which then loses the address"
                )
            elif running is not None:
                port = _without(port, port.network_key, address)  # It has given that one up.
            for rival in rivals if running is None else ():
                ports = [_without(theirs, port.network_key, address) for theirs in rival.ports]
                put_vm(transaction, with_ports(rival, ports))
                tenant = rival.tenant
                transaction.event("vm.changed", rival.id, self._by, tenant=tenant, changed=["nics"])
                self._notes.append(f"VM {rival.name!r} no longer has the virtual IP {address}")
        return port

    def _claim(self, vm: Vm, network: Network, address: str) -> None:
        """Take an address from a VM that has no guest, such as one deleted after the backup."""
        transaction = self._transaction
        holder = transaction.find(Vm, transaction.vm_id_by_address(network.key, address) or "")
        if holder is None or holder.id == vm.id:
            return
        has_no_guest = is_not_found(holder) or not may_have_disks(holder)
        other = free_address(transaction, network) if has_no_guest else None
        if other is None:
            self._obstacles.append(f"its address {address} is used by {_remove_nic(holder)}")
            return
        nics, ports = list(holder.spec.nics), list(holder.ports)
        for index, port in enumerate(ports):
            if port.network_key == network.key and bare_address(port.address or "") == address:
                nics[index] = replace(nics[index], address=None)
                ports[index] = replace(port, address=other)
        spec = replace(holder.spec, nics=tuple(nics))
        put_vm(transaction, replace(holder, spec=spec, ports=tuple(ports)))
        transaction.event("vm.changed", holder.id, self._by, tenant=holder.tenant, changed=["nics"])
        self._notes.append(
            f"VM {holder.name!r}, which no node has, had its address {address} too, and "
            f"gets {bare_address(other)}"
        )


def is_not_found(vm: Vm) -> bool:
    """Return whether no node had a VM of the backup, and nobody has started it since."""
    recovered = condition(vm, RECOVERED)
    is_gone = recovered is not None and recovered.reason == "not_found"
    return is_gone and vm.spec.power is Power.STOPPED and vm.adoption is None


def _without(port: Port, network: str, address: str) -> Port:
    if port.network_key != network:
        return port
    virtual, leaving = (
        tuple(ip for ip in ips if ip != address) for ips in (port.virtual_ips, port.leaving_ips)
    )
    return replace(port, virtual_ips=virtual, leaving_ips=leaving)


def _remove_nic(holder: Vm) -> str:
    return (
        f"VM {holder.name!r} ({holder.id}): delete that VM, or remove its NIC (novacron vm nic rm)"
    )


def _rules_of(group: SecurityGroup) -> tuple[set[FirewallRule], set[FirewallRule]]:
    return set(group.inbound), set(group.outbound)


def _options_of(group: SecurityGroup) -> str:
    inbound = (f" --allow {rule}" for rule in group.inbound)
    outbound = (f" --allow-out {rule}" for rule in group.outbound or ("none",))
    return "".join((*inbound, *outbound))
