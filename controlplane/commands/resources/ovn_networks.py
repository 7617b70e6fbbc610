"""Creates the overlay networks of tenants, chooses their subnets and MTUs, and routes them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Network, ip_network

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.nic_groups import ensure_default_group
from controlplane.commands.network.routing import (
    ROUTERS,
    attachment_faults,
    check_detachable,
    unknown_router,
)
from controlplane.commands.resources.library import change_named, make_named
from controlplane.commands.resources.networks import release_from_groups
from controlplane.commands.resources.tunnel_keys import free_tunnel_key
from controlplane.commands.shared_objects import usable
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import (
    REVIEW_LEVEL,
    STORAGE_LEVEL,
    TOPOLOGY_LEVEL,
    has_level,
    require_level,
)
from controlplane.state.cluster_state import ClusterState
from shared.derived.vm_properties import ovn_nics
from shared.errors import FieldError, NameTaken, StateConflict, ValidationFailed
from shared.model import DEFAULT_TENANT, Node, Vm
from shared.parts.ovn import OvnNetwork
from shared.records.identity import Tenant
from shared.records.network.routers import Router
from shared.records.networks import Network

OVERLAY_NETWORKS = "overlay networks"
NO_NODE_HAS_OVN = (
    "no node has OVN, which overlay networks need: an administrator must set `agent_ovn: true` "
    "for the nodes in the Ansible inventory and run the site playbook. A cluster created by "
    "`novacron up` has no OVN until the playbooks manage it; on its single machine, connect VMs "
    "through a network with --nat"
)
# A new network gets the first free /24 of these, which the networks of few sites use.
_DEFAULT_RANGES = (IPv4Network("10.200.0.0/13"), IPv4Network("172.28.0.0/14"))
_DEFAULT_PREFIX = 24
_DEFAULT_SIZE = 2 ** (32 - _DEFAULT_PREFIX)


class CreateOvnNetwork(Struct, frozen=True, kw_only=True, tag="create_ovn_network"):
    """Returns the network's id; a ``subnet`` or ``mtu`` that is None is chosen.

    ``router`` is the name or id of the tenant's router, if any. ``keeps_name``: a dry run tests it
    as the replacement of a network of this name, whose deletion checks the VM groups.

    Raises NameTaken, NotFound, UpgradeUnfinished, ValidationFailed; StateConflict if no node has
    OVN.
    """

    name: str
    tenant: str
    subnet: str | None = None
    dns: tuple[str, ...] = ()
    guarded: bool = True
    mtu: int | None = None
    router: str = ""
    keeps_name: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, OVERLAY_NETWORKS)
        if self.tenant != DEFAULT_TENANT:
            transaction.resource(Tenant, self.tenant)
        _check_name_free(transaction, self.tenant, self.name)
        group = release_from_groups(transaction, self.tenant, (self.name,))
        if group and not self.keeps_name:
            raise NameTaken(
                f"the VM group {group.name!r} creates its members in an earlier network "
                f"{self.name!r}: choose another name, or first give the group another template "
                "(novacron vm-group set)"
            )
        largest = largest_mtu(transaction.nodes())
        if largest is None:
            raise StateConflict(NO_NODE_HAS_OVN)
        if faults := tuple(mtu_faults(self.mtu, largest)):
            raise ValidationFailed(faults)
        subnet = IPv4Network(self.subnet or _free_subnet(transaction, self.tenant))
        network_id = transaction.new_id("network")
        key = free_tunnel_key(transaction, network_id)
        network = Network(
            id=network_id,
            name=self.name,
            tenant=self.tenant,
            created_at=transaction.now,
            updated_at=transaction.now,
            subnet=str(subnet),
            gateway=str(subnet[1]),
            dns=self.dns,
            first=str(subnet[3]),  # the second address is reserved for services of the network
            last=str(subnet[-2]),
            guarded=self.guarded,
            ovn=OvnNetwork(key=key, mtu=self.mtu or largest),
        )
        if self.router:
            network = _with_router(transaction, network, self.router)
        make_named(transaction, network, self.by)
        if has_level(transaction, TOPOLOGY_LEVEL):
            ensure_default_group(transaction, self.tenant, self.by)
        return network_id


class RouteNetwork(Struct, frozen=True, kw_only=True, tag="route_network"):
    """Attaches an overlay network to a ``router`` (a name or id), or to none; returns its id.

    Raises NotFound, UpgradeUnfinished, ValidationFailed; InUse while its present router is needed.
    """

    network_id: str
    router: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, ROUTERS)
        network = transaction.resource(Network, self.network_id)
        if network.ovn is None:
            message = f"only overlay networks have a router, and {network.name!r} is not one"
            raise ValidationFailed((FieldError("/router", "not_allowed", message),))
        changed = replace(network, router="")
        if self.router:
            changed = _with_router(transaction, network, self.router)
        if network.router and changed.router != network.router:
            check_detachable(transaction, network)
        return change_named(transaction, "tenant_network", changed, self.by)


class SetNetworkDns(Struct, frozen=True, kw_only=True, tag="set_network_dns"):
    """Sets the DNS servers of any network, and returns its id. Existing NICs keep theirs.

    ``router`` is as in ``RouteNetwork``; None keeps it. Raises what that raises.
    """

    network_id: str
    dns: tuple[str, ...]
    router: str | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, REVIEW_LEVEL, "a change of a network's DNS servers")
        if self.router is not None:
            routing = RouteNetwork(network_id=self.network_id, router=self.router, by=self.by)
            routing.decide(transaction)
        changed = replace(transaction.resource(Network, self.network_id), dns=self.dns)
        if changed.tenant:
            return change_named(transaction, "tenant_network", changed, self.by)
        return change_named(transaction, "network", changed, self.by)


def _with_router(transaction: Transaction, network: Network, reference: str) -> Network:
    """Return a network at a router of its tenant. Raises UpgradeUnfinished, ValidationFailed."""
    assert network.subnet is not None, "an overlay network has a subnet"
    require_level(transaction, TOPOLOGY_LEVEL, ROUTERS)
    router = transaction.named(Router, reference, network.tenant)
    if router is None:
        raise ValidationFailed((unknown_router(reference),))
    if router.id == network.router:
        return network
    if faults := tuple(attachment_faults(transaction, router, network.subnet)):
        raise ValidationFailed(faults)
    return replace(network, router=router.id)


def largest_mtu(nodes: Iterable[Node]) -> int | None:
    """Return the MTU that fits through the tunnels of every node with OVN; None without any."""
    facts = (node.inventory.ovn for node in nodes if node.inventory is not None)
    return min((each.mtu for each in facts if each is not None and each.mtu > 0), default=None)


def mtu_faults(wanted: int | None, largest: int | None) -> Iterator[FieldError]:
    """Yield a fault for an MTU that does not fit through the tunnels of some node."""
    if wanted is not None and largest is not None and wanted > largest:
        message = f"must be at most {largest} to fit through the tunnels of all nodes"
        yield FieldError("/mtu", "too_large", message)


def _check_name_free(transaction: Transaction, tenant: str, name: str) -> None:
    """Raise NameTaken if the name means a network to the tenant, or to one of its VMs.

    The name of a network that is for other tenants is free: a refusal would reveal it.
    """
    if transaction.by_name(Network, name) is None and transaction.configures(name):
        raise NameTaken(f"the name {name!r} is taken by a network in the nodes' configuration")
    if usable(transaction, Network, name, tenant) is not None:
        raise NameTaken(f"the name {name!r} is taken by another network")
    users = [vm.name for vm in transaction.vms_in_network(name) if vm.tenant == tenant]
    if users:
        raise NameTaken(f"the name {name!r} is taken by a network that VM {min(users)} uses")


def _free_subnet(transaction: Transaction, tenant: str) -> str:
    """Return a subnet that overlaps with none of the tenant's. Raises ValidationFailed."""
    subnets = map(ip_network, _subnets_seen(transaction, tenant))
    spans = sorted((int(subnet[0]), int(subnet[-1])) for subnet in subnets if subnet.version == 4)
    for whole in _DEFAULT_RANGES:
        start = int(whole[0])
        for lowest, highest in spans:
            if lowest < start + _DEFAULT_SIZE and highest >= start:
                start = (highest // _DEFAULT_SIZE + 1) * _DEFAULT_SIZE
        if start < int(whole[-1]):
            return str(IPv4Network((start, _DEFAULT_PREFIX)))
    message = "is required, because other networks overlap with all default subnets"
    raise ValidationFailed((FieldError("/subnet", "missing", message),))


def _subnets_seen(transaction: Transaction, tenant: str) -> Iterator[str]:
    """Yield the subnets of the networks that a tenant can use, and those that nodes are in.

    Guests on a node's bridge may get addresses of the latter by DHCP.
    """
    for network in transaction.all_of(Network):
        if network.subnet is not None and usable(transaction, Network, network.id, tenant):
            yield network.subnet
    for node in transaction.nodes():
        used = () if node.inventory is None else node.inventory.subnets
        yield from (each.subnet for each in used if not each.routed)


def ovn_vm_count(state: ClusterState, node: Node) -> int:
    """Return how many VMs in overlay networks a node has or is getting, running or not."""
    vms = (stored.record for stored in state.vms_on(node.id))
    return sum(ovn_nics(vm) > 0 and not _has_left(vm, node) for vm in vms)


def _has_left(vm: Vm, node: Node) -> bool:
    """Return whether one of a VM's nodes only has to clean up after it."""
    status = vm.status
    return node.id != status.node and status.migration is None and status.unproven is None
