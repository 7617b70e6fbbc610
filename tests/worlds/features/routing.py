"""Gives a tenant a security group, a router, a floating IP and a balancer."""

from __future__ import annotations

from controlplane.commands.resources.outside_networks import CreateOutsideNetwork
from controlplane.commands.transaction import Author
from controlplane.features.routers.commands.floating_ips import CreateFloatingIp
from controlplane.features.routers.commands.load_balancers import CreateLoadBalancer
from controlplane.features.routers.commands.routers import CreateRouter
from controlplane.features.security_groups.commands import CreateSecurityGroup
from shared.parts.firewall import IpProtocol
from shared.parts.ovn import OvnFacts, UplinkFacts
from shared.records.network.routers import LoadBalancer
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from tests.worlds.api.world import BORN, SYSTEM, World

WAN = UplinkFacts(name="wan", bridge="br0", mtu=1500)
OVN = OvnFacts(release="23.03.1", address="10.0.0.1", mtu=1442, uplinks=(WAN,))
PUBLIC = {"subnet": "192.0.2.0/24", "gateway": "192.0.2.1", "first": "192.0.2.10"}
PUBLIC["last"] = "192.0.2.19"


def add_routing(world: World, name: str, tenant: str) -> dict[str, str]:
    """Return the ids of the new objects, by their kinds. A node of the world needs ``OVN``."""
    times = {"id": "", "created_at": BORN, "updated_at": BORN}
    if not world.state.outside_networks():
        public = Network(name="public", **times, **PUBLIC)
        world.apply(CreateOutsideNetwork(network=public, uplink=WAN.name, by=SYSTEM))
    by = Author(f"{name}-user")
    group = SecurityGroup(name=f"{name}-security-group", tenant=tenant, **times)
    router = world.apply(
        CreateRouter(name=f"{name}-router", tenant=tenant, outside="public", by=by)
    )
    floating_ip = world.apply(CreateFloatingIp(tenant=tenant, network="public", by=by))
    balancer = LoadBalancer(
        name=f"{name}-load-balancer",
        tenant=tenant,
        floating_ip=floating_ip,
        router=router,
        protocol=IpProtocol.TCP,
        port=80,
        target_port=80,
        selector={"app": "web"},
        **times,
    )
    return {
        "security_group": world.apply(CreateSecurityGroup(group=group, by=by)),
        "router": router,
        "floating_ip": floating_ip,
        "load_balancer": world.apply(CreateLoadBalancer(balancer=balancer, by=by)),
    }
