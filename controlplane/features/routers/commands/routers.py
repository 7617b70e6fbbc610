"""Creates, changes and deletes routers, and moves their gateways."""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.network.gateways import (
    GATEWAYS_MAX,
    choose_gateways,
    gateway_fault,
    gateway_loads,
)
from controlplane.commands.network.routing import ROUTERS, floating_target, overlap_faults
from controlplane.commands.resources.library import change_named, delete_named, make_named
from controlplane.commands.resources.tunnel_keys import free_tunnel_key
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.features.routers.commands.addresses import outside_address, outside_network
from shared.derived.problems import named
from shared.errors import FieldError, InUse, ValidationFailed
from shared.model import DEFAULT_TENANT, Node
from shared.records.identity import Tenant
from shared.records.network.routers import (
    PROTECTED_HOSTS,
    FloatingIp,
    LoadBalancer,
    ProtectedHosts,
    Router,
)
from shared.records.networks import Network

# Open vSwitch drops a broadcast that takes more than 4,096 steps, and each router adds some.
ROUTERS_PER_OUTSIDE_MAX = 200
_LEADER = Author("leader")


class CreateRouter(Struct, frozen=True, kw_only=True, tag="create_router"):
    """Returns the router's id. Raises NameTaken, NotFound, UpgradeUnfinished, ValidationFailed."""

    name: str
    tenant: str
    outside: str = ""
    address: str | None = None
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, TOPOLOGY_LEVEL, ROUTERS)
        if self.tenant != DEFAULT_TENANT:
            transaction.resource(Tenant, self.tenant)
        router_id, now = transaction.new_id("router"), transaction.now
        router = Router(
            id=router_id,
            name=self.name,
            tenant=self.tenant,
            created_at=now,
            updated_at=now,
            key=free_tunnel_key(transaction, router_id),
        )
        if self.outside:
            router = _with_outside(transaction, router, self.outside, self.address)
        return make_named(transaction, router, self.by)


class ChangeRouter(Struct, frozen=True, kw_only=True, tag="change_router"):
    """Returns the router's id. Raises InUse, NotFound, ValidationFailed.

    ``outside`` is a network's name or id, empty for none, and None to keep it. ``gateway`` is the
    id of the node that becomes active.
    """

    router_id: str
    outside: str | None = None
    gateway: str = ""
    by: Author

    def decide(self, transaction: Transaction) -> str:
        changed = router = transaction.resource(Router, self.router_id)
        if self.outside:
            changed = _with_outside(transaction, router, self.outside, None)
        elif self.outside is not None:
            changed = replace(router, outside="", address="", gateways=())
        if changed.outside != router.outside:
            _check_unused(transaction, router, {})
        if self.gateway:
            changed = _with_gateway(transaction, changed, transaction.node(self.gateway))
        return change_named(transaction, "router", changed, self.by)


class DeleteRouter(Struct, frozen=True, kw_only=True, tag="delete_router"):
    """Returns the router's id. Raises NotFound; InUse while it has networks or load balancers."""

    router_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        router = transaction.resource(Router, self.router_id)
        networks = [net.name for net in transaction.all_of(Network) if net.router == router.id]
        _check_unused(transaction, router, {"networks": networks})
        return delete_named(transaction, router, self.by)


class MoveGateways(Struct, frozen=True, kw_only=True):
    """Gives a router other ``gateways``, unless it no longer has those ``before``."""

    router_id: str
    before: tuple[str, ...]
    gateways: tuple[str, ...]

    def decide(self, transaction: Transaction) -> None:
        router = transaction.find(Router, self.router_id)
        if router is None or not router.outside or router.gateways != self.before:
            return
        transaction.put(replace(router, gateways=self.gateways))
        if self.before[:1] != self.gateways[:1]:
            # Tenants read this event, so it names no node.
            transaction.event(
                "router.gateway_moved", router.id, _LEADER, tenant=router.tenant, name=router.name
            )


class NoteProtectedHosts(Struct, frozen=True, kw_only=True):
    """Records the addresses that routers close; None removes the record."""

    hosts: ProtectedHosts | None

    def decide(self, transaction: Transaction) -> None:
        if self.hosts is None:
            transaction.delete(ProtectedHosts, PROTECTED_HOSTS)
        else:
            transaction.put(self.hosts)


def _with_outside(
    transaction: Transaction, router: Router, reference: str, wanted: str | None
) -> Router:
    """Return a router with an address and gateways in a network. Raises ValidationFailed."""
    faults: list[FieldError] = []
    network = outside_network(transaction, router.tenant, reference, "/outside", faults)
    if network is None or network.outside is None or network.subnet is None:
        raise ValidationFailed(tuple(faults))
    if network.id == router.outside:
        return router
    inside = (other for other in transaction.all_of(Network) if other.router == router.id)
    faults += overlap_faults(network.subnet, router.name, inside, "/outside")
    routers = list(transaction.all_of(Router))
    if sum(other.outside == network.id for other in routers) >= ROUTERS_PER_OUTSIDE_MAX:
        message = f"network {network.name!r} has {ROUTERS_PER_OUTSIDE_MAX} routers, the maximum"
        faults.append(FieldError("/outside", "too_many", message))
    address = outside_address(transaction, network, wanted, faults)
    if faults:
        raise ValidationFailed(tuple(faults))
    uplink = network.outside.uplink
    working = [node for node in transaction.nodes() if not gateway_fault(node, uplink)]
    gateways = choose_gateways((), working, (), gateway_loads(routers))
    return replace(router, outside=network.id, address=address, gateways=gateways)


def _with_gateway(transaction: Transaction, router: Router, node: Node) -> Router:
    network = transaction.find(Network, router.outside)
    if network is None or network.outside is None:
        message = f"router {router.name!r} has no outside network, so it needs no gateway"
        raise ValidationFailed((FieldError("/gateway", "not_allowed", message),))
    fault = gateway_fault(node, network.outside.uplink) or "it is cordoned" * node.cordoned
    if fault or node.unreachable_since is not None:
        message = f"{node.name} cannot be the gateway: {fault or 'it is unreachable'}"
        raise ValidationFailed((FieldError("/gateway", "not_allowed", message),))
    gateways = tuple(dict.fromkeys((node.id, *router.gateways)))
    return replace(router, gateways=gateways[:GATEWAYS_MAX])


def _check_unused(transaction: Transaction, router: Router, users: dict[str, list[str]]) -> None:
    """Raise InUse if floating IPs, load balancers or further ``users`` need a router."""
    targets = ((ip, floating_target(transaction, ip)) for ip in transaction.all_of(FloatingIp))
    balancers = transaction.all_of(LoadBalancer)
    users = users | {
        "floating IPs": [ip.name for ip, target in targets if target and target[2].id == router.id],
        "load balancers": [balancer.name for balancer in balancers if balancer.router == router.id],
    }
    if used := " and ".join(named(kind, names) for kind, names in users.items() if names):
        raise InUse(f"router {router.name!r} is used by {used}: detach or delete them first")
