"""Allocates a new VM's addresses, and resolves its images. Pure.

It runs twice: when a request arrives, to report all faults at once, and when the command is
decided, since addresses may be taken meanwhile.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Container, Iterator, Sequence
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.nic_groups import group_faults
from controlplane.commands.network.routing import is_in_range, with_default_route
from controlplane.commands.network.virtual_ips import virtual_ip_faults
from controlplane.commands.reservations import (
    Reservations,
    address_holders,
    holder_name,
    is_closed_to,
    is_used_by_node,
    reserved_by,
)
from controlplane.commands.restored import is_recovering
from controlplane.commands.shared_objects import usable
from controlplane.commands.upgrade import REVIEW_LEVEL, has_level
from shared.errors import FieldError, ValidationFailed
from shared.model import DEFAULT_TENANT, DiskSpec, NicSpec, VmSpec
from shared.parts.attachments import DiskOrigin, NatFacts, Port, bare_address
from shared.parts.ovn import OVN_NICS_MAX, OvnPort
from shared.parts.spec_parts import Cdrom
from shared.records.cloud_init import SshKey
from shared.records.images import Image, ImageFormat, ImageState
from shared.records.networks import Network
from shared.runtime.ids import mac_address, ovn_port_uuid
from shared.text.units import GIB

Address = ipaddress.IPv4Address | ipaddress.IPv6Address

# At most this many addresses are searched for a free one; networks with larger ranges are refused.
ADDRESSES_MAX = 65536
# Attempts at another MAC; 40 bits of a hash hardly ever collide.
_MAC_TRIES = 8


class Library(Reservations, Protocol):
    """Source of records and of what VMs hold: the current state, or a transaction over it."""

    def vm_id_by_mac(self, mac: str) -> str | None: ...

    def ovn_nic_count(self) -> int: ...


class VmAllocation(Struct, frozen=True):
    """Allocated parts of a VM. If there are ``faults``, the other fields are not usable."""

    ports: tuple[Port, ...]
    origins: tuple[DiskOrigin, ...]
    cdroms: tuple[Cdrom, ...]
    faults: tuple[FieldError, ...]


def parts_of(library: Library, tenant: str, vm_id: str, spec: VmSpec) -> VmAllocation:
    """Return the allocation for a VM with the id ``vm_id``."""
    faults: list[FieldError] = []
    ports: list[Port] = []
    for index, nic in enumerate(spec.nics):
        pointer, mac = f"/spec/nics/{index}", nic.mac or free_mac(library, vm_id, index)
        port = port_of(library, tenant, vm_id, nic, mac, ports, pointer, faults)
        ports.append(port)
        if port.ovn is not None:
            faults += too_many_ovn_nics(library, ports, pointer)
    origins: list[DiskOrigin] = []
    for index, disk in enumerate(spec.disks):
        if disk.volume is not None:
            message = (
                "a volume can only be attached to an existing VM: novacron volume attach VOLUME VM"
            )
            faults.append(FieldError(f"/spec/disks/{index}/volume", "not_allowed", message))
        if disk.source is not None:
            image = _image(library, tenant, index, disk, faults)
            if image is not None:
                copied = disk.source.copy
                origins.append(DiskOrigin(disk=disk.name, image=image.id, copied=copied))
    cdroms = tuple(
        cdrom_of(library, tenant, each.image, f"/spec/cdroms/{index}/image", faults)
        for index, each in enumerate(spec.cdroms)
    )
    faults += _unknown_keys(library, tenant, spec)
    return VmAllocation(with_default_route(library, ports), tuple(origins), cdroms, tuple(faults))


def cdrom_of(
    library: Library, tenant: str, reference: str | None, pointer: str, faults: list[FieldError]
) -> Cdrom:
    """Return a CD drive with an image in it."""
    if reference is None:
        return Cdrom()
    image = _ready_image(library, tenant, reference, pointer, faults)
    if image is None:
        return Cdrom()
    if image.format not in (ImageFormat.ISO, ImageFormat.RAW):
        message = f"image {image.name!r} is a disk image ({image.format.value}), not a CD"
        faults.append(FieldError(pointer, "not_allowed", message))
    return Cdrom(image=image.name, pinned=image.id)


def port_of(
    library: Library,
    tenant: str,
    vm_id: str,
    nic: NicSpec,
    mac: str,
    others: Sequence[Port],
    pointer: str,
    faults: list[FieldError],
) -> Port:
    """Return a new NIC's port beside a VM's ``others``; ``with_default_route`` completes it."""
    port = plain_port(library, tenant, vm_id, nic, mac, others, pointer, faults)
    faults += virtual_ip_faults(library, tenant, port, nic.virtual_ips, others, pointer)
    return replace(port, virtual_ips=nic.virtual_ips)


def plain_port(
    library: Library,
    tenant: str,
    vm_id: str,
    nic: NicSpec,
    mac: str,
    others: Sequence[Port],
    pointer: str,
    faults: list[FieldError],
) -> Port:
    """Return a port without the NIC's virtual IPs, none of which becomes its own address."""
    network = usable(library, Network, nic.network, tenant)
    if network is None and library.named(Network, nic.network) is not None:
        # The network is restricted to other tenants, so it must appear not to exist.
        faults.append(unknown_network(nic.network, f"{pointer}/network"))
    is_overlay = network is not None and network.ovn is not None
    is_trunk = network is not None and network.trunk is not None
    faults += group_faults(library, tenant, nic, pointer, is_overlay=is_overlay, is_trunk=is_trunk)
    if network is not None and network.outside is not None:
        message = (
            f"only routers attach to network {network.name!r}: connect the VM to an overlay "
            "network with a router, and give it a floating IP"
        )
        faults.append(FieldError(f"{pointer}/network", "not_allowed", message))
        return Port(network=nic.network, mac=mac)
    if nic.mac is not None and (holder := library.vm_id_by_mac(mac)) is not None:
        faults.append(
            FieldError(
                f"{pointer}/mac",
                "duplicate",
                f"{holder_name(library, tenant, holder)} already has {mac}",
            )
        )
    elif nic.mac is not None and library.unrecorded and (found := library.unrecorded.with_mac(mac)):
        message = f"is used by {reserved_by(library, tenant, found[0])}"
        faults.append(FieldError(f"{pointer}/mac", "duplicate", message))
    if network is None:
        return _port_without_record(library, tenant, nic, mac, pointer, faults)
    address = None
    if network.subnet is not None:
        in_use = {(p.network_key, bare_address(p.address)) for p in others if p.address is not None}
        in_use |= {(p.network_key, address) for p in others for address in p.reserved_ips}
        in_use |= {(network.key, address) for address in nic.virtual_ips}
        faults += _overlaps(network, others, pointer)
        address = _address(library, tenant, network, nic, pointer, in_use, faults)
    elif nic.address is not None:
        message = f"network {network.name!r} does not assign addresses: its guests get them by DHCP"
        faults.append(FieldError(f"{pointer}/address", "not_allowed", message))
    return Port(
        network=network.name,
        mac=mac,
        bridge=network.bridge,
        vlan=network.vlan,
        trunk=network.trunk,
        nat=nat_of(network),
        address=address,
        gateway=network.gateway if address else None,
        dns=network.dns if address else (),
        guarded=network.guarded,
        drops_tags=network.drops_tags,
        dhcp6=network.dhcp6,
        ovn=_ovn_port(network, vm_id, mac),
    )


