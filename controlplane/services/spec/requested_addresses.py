"""Keeps a tenant's members from taking the address of another machine on a bridge. Pure.

Anti-spoofing lets a guest use whatever its NIC has. Outside a network's range, an IP address may be
that of a server or of a client that it trusts. With a manufacturer's MAC, a guest could
draw a physical machine's traffic to itself.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Sequence

from controlplane.commands.network.routing import is_in_range
from controlplane.commands.shared_objects import Records, usable
from controlplane.services.context import Permission, Principal
from controlplane.state.cluster_state import ClusterState
from shared.errors import FieldError
from shared.model import DEFAULT_TENANT, NicSpec
from shared.parts.attachments import Port
from shared.records.networks import Network
from shared.text.mac_addresses import is_assigned_mac

_ASK = "or ask an operator of the whole cluster"


def requested_address_faults(
    state: ClusterState,
    principal: Principal,
    tenant: str,
    nics: Sequence[NicSpec],
    had: Sequence[Port] = (),
) -> Iterator[FieldError]:
    """Yield the faults of a new VM's NICs; ``had`` are its ports in the backup that is restored."""
    for index, nic in enumerate(nics):
        yield from nic_address_faults(state, principal, tenant, nic, f"/spec/nics/{index}", had)


def nic_address_faults(
    state: ClusterState,
    principal: Principal,
    tenant: str,
    nic: NicSpec,
    pointer: str = "",
    had: Sequence[Port] = (),
) -> Iterator[FieldError]:
    if Permission.NODES_WRITE not in principal.permissions:
        yield from restricted_addresses(state, tenant, nic, pointer, had)


def restricted_addresses(
    records: Records, tenant: str, nic: NicSpec, pointer: str = "", had: Sequence[Port] = ()
) -> Iterator[FieldError]:
    """Yield a fault for each address of a NIC that only a cluster-wide operator may request.

    As with trunks, the tenant ``default`` is trusted. The allocation reports invalid addresses.
    """
    if tenant == DEFAULT_TENANT:
        return
    network = usable(records, Network, nic.network, tenant)
    if network is not None and (network.ovn is not None or network.nat):
        return
    key = nic.network if network is None else network.key
    own = [port for port in had if port.network_key == key]
    is_guarded = network is None or network.guarded
    if nic.mac and is_guarded and is_assigned_mac(nic.mac) and all(p.mac != nic.mac for p in own):
        message = f"has a manufacturer's prefix: choose one that begins with 52:54:00, {_ASK}"
        yield FieldError(f"{pointer}/mac", "not_allowed", message)
    if network is not None and nic.address and _is_outside(network, nic.address, own):
        message = (
            f"is outside the range of network {network.name!r}: choose one from {network.first} "
            f"to {network.last}, {_ASK}"
        )
        yield FieldError(f"{pointer}/address", "not_allowed", message)


def trusted_overlays(state: ClusterState, tenant: str, nics: Sequence[NicSpec]) -> tuple[str, ...]:
    """Return the ids of the overlay networks in which NICs may have any address that they request.

    If one is deleted before the request is committed, its name may mean a bridge.
    """
    asking = (nic for nic in nics if nic.mac or nic.address)
    networks = (usable(state, Network, nic.network, tenant) for nic in asking)
    return tuple(network.id for network in networks if network is not None and network.ovn)


def _is_outside(network: Network, text: str, own: Sequence[Port]) -> bool:
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return False
    if network.subnet is None or address not in ipaddress.ip_network(network.subnet):
        return False
    earlier = (ipaddress.ip_interface(port.address).ip for port in own if port.address)
    return not is_in_range(network, str(address)) and address not in earlier
