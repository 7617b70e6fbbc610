"""Tests who may see the members of a tenant, and what they see."""

from __future__ import annotations

from typing import Any

from tests.worlds.api.world import World

MEMBERS = "/api/v1/tenants/web/members"


async def grant(client: Any, path: str, role: str) -> None:
    answer = await client.post(
        f"/api/v1/{path}/actions/grant", json={"role": role, "tenant": "web"}
    )
    assert answer.status_code == 200, answer.text


async def test_the_members_of_a_tenant_are_its_users_and_programs() -> None:
    async with World().client() as client:
        for name in ("web", "shop"):
            await client.post("/api/v1/tenants", json={"name": name})
        for name in ("lead", "guest"):
            await client.post("/api/v1/users", json={"name": name})
        await client.post("/api/v1/service-accounts", json={"name": "ci"})
        await grant(client, "users/lead", "tenant-admin")
        await grant(client, "service-accounts/ci", "operator")

        first = (await client.get(f"{MEMBERS}?limit=1")).json()
        rest = (await client.get(f"{MEMBERS}?cursor={first['next_cursor']}")).json()
        found = {(m["name"], m["kind"], m["role"]) for m in (*first["items"], *rest["items"])}
        assert len(first["items"]) == len(rest["items"]) == 1
        assert found == {("lead", "user", "tenant-admin"), ("ci", "service-account", "operator")}
        assert (await client.get("/api/v1/tenants/shop/members")).json()["items"] == []