def _port_without_record(
    library: Library, tenant: str, nic: NicSpec, mac: str, pointer: str, faults: list[FieldError]
) -> Port:
    """Return a port in a network that only the nodes' configurations name."""
    if nic.address is not None:
        message = (
            f"network {nic.network!r} cannot assign addresses, because it has no record with "
            "a subnet: an administrator can create one (novacron network create)"
        )
        faults.append(FieldError(f"{pointer}/address", "not_allowed", message))
    # As with a trunk, only the tenant ``default`` goes without anti-spoofing unasked.
    guarded = tenant != DEFAULT_TENANT and has_level(library, REVIEW_LEVEL)
    return Port(network=nic.network, mac=mac, guarded=guarded)


def too_many_ovn_nics(library: Library, new: Sequence[Port], pointer: str) -> Iterator[FieldError]:
    """Yield an error if the new ports would exceed the cluster's limit on overlay NICs."""
    if library.ovn_nic_count() + sum(each.ovn is not None for each in new) > OVN_NICS_MAX:
        message = (
            f"the cluster's overlay networks can have at most {OVN_NICS_MAX:,} NICs together: "
            "remove one that is not needed (novacron vm nic rm), or use another kind of network"
        )
        yield FieldError(f"{pointer}/network", "not_allowed", message)


