"""Tests novacron price-list, the price in a dry run, and a tenant's budget."""

from __future__ import annotations

from tests.worlds.cli.fake_api import Cli, FakeApi, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

SENT = {
    "name": "2027",
    "first_month": "2027-01",
    "currency": "EUR",
    "description": "",
    "vcpu_hour": "0.010",
    "disk_gib_month": {"fast": "0.12", "slow": "0.03"},
    "label_hour": {"os=windows": "0.02"},
}
LIST = SENT | {"id": "price-list-1"}
CREATE = ("price-list", "create", "2027", "--from", "2027-01", "--currency", "eur")


def test_prices_are_sent_and_shown_as_they_were_typed(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "price-lists", LIST)
    api.on("GET", "price-lists/2027", LIST)
    options = "--vcpu-hour 0.010 --disk-gib-month fast=0.12 --disk-gib-month slow=0.03"
    assert cli.run(*CREATE, *options.split(), "--label-hour", "os=windows=0.02") == 0
    assert cli.stdout == "2027 created: in EUR, from 2027-01\n"
    assert api.sent("POST")[0].json() == SENT
    assert cli.run("price-list", "show", "2027") == 0
    shown = {" ".join(line.split()) for line in cli.stdout.splitlines()}
    assert shown >= {
        "vCPU: 0.010 EUR per hour",
        "Memory: no price",
        "Disks in fast: 0.12 EUR per GiB-month",
        "Label os=windows: 0.02 EUR per hour",
    }


def test_the_table_says_which_list_counts(cli: Cli, api: FakeApi) -> None:
    months = ("2001-01", "2999-01", "2000-01")
    api.on("GET", "price-lists", listing(*(LIST | {"first_month": each} for each in months)))
    assert cli.run("price-list", "ls") == 0
    states = [line.split()[2] for line in cli.stdout.splitlines()]
    assert states == ["STATE", "current", "future", "past"]


def test_all_malformed_pairs_are_named_before_a_request(cli: Cli, api: FakeApi) -> None:
    options = "--device-hour l4=1 --device-hour l4=2 --disk-gib-month 0.12 --label-hour os=1"
    assert cli.run(*CREATE, *options.split()) == 2
    for fault in ("l4 has more than one price", "expected POOL=PRICE", "expected KEY=VALUE=PRICE"):
        assert fault in cli.stderr
    assert api.sent("POST") == []


def test_a_dry_run_of_vm_create_tells_the_price(cli: Cli, api: FakeApi) -> None:
    price = {"price_list": "2027", "currency": "EUR", "running": "22.60", "stopped": "8.20"}
    planned = {"vm_name": "web-1", "action": "create", "price": price | {"unpriced": ["memory"]}}
    planned["made_as"] = {"spec": {"vcpus": 1, "memory_mib": 1024}}
    api.on("POST", "vms", {"kind": "vm.create", "vms": [planned]})
    assert cli.run("vm", "create", "web-1", "--vcpus", "1", "--memory", "1GiB", "--dry-run") == 0
    assert "22.60 EUR per month running, 8.20 stopped" in cli.stdout
    assert "no price for memory" in cli.stdout


def test_a_budget_is_set_shown_and_removed(cli: Cli, api: FakeApi) -> None:
    tenant = {"id": "tenant-1", "name": "web", "budget": "500"}
    api.on("PATCH", "tenants/web", tenant)
    api.on("GET", "tenants/web", tenant)
    for budget in ("500", "none"):
        assert cli.run("tenant", "set", "web", "--budget", budget) == 0
    assert [each.json() for each in api.sent("PATCH")] == [{"budget": "500"}, {"budget": None}]
    assert cli.run("tenant", "show", "web") == 0
    assert "500 per month" in cli.stdout
