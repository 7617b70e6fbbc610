"""Changes running VMs: more memory, another NIC, a disconnected NIC, limits, a virtual IP."""

from __future__ import annotations

from standalone.demo.builder import Builder, Step
from standalone.demo.topics.tenants import ANALYTICS


async def _change(builder: Builder) -> None:
    await builder.request("PATCH", "/vms/shop-cache", {"spec": {"memory_mib": 10 * 1024}})
    await builder.post("/vms/monitoring/nics", network="dmz")
    await builder.request("PATCH", "/vms/ftp-legacy/nics/office", {"link": "down"})
    await builder.request("PATCH", "/vms/files/nics/office", {"mbit_per_s": 500})
    for name in ("dns-1", "dns-2"):
        await builder.request("PATCH", f"/vms/{name}/nics/office", {"virtual_ips": ["10.0.10.53"]})
    await builder.request("PATCH", "/vms/notebook-1", {"spec": {"cpu_limit": 1.5}}, ANALYTICS)


STEPS = (Step(6, _change),)