def _ovn_port(network: Network, vm_id: str, mac: str) -> OvnPort | None:
    if network.ovn is None:
        return None
    port = ovn_port_uuid(vm_id, network.id, mac)
    return OvnPort(network=network.id, port=port, mtu=network.ovn.mtu)


def _overlaps(network: Network, others: Sequence[Port], pointer: str) -> Iterator[FieldError]:
    """Yield a fault for each other network of a VM that its guest could not tell from this one.

    Only overlay networks are checked, since VMs with two such others exist.
    """
    assert network.subnet is not None, "only a network with a subnet can overlap"
    ours = ipaddress.ip_network(network.subnet)
    for other in {each.network_key: each for each in others}.values():
        if other.address is None or other.network_key == network.key:
            continue
        theirs = ipaddress.ip_interface(other.address).network
        if (network.ovn or other.ovn) and theirs.version == ours.version and theirs.overlaps(ours):
            message = (
                f"network {network.name!r} ({ours}) overlaps with network {other.network!r} "
                f"({theirs}) of another NIC of this VM: use networks with different subnets"
            )
            yield FieldError(f"{pointer}/network", "not_allowed", message)


def unknown_network(name: str, pointer: str) -> FieldError:
    """Return the fault of a NIC whose network does not exist, or is for other tenants."""
    message = f"there is no network {name!r}: see novacron network ls"
    return FieldError(pointer, "not_found", message)


def check_overlays_exist(library: Library, network_ids: Sequence[str], pointer: str) -> None:
    """Raise ValidationFailed if a network is gone for which a request was validated."""
    for network_id in network_ids:
        if library.find(Network, network_id) is None:
            fault = FieldError(pointer, "not_found", f"{network_id} has just been deleted")
            raise ValidationFailed((fault,))


def nat_of(network: Network) -> NatFacts | None:
    """Return what a node needs to make a network of its own; None for any other network."""
    if not network.nat:
        return None
    assert network.subnet is not None, "a network behind its node has a subnet"
    assert network.gateway is not None, "a network behind its node has a gateway"
    return NatFacts(subnet=network.subnet, gateway=network.gateway)


def free_mac(library: Library, vm_id: str, index: int) -> str:
    """Return a NIC's default MAC: always the same for a VM, unless another VM has it."""
    first = mac_address(vm_id, index)
    if library.vm_id_by_mac(first) is None:
        return first
    tries = (mac_address(f"{vm_id}/{again}", index) for again in range(_MAC_TRIES))
    return next((mac for mac in tries if library.vm_id_by_mac(mac) is None), first)


def _address(
    library: Library,
    tenant: str,
    network: Network,
    nic: NicSpec,
    pointer: str,
    in_use: set[tuple[str, str]],
    faults: list[FieldError],
) -> str | None:
    """Return the requested address, or the lowest free one, with its prefix length."""
    assert network.subnet is not None, "only a network with a subnet gives addresses out"
    if is_recovering(library.cluster()):
        message = (
            "no address can be assigned until all nodes have reported their VMs after the cluster "
            "restore: try again later"
        )
        faults.append(FieldError(pointer, "no_address", message))
        return None
    subnet = ipaddress.ip_network(network.subnet)
    if nic.address is not None:
        fault = _why_not(library, tenant, network, nic.address, in_use)
        if fault is not None:
            faults.append(FieldError(f"{pointer}/address", *fault))
            return None
        return f"{ipaddress.ip_address(nic.address)}/{subnet.prefixlen}"
    if not network.ovn and library.unrecorded.with_unknown_address(network.name):
        message = (
            f"network {network.name!r} has a guest with an unknown address, which is newer than "
            "the restored cluster backup: specify a free address, or have an administrator adopt "
            "that guest (novacron cluster restore-review)"
        )
        faults.append(FieldError(pointer, "no_address", message))
        return None
    if (address := free_address(library, network, in_use)) is not None:
        return address
    message = f"network {network.name!r} has no free address between {network.first} and "
    faults.append(FieldError(pointer, "no_address", f"{message}{network.last}"))
    return None


def free_address(
    library: Library, network: Network, in_use: Container[tuple[str, str]] = ()
) -> str | None:
    """Return the lowest free address of a network with a subnet, with its prefix length."""
    for candidate in given_out(network):
        mine = candidate in network.kept or (network.key, candidate) in in_use
        if mine or library.vm_id_by_address(network.key, candidate) is not None:
            continue
        if library.vms_with_virtual_ip(network.key, candidate):
            continue
        if is_used_by_node(library, network, candidate):
            continue
        is_held = _is_for_routers(library, network, candidate)
        if not is_held and not address_holders(library, network, candidate):
            return f"{candidate}/{ipaddress.ip_network(network.subnet or '').prefixlen}"
    return None


