"""Decides which virtual IPs a NIC may have. Pure.

A virtual IP has no record of its own: it is reserved for a tenant while a port of one of its VMs
names it. A NIC's spec has the same list as its port.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from controlplane.commands.network.routing import is_in_range
from controlplane.commands.reservations import (
    Reservations,
    address_holders,
    holder_name,
    is_closed_to,
    reserved_by,
)
from controlplane.commands.restored import is_recovering
from controlplane.commands.shared_objects import is_open_to
from shared.errors import FieldError, NovacronError, StateConflict, ValidationFailed
from shared.model import Vm
from shared.parts.attachments import Port, bare_address
from shared.records.identity import Share
from shared.records.networks import Network

# The code of faults that depend on what other VMs have.
IN_USE = "in_use"


def virtual_ip_faults(
    records: Reservations,
    tenant: str,
    port: Port,
    wanted: Sequence[str],
    others: Sequence[Port],
    pointer: str,
) -> Iterator[FieldError]:
    """Yield why a port, beside its VM's ``others``, cannot have these virtual IPs."""
    if not wanted:
        return
    network = records.named(Network, port.network) if port.ovn is None else None
    if network is not None and not is_open_to(network, tenant, records.find(Share, network.id)):
        if port.address is not None:
            if new := ", ".join(address for address in wanted if address not in port.reserved_ips):
                why = f"network {port.network!r} is no longer shared with this tenant"
                message = f"cannot reserve {new}, because {why}: ask an administrator"
                yield FieldError(f"{pointer}/virtual_ips", "not_allowed", message)
                return
        else:
            network = None  # It must appear not to exist.
    if network is None or network.nat or network.subnet is None:
        message = (
            f"network {port.network!r} has no subnet, so its guests can already use any address"
            if port.ovn is None and port.nat is None
            else f"only NICs on a bridge can have virtual IPs, and {port.network!r} is not one: "
            "use a bridged network, or a load balancer in an overlay network"
        )
        yield FieldError(f"{pointer}/virtual_ips", "not_allowed", message)
        return
    own = {bare_address(p.address or "") for p in (port, *others) if p.network_key == network.key}
    for index, address in enumerate(wanted):
        at = f"{pointer}/virtual_ips/{index}"
        if address in wanted[:index]:
            yield FieldError(at, "duplicate", f"{address} is listed twice")
        elif address in port.reserved_ips:
            continue
        elif fault := _why_invalid(network, address):
            yield FieldError(at, *fault)
        elif address in own:
            yield FieldError(at, IN_USE, f"{address} is this VM's own address: choose a free one")
        elif why := _why_taken(records, tenant, network, address):
            yield FieldError(at, IN_USE, f"{address} {why}")


def refusal_of(faults: Sequence[FieldError]) -> NovacronError:
    """Return ValidationFailed with all faults; StateConflict if virtual IPs are only in use."""
    if all(fault.code == IN_USE for fault in faults):
        return StateConflict("; ".join(fault.message for fault in faults))
    return ValidationFailed(tuple(faults))


def free_virtual_ips(
    records: Reservations, tenant: str, port: Port, wanted: Sequence[str], others: Sequence[Port]
) -> tuple[str, ...]:
    """Return those of a NIC's earlier virtual IPs that its new port can have."""
    return tuple(
        address
        for address in dict.fromkeys(wanted)
        if not any(virtual_ip_faults(records, tenant, port, (address,), others, ""))
    )


def with_ports(vm: Vm, ports: Sequence[Port]) -> Vm:
    """Return a VM with these ports, and with their virtual IPs in its spec."""
    pairs = zip(vm.spec.nics, ports, strict=False)
    nics = tuple(replace(nic, virtual_ips=port.virtual_ips) for nic, port in pairs)
    nics += vm.spec.nics[len(nics) :]
    return replace(vm, spec=replace(vm.spec, nics=nics), ports=tuple(ports))


def without_leaving_ips(vm: Vm, mac: str | None = None) -> Vm:
    """Free the virtual IPs that one NIC, or each, has given up and can no longer use."""
    ports = (replace(p, leaving_ips=()) if mac in (None, p.mac) else p for p in vm.ports)
    return replace(vm, ports=tuple(ports))


def _why_invalid(network: Network, text: str) -> tuple[str, str] | None:
    first, last = network.first, network.last
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return "bad_format", f"must be an IP address without a prefix length, such as {last}"
    if (plain := str(ipaddress.ip_address(address.packed))) != text:
        return "bad_format", f"must be written as {plain}"
    subnet = ipaddress.ip_network(network.subnet or "")
    is_special = address in (subnet.network_address, subnet.broadcast_address)
    if is_special or not is_in_range(network, text):
        where = f"the range of network {network.name!r}: choose one from {first} to {last}"
        return "not_allowed", f"{text} is not in {where}"
    if text == network.gateway:
        return "not_allowed", f"{text} is the gateway of network {network.name!r}: choose another"
    return None


def _why_taken(records: Reservations, tenant: str, network: Network, address: str) -> str:
    if is_recovering(records.cluster()):
        return "may be in use until all nodes have reported after the cluster restore: try later"
    if (holder := records.vm_id_by_address(network.key, address)) is not None:
        return f"is the address of {holder_name(records, tenant, holder)}: choose a free one"
    if is_closed_to(records, tenant, network, address):
        return "is the address of a node: choose a free one"
    users = records.vms_with_virtual_ip(network.key, address)
    if any(vm.tenant != tenant for vm in users):
        return "is a virtual IP of another tenant: choose a free one"
    if address in network.kept and not users:
        return "is reserved for a guest that was released: choose a free one"
    if any(is_in_range(outside, address) for outside in records.outside_networks()):
        return "is reserved for routers and floating IPs: choose a free one"
    if unrecorded := address_holders(records, network, address):
        return f"is used by {reserved_by(records, tenant, unrecorded[0])}"
    return ""
