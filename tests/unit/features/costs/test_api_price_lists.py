"""Tests price lists and the price of a new VM through the API; the world begins in 2026-11."""

from __future__ import annotations

from datetime import UTC, date, datetime

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import STORAGE_LEVEL
from shared.parts.inventory import DeviceFacts, PoolFacts
from shared.records.ledger import LedgerHead
from tests.worlds.api.access_warnings import Team
from tests.worlds.api.world import World, new_vm

LISTS = "/api/v1/price-lists"
NEW = {"name": "2027", "first_month": "2026-11", "currency": "EUR", "vcpu_hour": "0.01"}


def faults(answer) -> dict[str, str]:
    assert answer.status_code == 422, answer.text
    return {each["pointer"]: each["code"] for each in answer.json()["errors"]}


async def test_a_list_is_created_shown_and_deleted_in_its_first_month() -> None:
    world = World()
    world.join("n1", devices=(DeviceFacts(name="l4", count=1),))
    body = NEW | {"currency": "JPY", "device_hour": {"l4": "80.50"}}
    async with world.client() as client:
        made = (await client.post(LISTS, json=body)).json()
        assert made.items() >= (body | {"decimals": 0, "address_month": None}).items()
        assert (await client.get(f"{LISTS}/2027")).json() == made
        again = await client.post(LISTS, json=NEW | {"first_month": "2027-01"})
        assert again.json()["code"] == "name_taken"
        world.clock.at = datetime(2026, 11, 30, 23, 59, 59, tzinfo=UTC)
        assert (await client.delete(f"{LISTS}/2027")).json() == made
        assert (await client.get(LISTS)).json()["items"] == []


@pytest.mark.parametrize("is_behind", [False, True], ids=["by the clock", "by the ledger"])
async def test_the_prices_of_a_month_that_is_over_never_change(is_behind: bool) -> None:
    world = World()
    async with world.client() as client:
        await client.post(LISTS, json=NEW)
        if is_behind:
            head = LedgerHead(first_seq=1, seq=1, day=date(2026, 11, 30))
            world.state.put(head, world.state.revision)
        else:
            world.clock.at = datetime(2026, 12, 1, tzinfo=UTC)
        refused = await client.delete(f"{LISTS}/2027")
        assert refused.status_code == 409
        assert "2026-12 or later" in refused.json()["detail"]
        late = await client.post(LISTS, json=NEW | {"name": "late"})
        assert faults(late) == {"/first_month": "not_allowed"}
        await client.post(LISTS, json=NEW | {"name": "next", "first_month": "2026-12"})
        assert (await client.delete(f"{LISTS}/next")).status_code == 200


async def test_a_past_month_gets_a_list_only_with_backdate_and_after_the_upgrade() -> None:
    world = World()
    past = NEW | {"first_month": "2026-09", "backdate": True, "flavor_hour": {"gone": "1"}}
    async with world.client() as client:
        assert faults(await client.post(LISTS, json=past | {"backdate": False}))
        made = (await client.post(LISTS, json=past)).json()
        assert "there is no flavor 'gone'" in made["warnings"][0]
        await client.post(LISTS, json=past | {"vcpu_hour": "0.02"})
        world.state.put(replace(world.state.cluster(), schema_level=STORAGE_LEVEL), 1)
        assert (await client.post(LISTS, json=past)).json()["code"] == "upgrade_unfinished"
        lists = (await client.get(LISTS)).json()["items"]
        records = (await client.get("/api/v1/audit-records?action=price_list.backdate")).json()
    assert [(each["first_month"], each["vcpu_hour"]) for each in lists] == [("2026-09", "0.02")]
    assert [each["object"] for each in records["items"]] == [made["id"], lists[0]["id"]]


async def test_an_unknown_currency_and_a_price_like_thousands_get_warnings() -> None:
    body = NEW | {"currency": "ERU", "address_month": "1.500", "memory_gib_hour": "1.255"}
    async with World().client() as client:
        currency, price = (await client.post(LISTS, json=body)).json()["warnings"]
    assert currency.endswith("did you mean EUR?")
    assert price.endswith("means 1.50, not 1500")


@pytest.mark.parametrize(
    ("currency", "amount", "readings"),
    [
        ("EUR", "4.200", "4200 or 4.20"),
        ("JPY", "1.000", "1000 or 1.00"),
        ("EUR", "12.345", "12345 or 12.3450"),
        ("EUR", "0.500", ""),
        ("EUR", "4200.000", ""),
        ("KWD", "4.200", ""),
    ],
)
async def test_an_ambiguous_budget_or_bill_is_refused_with_both_readings(
    currency: str, amount: str, readings: str
) -> None:
    world = Team()
    async with world.client() as client:
        await client.post(LISTS, json=NEW | {"currency": currency})
        budget = await client.patch("/api/v1/tenants/red", json={"budget": amount})
        bill = await client.get(f"/api/v1/costs?split={amount}")
    for answer in (budget, bill):
        assert (f"can mean {readings}" in answer.text) is bool(readings)


