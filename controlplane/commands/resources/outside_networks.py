"""Records outside networks: ranges of a physical network for routers and floating IPs."""

from __future__ import annotations

from collections.abc import Iterator
from difflib import get_close_matches
from ipaddress import IPv4Address

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.routing import is_in_range, ranges_overlap
from controlplane.commands.resources.library import change_named, make_named
from controlplane.commands.resources.tunnel_keys import free_tunnel_key
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import REVIEW_LEVEL, TOPOLOGY_LEVEL, require_level
from shared.derived.problems import named
from shared.derived.vm_properties import held_addresses
from shared.errors import FieldError, ValidationFailed
from shared.model import Node
from shared.parts.ovn import OutsideNetwork
from shared.records.networks import Network

OUTSIDE_NETWORKS = "networks with an uplink"
CLOSED_SUBNETS = "closed subnets"
# A router's place in the range is the key of its port in tunnels, which has 15 bits.
OUTSIDE_ADDRESSES_MAX = 16384


class CreateOutsideNetwork(Struct, frozen=True, kw_only=True, tag="create_outside_network"):
    """Returns the network's id. Raises NameTaken, UpgradeUnfinished, ValidationFailed.

    ``network`` is complete except for its id, its times and ``outside``. Other networks may have
    the range within theirs, and skip it from now on.
    """

    network: Network
    uplink: str
    closed: tuple[str, ...] = ()
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, OUTSIDE_NETWORKS)
        if self.closed:
            require_level(transaction, REVIEW_LEVEL, CLOSED_SUBNETS)
        faults = (
            *uplink_faults(list(transaction.nodes()), self.uplink),
            *_name_faults(transaction, self.network.name),
            *_range_faults(transaction, self.network),
        )
        if faults:
            raise ValidationFailed(faults)
        network_id = transaction.new_id("network")
        key = free_tunnel_key(transaction, network_id)
        outside = OutsideNetwork(uplink=self.uplink, key=key, closed=self.closed)
        network = replace(self.network, id=network_id, outside=outside)
        return make_named(transaction, network, self.by)


class CloseSubnets(Struct, frozen=True, kw_only=True, tag="close_subnets"):
    """Replaces the ``closed`` subnets of an outside network, and returns its id.

    Raises NotFound, UpgradeUnfinished, ValidationFailed.
    """

    network_id: str
    closed: tuple[str, ...]
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, CLOSED_SUBNETS)
        network = transaction.resource(Network, self.network_id)
        if network.outside is None:
            message = f"only outside networks have closed subnets, and {network.name!r} is not one"
            raise ValidationFailed((FieldError("/closed", "not_allowed", message),))
        changed = replace(network, outside=replace(network.outside, closed=self.closed))
        return change_named(transaction, "network", changed, self.by)


def uplink_faults(nodes: list[Node], name: str) -> Iterator[FieldError]:
    """Yield a fault for an uplink that no node has."""
    facts = (node.inventory.ovn for node in nodes if node.inventory and node.inventory.ovn)
    known = sorted({uplink.name for ovn in facts for uplink in ovn.uplinks})
    if name not in known:
        hint = "".join(f" (did you mean {near}?)" for near in get_close_matches(name, known, 1))
        message = (
            f"no node has an uplink {name!r}{hint}: set `agent_uplinks: {{{name}: BRIDGE}}` and "
            "`agent_ovn: true` in the Ansible inventory, and run the site playbook"
        )
        yield FieldError("/uplink", "not_found", message)


def _name_faults(transaction: Transaction, name: str) -> Iterator[FieldError]:
    """Yield a fault for the name of a network that only the nodes' configuration has."""
    is_used = transaction.configures(name) or any(transaction.vms_in_network(name))
    if is_used and transaction.by_name(Network, name) is None:
        message = "is a network in the nodes' configuration: choose another name"
        yield FieldError("/name", "in_use", message)


def _range_faults(transaction: Transaction, new: Network) -> Iterator[FieldError]:
    """Yield a fault for everything that has addresses of a new range."""
    holders: dict[str, set[str]] = {"VMs": set(), "nodes": set(), "other networks": set()}
    for other in transaction.all_of(Network):
        if other.ovn is not None:
            continue
        is_exclusive = other.outside is not None or other.nat
        reserved = filter(None, (other.gateway, *other.kept))
        if (is_exclusive and ranges_overlap(new, other)) or any(
            is_in_range(new, address) for address in reserved
        ):
            holders["other networks"].add(other.name)
        for vm in transaction.vms_in_network(other.key):
            held = [address for key, address in held_addresses(vm) if key == other.key]
            held += (address for port in vm.ports for address in port.reserved_ips)
            if any(_is_ipv4_in_range(new, address) for address in held):
                holders["VMs"].add(vm.name)
    for node in transaction.nodes():
        own = (node.address, *(() if node.inventory is None else node.inventory.addresses))
        if any(_is_ipv4_in_range(new, address) for address in own):
            holders["nodes"].add(node.name)
    for kind, names in holders.items():
        if names:
            message = (
                f"{new.first} to {new.last} includes addresses of {named(kind, names)}: choose a "
                "range that nothing uses"
            )
            yield FieldError("/first", "duplicate", message)


def _is_ipv4_in_range(network: Network, text: str) -> bool:
    try:
        return is_in_range(network, str(IPv4Address(text)))
    except ValueError:
        return False
