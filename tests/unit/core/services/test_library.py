"""Tests the shared behaviour of named resources: names, lists, deletion, repeated requests."""

from __future__ import annotations

from typing import Any

import pytest

from tests.worlds.api.world import World

KEY = {"Idempotency-Key": "8e03978e-40d5-43dd"}
PUBLIC_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAILyiPIeDaj2i7aWXtWpb98kUXKKcdEUF8bkGyrjeuYv0 ada"
BODIES: dict[str, dict[str, Any]] = {
    "networks": {"subnet": "10.0.4.0/24"},
    "ssh-keys": {"public_key": PUBLIC_KEY},
    "templates": {"labels": {"tier": "gold"}, "spec": {"boot": {"firmware": "uefi"}}},
    "flavors": {"vcpus": 2, "memory_mib": 2048, "root_gib": 20, "description": "for most"},
    "volumes": {"size_gib": 1},
    "placement-rules": {"expression": "vm.spec.vcpus < 9", "message": "too large"},
    "silences": {"match": {"rule": "node_silent"}, "lifetime_s": 60, "comment": "new switch"},
    "alert-routes": {"match": {"severity": "critical"}, "mail": ["ada@example.com"]},
    "identity-providers": {"issuer": "https://login.example.com"},
    "event-sinks": {"url": "syslog://logs.example.com"},
    "webhooks": {"url": "https://chat.example.com/in", "form": "chat"},
    "security-groups": {"allow": ["tcp:443"]},
    "routers": {},
    "standbys": {"labels": {"tier": "gold"}},
}


@pytest.mark.parametrize("shelf", BODIES)
async def test_resource_is_created_found_by_name_or_id_and_deleted(shelf: str) -> None:
    world = World()
    path, body = f"/api/v1/{shelf}", BODIES[shelf]
    async with world.client() as client:
        made = await client.post(path, json=body | {"name": "one"})
        assert made.status_code == 201, made.text
        item = made.json()
        again = (await client.post(path, json=body | {"name": "one"})).json()
        word = shelf.removesuffix("s").replace("ssh", "SSH").replace("-", " ")
        assert again["code"] == "name_taken"
        assert again["detail"] == f"the name 'one' is taken by another {word}"
        refused = (await client.post(path, json=body | {"name": item["id"]})).json()
        assert [error["pointer"] for error in refused["errors"]] == ["/name"]
        for reference in (item["id"], "one"):
            assert (await client.get(f"{path}/{reference}")).json() == item
        assert (await client.delete(f"{path}/one")).json() == item
        assert (await client.delete(f"{path}/one")).status_code == 404
        assert (await client.get(f"{path}/one")).status_code == 404
    subject = item["id"].rpartition("-")[0].replace("-", "_")
    kinds = [entry.kind for entry in world.state.history.values() if hasattr(entry, "kind")]
    assert [f"{subject}.created", f"{subject}.deleted"] == kinds[-2:]


@pytest.mark.parametrize("shelf", BODIES)
async def test_resource_requested_twice_with_one_key_is_created_once(shelf: str) -> None:
    body = BODIES[shelf] | {"name": "one"}
    async with World().client() as client:
        first = await client.post(f"/api/v1/{shelf}", json=body, headers=KEY)
        again = await client.post(f"/api/v1/{shelf}", json=body, headers=KEY)
        assert (again.status_code, again.json()) == (201, first.json())
        assert again.headers["idempotency-replayed"] == "true"
        page = (await client.get(f"/api/v1/{shelf}")).json()
    assert (page["items"], page["next_cursor"]) == ([first.json()], None)
