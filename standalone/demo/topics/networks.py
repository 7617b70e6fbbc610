"""Adds two VLANs for the whole cluster, and an overlay network for each tenant."""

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
    await builder.post("/networks", name="staging", overlay=True, subnet="10.9.0.0/24")
    await builder.post("/networks", ANALYTICS, name="data", overlay=True, subnet="10.8.0.0/24")


STEPS = (Step(HISTORY_DAYS, _create),)
