"""Adds a tenant with a key, an encrypted VM and volume, and an older VM that is still in clear.

The tenant `analytics` cannot have a key, because it exchanges VMs with another cluster.
"""

from __future__ import annotations

from standalone.demo.builder import Builder, Step

TENANT = "hr"


async def _create_tenant(builder: Builder) -> None:
    await builder.post("/tenants", name=TENANT, description="Personnel, with encrypted disks")
    await builder.post("/vms", TENANT, name="timesheets", template="tiny")


async def _create_key(builder: Builder) -> None:
    await builder.post(f"/tenants/{TENANT}/key", without_backup=True)
    await builder.post("/vms", TENANT, name="payroll", template="tiny")
    await builder.finish_operations()
    await builder.post("/volumes", TENANT, name="salaries", size_gib=5)
    await builder.post("/volumes/salaries/actions/attach", TENANT, vm="payroll")


STEPS = (Step(4, _create_tenant), Step(2, _create_key))