def _why_not(
    library: Library, tenant: str, network: Network, text: str, in_use: set[tuple[str, str]]
) -> tuple[str, str] | None:
    """Return code and message for an address that cannot be assigned."""
    assert network.subnet is not None, "only a network with a subnet gives addresses out"
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return "bad_format", "is not an IP address"
    subnet = ipaddress.ip_network(network.subnet)
    if address not in subnet or address in (subnet.network_address, subnet.broadcast_address):
        return (
            "not_allowed",
            f"is not a usable address of network {network.name!r} ({network.subnet})",
        )
    if str(address) == network.gateway:
        return "not_allowed", f"is the gateway of network {network.name!r}"
    if network.ovn is not None and address == subnet[2]:
        return "not_allowed", f"is reserved: network {network.name!r} begins at {network.first}"
    if _is_for_routers(library, network, str(address)):
        return "not_allowed", "is reserved for routers and floating IPs"
    if is_closed_to(library, tenant, network, str(address)):
        return "not_allowed", "is the address of a node: choose another"
    holder = library.vm_id_by_address(network.key, str(address))
    if holder is not None:
        return "duplicate", f"{holder_name(library, tenant, holder)} already has it"
    for user in library.vms_with_virtual_ip(network.key, str(address)):
        return "duplicate", f"is a virtual IP of {holder_name(library, tenant, user.id)}"
    if holders := address_holders(library, network, str(address)):
        return "duplicate", f"is used by {reserved_by(library, tenant, holders[0])}"
    if (network.key, str(address)) in in_use:
        return "duplicate", "this VM already has it, on another NIC or as a virtual IP"
    return None


def _is_for_routers(library: Library, network: Network, address: str) -> bool:
    """Return whether an outside network has an address, which may be on the same physical one."""
    if network.ovn is not None:
        return False
    return any(is_in_range(outside, address) for outside in library.outside_networks())


def given_out(network: Network) -> Iterator[str]:
    """Yield the addresses that VMs of a network may get, in order."""
    assert network.first is not None, "a network that gives addresses out says which"
    assert network.last is not None, "a network that gives addresses out says which"
    first, last = ipaddress.ip_address(network.first), ipaddress.ip_address(network.last)
    for offset in range(min(ADDRESSES_MAX, int(last) - int(first) + 1)):
        candidate = str(first + offset)
        if candidate != network.gateway:
            yield candidate


def _image(
    library: Library, tenant: str, index: int, disk: DiskSpec, faults: list[FieldError]
) -> Image | None:
    assert disk.source is not None, "only a disk with a source needs an image"
    pointer = f"/spec/disks/{index}/source/image"
    image = _ready_image(library, tenant, disk.source.image, pointer, faults)
    if image is None:
        return None
    if image.format is ImageFormat.ISO:
        message = (
            f"image {image.name!r} is a CD: insert it into the VM's CD drive (spec.cdroms, vm "
            "create --cdrom), and give the VM an empty disk"
        )
        faults.append(FieldError(pointer, "not_allowed", message))
    elif image.virtual_bytes > disk.size_gib * GIB:
        needed_gib = -(-image.virtual_bytes // GIB)
        message = f"image {image.name!r} needs at least {needed_gib} GiB"
        faults.append(FieldError(f"/spec/disks/{index}/size_gib", "too_small", message))
    return image


def _ready_image(
    library: Library, tenant: str, reference: str, pointer: str, faults: list[FieldError]
) -> Image | None:
    """Return an image that can be used, or None with a fault added."""
    image = usable(library, Image, reference, tenant)
    if image is None:
        faults.append(FieldError(pointer, "not_found", f"there is no image {reference!r}"))
        return None
    if image.state is not ImageState.READY:
        message = f"image {image.name!r} is {image.state.value}, not ready"
        faults.append(FieldError(pointer, "not_ready", message))
        return None
    return image


def _unknown_keys(library: Library, tenant: str, spec: VmSpec) -> Iterator[FieldError]:
    for index, name in enumerate(spec.guest.ssh_keys):
        if library.named(SshKey, name, tenant) is None:
            message = f"there is no SSH key {name!r}: add it first (novacron ssh-key add)"
            yield FieldError(f"/spec/guest/ssh_keys/{index}", "not_found", message)
