"""Assigns the addresses of outside networks to routers and floating IPs."""

from __future__ import annotations

from ipaddress import IPv4Address

from controlplane.commands.network.routing import outside_users
from controlplane.commands.network.vm_allocation import given_out, unknown_network
from controlplane.commands.shared_objects import usable
from controlplane.commands.transaction import Transaction
from shared.errors import FieldError
from shared.model import DEFAULT_TENANT
from shared.records.identity import Tenant
from shared.records.networks import Network


def outside_network(
    transaction: Transaction, tenant: str, reference: str, pointer: str, faults: list[FieldError]
) -> Network | None:
    """Return an outside network that a tenant may use, or None with a fault added.

    Raises NotFound for a tenant that has been deleted.
    """
    if tenant != DEFAULT_TENANT:
        transaction.resource(Tenant, tenant)
    network = usable(transaction, Network, reference, tenant)
    if network is None:
        faults.append(unknown_network(reference, pointer))
    elif network.outside is None:
        message = (
            f"network {network.name!r} has no uplink: specify one that an administrator has "
            "created with --uplink (see novacron network ls)"
        )
        faults.append(FieldError(pointer, "not_allowed", message))
    return network if network is not None and network.outside is not None else None


def outside_address(
    transaction: Transaction, network: Network, wanted: str | None, faults: list[FieldError]
) -> str:
    """Return the ``wanted`` address or the lowest free one; it is unusable if a fault is added."""
    used = outside_users(transaction, network)
    span = f"network {network.name!r} ({network.first} to {network.last})"
    if wanted is None:
        unused = (text for text in given_out(network) if IPv4Address(text) not in used)
        free = next((text for text in unused if not transaction.is_node_address(text)), "")
        if not free:
            message = f"{span} has no free address: delete a floating IP or a router"
            faults.append(FieldError("/address", "no_address", message))
        return free
    if wanted not in given_out(network):
        faults.append(FieldError("/address", "not_allowed", f"is not an address of {span}"))
    elif IPv4Address(wanted) in used:
        faults.append(FieldError("/address", "duplicate", "a router or a floating IP has it"))
    elif transaction.is_node_address(wanted):
        faults.append(FieldError("/address", "duplicate", "a node has it: choose another"))
    return wanted
