"""Adds VLANs, a trunk, overlay networks of tenants, and a shop behind a router and a balancer."""

from __future__ import annotations

from standalone.demo.builder import HISTORY_DAYS, Builder, Step
from standalone.demo.topics.tenants import ANALYTICS


async def _create(builder: Builder) -> None:
    for name, vlan in (("office", 10), ("dmz", 20)):
        await builder.post(
            "/networks",
            name=name,
            bridge="br0",
            vlan=vlan,
            subnet=f"10.0.{vlan}.0/24",
            gateway=f"10.0.{vlan}.1",
        )
    await builder.post("/networks", name="firewall", bridge="br0", trunk="10,20", guarded=False)
    addresses = {"subnet": "203.0.113.0/24", "first": "203.0.113.10", "last": "203.0.113.99"}
    await builder.post("/networks", name="public", uplink="wan", **addresses)
    await builder.post("/routers", name="edge", outside="public")
    for name, subnet in (("staging", "10.9.0.0/24"), ("shop", "10.7.0.0/24")):
        await builder.post("/networks", name=name, overlay=True, subnet=subnet, router="edge")
    await builder.post("/networks", ANALYTICS, name="data", overlay=True, subnet="10.8.0.0/24")
    for name, description, allow in (
        ("web", "Public web servers", ["tcp:80", "tcp:443", "ping"]),
        ("admin", "SSH from the office", ["tcp:22@10.0.10.0/24"]),
    ):
        await builder.post("/security-groups", name=name, description=description, allow=allow)


async def _publish(builder: Builder) -> None:
    await builder.post("/floating-ips", network="public", vm="shop-staging")
    address = await builder.post("/floating-ips", network="public")
    await builder.post(
        "/load-balancers",
        name="shop",
        floating_ip=address["name"],
        port=443,
        selector={"role": "web"},
        check_s=5,
    )
    # Its security group opens no port, which the diagram marks.
    await builder.post("/floating-ips", network="public", vm="crm-trial")


STEPS = (Step(HISTORY_DAYS, _create), Step(22, _publish))
