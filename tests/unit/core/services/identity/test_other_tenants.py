"""A "not found" names the tenant that has the object, if the caller may see that tenant."""

from __future__ import annotations

import pytest

from controlplane.commands.identity.accounts import SetRole
from shared.records.identity import Role, User
from tests.worlds.api.tenant_world import Cluster
from tests.worlds.api.world import SYSTEM

HINT = "in this tenant, but tenant blue has one (--tenant blue)"


async def detail(cluster: Cluster, user: str, method: str, path: str) -> str:
    async with cluster.client(user) as client:
        client.headers["X-Novacron-Tenant"] = "red"
        answer = await client.request(method, f"/api/v1/{path}")
    assert answer.status_code == 404
    return str(answer.json()["detail"])


@pytest.mark.parametrize("method", ["GET", "DELETE"])
@pytest.mark.parametrize("path", ["vms/blue-vm", "volumes/blue-volume"])
async def test_only_a_role_that_sees_the_tenant_gets_the_hint(method: str, path: str) -> None:
    cluster = Cluster()

    assert (await detail(cluster, "cluster-admin", method, path)).endswith(HINT)
    assert "tenant" not in await detail(cluster, "tenant-admin", method, path)


async def test_member_of_both_tenants_gets_the_hint() -> None:
    cluster = Cluster()
    user = cluster.world.state.named(User, "viewer")
    assert user is not None
    blue = cluster.tenants["blue"]
    cluster.world.apply(SetRole(account_id=user.id, tenant=blue, role=Role.VIEWER, by=SYSTEM))

    assert (
        await detail(cluster, "viewer", "GET", "vms/blue-vm") == f"there is no VM 'blue-vm' {HINT}"
    )
