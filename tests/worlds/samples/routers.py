"""The samples of security groups, routers, floating IPs and load balancers."""

from __future__ import annotations

from datetime import UTC, datetime

from shared.parts.firewall import FirewallRule, IpProtocol
from shared.records.network.routers import (
    PROTECTED_HOSTS,
    FloatingIp,
    LoadBalancer,
    ProtectedHosts,
    Router,
)
from shared.records.network.security_groups import SecurityGroup

AT = datetime(2026, 1, 2, 3, 4, 5, 678900, tzinfo=UTC)
_OWNED = {"tenant": "tenant-1", "created_at": AT, "updated_at": AT}

ROUTING = (
    SecurityGroup(
        id="security-group-1",
        name="web",
        description="public servers",
        inbound=(FirewallRule(protocol=IpProtocol.TCP, ports=(80, 81), subnet="10.0.0.0/8"),),
        outbound=(FirewallRule(protocol=IpProtocol.ANY, group="db"),),
        **_OWNED,
    ),
    Router(
        id="router-1",
        name="edge",
        key=4712,
        outside="network-2",
        address="192.0.2.10",
        gateways=("node-1", "node-2"),
        **_OWNED,
    ),
    FloatingIp(id="floating-ip-1", name="192.0.2.11", network="network-2", vm="vm-1", **_OWNED),
    LoadBalancer(
        id="load-balancer-1",
        name="web",
        floating_ip="floating-ip-1",
        router="router-1",
        protocol=IpProtocol.TCP,
        port=443,
        target_port=8443,
        selector={"app": "web"},
        vm_group="vm-group-1",
        check_s=5,
        health={"vm-1": False},
        **_OWNED,
    ),
    ProtectedHosts(
        id=PROTECTED_HOSTS,
        replicas={"r1": ("10.0.0.1",)},
        api_ports={"r1": 8443},
        names={"bmc.example.com": ("10.0.9.1",)},
        unresolved=("bmc.example.com",),
    ),
)
