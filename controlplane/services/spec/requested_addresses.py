"""Keeps a tenant's members from taking the address of another machine on a bridge. Pure.

Anti-spoofing lets a guest use whatever address its NIC has. Outside a network's range, that may be
the address of a node, which a file server trusts.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Sequence

from controlplane.commands.network.routing import is_in_range
from controlplane.commands.shared_objects import usable
from controlplane.services.context import Permission, Principal
from controlplane.state.cluster_state import ClusterState
from shared.errors import FieldError
from shared.model import DEFAULT_TENANT, NicSpec
from shared.parts.attachments import Port
from shared.records.networks import Network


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
    """Yield a fault if only a cluster-wide operator may request a NIC's address.

    As with trunks, the tenant ``default`` is trusted. The allocation reports invalid addresses.
    """
    is_trusted = tenant == DEFAULT_TENANT or Permission.NODES_WRITE in principal.permissions
    if nic.address is None or is_trusted:
        return
    network = usable(state, Network, nic.network, tenant)
    if network is None or network.subnet is None or network.ovn is not None or network.nat:
        return
    try:
        address = ipaddress.ip_address(nic.address)
    except ValueError:
        return
    if address not in ipaddress.ip_network(network.subnet) or is_in_range(network, str(address)):
        return
    earlier = (port.address for port in had if port.network_key == network.key and port.address)
    if all(ipaddress.ip_interface(own).ip != address for own in earlier):
        message = (
            f"is outside the range of network {network.name!r}: choose one from {network.first} "
            f"to {network.last}, or ask an operator of the whole cluster"
        )
        yield FieldError(f"{pointer}/address", "not_allowed", message)