async def test_a_taken_month_and_unknown_names_are_refused_at_once() -> None:
    world = World()
    world.join("n1")
    wrong = {
        "flavor_hour": {"huge": "1"},
        "device_hour": {"l4": "1"},
        "disk_gib_month": {"default": "1", "fsat": "1"},
        "snapshot_gib_month": {"slow": "1"},
    }
    async with world.client() as client:
        await client.post(LISTS, json=NEW)
        refused = await client.post(LISTS, json=NEW | wrong)
        assert len((await client.get(LISTS)).json()["items"]) == 1
    assert faults(refused) == {
        "/name": "duplicate",
        "/first_month": "duplicate",
        "/flavor_hour/huge": "not_found",
        "/device_hour/l4": "not_found",
        "/disk_gib_month/fsat": "not_found",
        "/snapshot_gib_month/slow": "not_found",
    }
    assert "there is no pool 'fsat'; the cluster has default" in refused.text


async def test_malformed_and_missing_prices_are_refused() -> None:
    wrong = {
        "first_month": "2027-13",
        "currency": "Euro",
        "vcpu_hour": 0.01,
        "memory_gib_hour": "-1",
        "address_month": "0.0000000001",
        "cpu_hour": "1",
    }
    async with World().client() as client:
        assert set(faults(await client.post(LISTS, json=NEW | wrong))) == {f"/{k}" for k in wrong}
        assert faults(await client.post(LISTS, json=NEW | {"label_hour": {"os": "1"}}))
        empty = await client.post(LISTS, json=NEW | {"vcpu_hour": None})
        assert faults(empty) == {"/vcpu_hour": "missing"}


async def test_lists_and_budgets_wait_until_the_upgrade_is_finalized() -> None:
    world = Team()
    world.put(replace(world.state.cluster(), schema_level=STORAGE_LEVEL - 1))
    async with world.client() as client:
        assert (await client.post(LISTS, json=NEW)).json()["code"] == "upgrade_unfinished"
        budget = await client.patch("/api/v1/tenants/red", json={"budget": "5"})
        assert budget.json()["code"] == "upgrade_unfinished"


async def test_members_see_no_prices_of_flavors_and_pools_that_are_closed_to_them() -> None:
    world = Team()
    pools = tuple(PoolFacts(name=name, capacity_gib=9, free_gib=9) for name in ("open", "secret"))
    world.join("n1", pools=pools)
    both = {"open": "1", "secret": "2"}
    tables = ("flavor_hour", "disk_gib_month", "snapshot_gib_month")
    async with world.client() as admin, world.client(token=world.tokens["ada"]) as member:
        for name in both:
            await admin.post("/api/v1/flavors", json={"name": name, "vcpus": 1, "memory_mib": 64})
        for kind in ("flavor", "pool"):
            await admin.put(f"/api/v1/shares/{kind}/secret", json={"tenants": ["blue"]})
        await admin.post(LISTS, json=NEW | dict.fromkeys(tables, both))
        whole, seen = [(await each.get(f"{LISTS}/2027")).json() for each in (admin, member)]
        assert (await member.get(LISTS)).json()["items"] == [seen]
    assert [whole[table] for table in tables] == [both] * 3
    assert seen == whole | {table: {"open": "1"} for table in tables}


async def test_the_plan_of_a_new_vm_has_the_price_of_this_month() -> None:
    world = World()
    world.join("n1")
    body = new_vm(vcpus=2, disks=[{"name": "root", "size_gib": 10}], nics=[{"network": "lan"}])
    prices = {
        "disk_gib_month": {"default": "0.12"},
        "address_month": "2",
        "label_month": {"tier=gold": "5"},
    }
    async with world.client() as client:

        async def price():
            answer = await client.post("/api/v1/vms?dry_run=true", json=body)
            return answer.json()["vms"][0]["price"]

        await client.post("/api/v1/networks", json={"name": "lan", "subnet": "10.0.4.0/24"})
        await client.post(LISTS, json=NEW | {"name": "next", "first_month": "2026-12"})
        assert await price() is None
        await client.post(LISTS, json=NEW | prices)
        assert await price() == {
            "month": "2026-11",
            "price_list": "2027",
            "currency": "EUR",
            "running": "22.60",
            "stopped": "8.20",
            "unpriced": ["memory"],
        }
