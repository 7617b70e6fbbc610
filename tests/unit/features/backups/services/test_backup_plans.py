"""Backup plans: every fault at once, and changes that keep what they do not name."""

from __future__ import annotations

import pytest

from shared.parts import schedules
from tests.worlds.api.world import World, new_vm
from tests.worlds.features.backup_world import world_with_vault

PLANS = "/api/v1/backup-plans"


async def world_with_target() -> World:
    world, _ = world_with_vault()
    async with world.client() as client:
        body = {"name": "nightly", "vault": "cellar", "url": "/backup"}
        assert (await client.post("/api/v1/backup-targets", json=body)).status_code == 201
    return world


async def test_creating_a_backup_plan_names_all_of_its_faults() -> None:
    world = await world_with_target()
    plan = {
        "name": "gold",
        "tenants": ["nobody"],
        "targets": ["nightly", "attic", "nightly"],
        "schedule": {"at": ["02:00", "02:00"], "timezone": "Europe/Bonn"},
        "keep": {"last": 0, "daily": 0, "weekly": 0, "monthly": 0},
        "boot": True,
    }
    async with world.client() as client:
        refused = await client.post(PLANS, json=plan)
        assert refused.status_code == 422
        assert [fault["pointer"] for fault in refused.json()["errors"]] == [
            "/tenants/0",
            "/targets/1",
            "/targets/2",
            "/schedule/timezone",
            "/schedule/at/1",
            "/keep",
            "/boot",
        ]
        wrong = {"name": "gold", "targets": [], "schedule": {"at": ["25:00"], "days": ["funday"]}}
        refused = await client.post(PLANS, json=wrong)
        assert [fault["pointer"] for fault in refused.json()["errors"]] == [
            "/targets",
            "/schedule/at/0",
            "/schedule/days/0",
        ]
        assert (await client.get(PLANS)).json()["items"] == []


@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin"])
async def test_known_time_zones_are_taken(zone: str) -> None:
    world = await world_with_target()
    body = {"name": "gold", "targets": ["nightly"], "schedule": {"timezone": zone}}
    async with world.client() as client:
        assert (await client.post(PLANS, json=body)).status_code == 201


@pytest.mark.parametrize("zone", ["", "Europe", "../UTC", "/etc/passwd", "UTC\x00"])
async def test_backup_plan_with_an_unknown_time_zone_is_refused(zone: str) -> None:
    world = await world_with_target()
    body = {"name": "gold", "targets": ["nightly"], "schedule": {"timezone": zone}}
    async with world.client() as client:
        refused = await client.post(PLANS, json=body)
        assert [each["pointer"] for each in refused.json()["errors"]] == ["/schedule/timezone"]


async def test_a_plan_whose_time_zone_is_gone_can_be_paused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = await world_with_target()
    body = {"name": "gold", "targets": ["nightly"], "schedule": {"timezone": "US/Eastern"}}
    async with world.client() as client:
        assert (await client.post(PLANS, json=body)).status_code == 201
        monkeypatch.setattr(schedules, "known_zone", lambda name: None)
        assert (await client.patch(f"{PLANS}/gold", json={"paused": True})).status_code == 200
        other = {"schedule": {"timezone": "Europe/Berlin"}}
        assert (await client.patch(f"{PLANS}/gold", json=other)).status_code == 422


async def test_a_change_keeps_what_it_does_not_name() -> None:
    world = await world_with_target()
    async with world.client() as client:
        for name, tier in (("web-1", "gold"), ("web-2", "iron")):
            await client.post("/api/v1/vms", json=new_vm(name) | {"labels": {"tier": tier}})
        body = {
            "name": "gold",
            "labels": {"tier": "gold"},
            "targets": ["nightly"],
            "schedule": {"at": ["02:00"], "timezone": "Europe/Berlin"},
            "verify_days": 7,
            "boot": True,
        }
        made = (await client.post(PLANS, json=body)).json()
        assert (made["vms"], made["target_names"]) == (1, ["nightly"])
        # In winter, 2 o'clock in Berlin is 1 o'clock UTC.
        assert made["next_at"] == "2026-11-02T01:00:00Z"
        patch = {"schedule": {"at": ["03:00"]}, "keep": {"daily": 14}, "paused": True}
        changed = (await client.patch(f"{PLANS}/gold", json=patch)).json()
        assert changed == made | {
            "schedule": made["schedule"] | {"at": ["03:00"]},
            "keep": made["keep"] | {"daily": 14},
            "paused": True,
            "next_at": None,
        }
        refused = await client.patch(f"{PLANS}/gold", json={"verify_days": 0, "name": "x"})
        assert [each["code"] for each in refused.json()["errors"]] == ["immutable"]
        refused = await client.patch(f"{PLANS}/gold", json={"verify_days": 0})
        assert [each["pointer"] for each in refused.json()["errors"]] == ["/boot"]
        all_vms = (await client.patch(f"{PLANS}/gold", json={"labels": {}})).json()
        assert (all_vms["vms"], all_vms["keep"]["daily"]) == (2, 14)
