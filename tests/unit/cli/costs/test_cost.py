"""Tests `novacron cost` against the real API, over a given ledger."""

from __future__ import annotations

import asyncio
import csv
import io
import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
from msgspec.structs import replace

from controlplane.ports.ledger import LedgerReader
from controlplane.services.report_limiter import REPORTS_MAX, REPORTS_OF_ONE_MAX, ReportLimiter
from shared.errors import Overloaded
from shared.records.identity import Tenant
from shared.records.ledger import Holding, LedgerHead, NodeCapacity, PoolRoom, days_from
from tests.worlds.cli.fake_api import problem, served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import Person, RealApi
from tests.worlds.features.ledger_days import GivenLedger, whole_day
from tests.worlds.features.month_costs import PRICES, VIEWS

__all__ = ["cell"]

SHOW = "cost show --month 2026-11"
EXPORT = "cost export - --month 2026-11"
POOL = PoolRoom(capacity_gib=1000, used_gib=0, promised_gib=0)
ROOM = (NodeCapacity(id="node-1", name="n1", vcpus=16, memory_mib=65_536, pools={"fast": POOL}),)


@pytest.fixture
def api(cell):
    directory, real = cell.root / "replicas" / "r1", RealApi()
    real.world.clock.at = datetime(2026, 12, 5, tzinfo=UTC)
    real.world.context.ports[LedgerReader] = GivenLedger()
    real._client = real.world.client(token=None)
    with served(real, directory / "controlplane.crt", directory / "controlplane.key"):
        yield real
    real.loop.close()


@pytest.fixture
def admin(api, cell, tmp_path):
    """In November the tenant web had two VMs, one until the 10th, and data a VM and a volume."""
    person = Person(api, cell, tmp_path / "admin")
    person.environ["NOVACRON_TOKEN"] = api.world.token
    web, data = (tenant(person, name) for name in ("web", "data"))
    shop = Holding(
        id="vm-1",
        tenant=web,
        name="shop-1",
        labels={"app": "shop"},
        vcpus=2,
        memory_mib=4096,
        disk_gib={"fast": 50},
    )
    trial = replace(shop, id="vm-2", name="trial", labels={"app": "-1"}, vcpus=1)
    db = replace(shop, id="vm-3", tenant=data, name="db-1", vcpus=8, memory_mib=32_768)
    dumps = Holding(id="volume-1", tenant=data, name="dumps", disk_gib={"slow": 500})
    api.world.context.ports[LedgerReader].days = [
        whole_day(day, shop, db, dumps, *[trial] * (day.day <= 10), room=ROOM)
        for day in days_from(date(2026, 11, 1), date(2026, 11, 30))
    ]
    api.world.state.put(PRICES, api.world.state.revision)
    return person


def tenant(admin, name):
    admin.does(f"tenant create {name}")
    return admin.api.world.state.named(Tenant, name).id


def member(admin, tmp_path):
    admin.does("--tenant web service-account create ci")
    admin.does("--tenant web service-account grant ci viewer --in web")
    key = json.loads(admin.does("--tenant web api-key create key --service-account ci -o json"))
    person = Person(admin.api, admin.files, tmp_path / "ci")
    person.environ["NOVACRON_TOKEN"] = key["token"]
    return person


def rows_of(text):
    return list(csv.DictReader(io.StringIO(text)))


def test_cluster_role_sees_all_tenants_and_the_unused_room(admin):
    assert admin.does(SHOW) == SHOWN


def test_a_deleted_tenant_keeps_its_name_in_earlier_months(admin):
    state = admin.api.world.state
    state.put(LedgerHead(first_seq=1, seq=1), state.revision)
    admin.does("tenant rm web --yes")
    assert "\nweb (deleted) " in admin.does(SHOW)
    assert {row["tenant"] for row in rows_of(admin.does(EXPORT))} == {"web", "data"}


def test_a_past_month_gets_prices_after_a_confirmation(admin):
    create = "price-list create old --from 2025-05 --currency ERU --vcpu-hour 1"
    assert admin.run(*create.split()) == 2
    assert f"Change the costs from 2025-05 until {PRICES.first_month} begins?" in admin.stderr
    admin.does(f"{create} --yes")
    assert "warning: ERU is not an ISO 4217 currency code" in admin.stderr
    assert "Price list: old" in admin.does("cost show --month 2025-06")


SHOWN = """\
Month:      2026-11, final
Price list: 2026
Total:      195.92 EUR

TENANT   VCPU-H   MEMORY-GIB-H   DISK-GIB-MO   COST
data     5760     23040          550           155.76*
web      1680     3840           66.67         40.16

CHARGED         QUANTITY            COST
vCPUs           7440 vCPU hours     74.40
memory          26880 GiB hours     107.52
disks in fast   116.67 GiB months   14.00
disks in slow   500 GiB months      no price
total                               195.92

UNUSED CAPACITY   QUANTITY            COST
vCPUs             4080 vCPU hours     40.80
memory            19200 GiB hours     76.80
disks in fast     883.33 GiB months   106.00
total                                 223.60

* Excludes resources that have no price.
"""


@pytest.mark.parametrize("by", VIEWS)
def test_lines_with_their_rest_and_the_export_have_the_total_and_the_bill(admin, by):
    seen = json.loads(admin.does(f"{SHOW} --by {by} --split 4199.99 --limit 1 -o json"))
    rows = rows_of(admin.does(f"{EXPORT} --by {by} --split 4199.99"))
    assert (len(seen["lines"]), seen["total"]) == (1, "195.92")
    for lines in (rows, [*seen["lines"], *filter(None, [seen["rest"]])]):
        assert sum(Decimal(each["cost"]) for each in lines) == Decimal("195.92")
        assert sum(Decimal(each["share"]) for each in lines) == Decimal("4199.99")


def test_member_sees_only_the_own_tenant_and_no_room(admin, tmp_path):
    ci = member(admin, tmp_path)
    seen = json.loads(ci.does(f"{SHOW} --by vm -o json"))
    assert [(e["name"], e["is_deleted"]) for e in seen["lines"]] == [
        ("shop-1", False),
        ("trial", True),
    ]
    assert (seen["total"], seen["unused"]) == ("40.16", None)
    assert "slow" not in ci.stdout
    assert {row["tenant"] for row in rows_of(ci.does(EXPORT))} == {"web"}
    ci.fails(3, f"{SHOW} --all-tenants")
    ci.fails(3, f"--tenant data {EXPORT}")


def test_new_tenant_with_the_name_of_a_deleted_one_has_none_of_its_costs(admin):
    old = admin.api.world.state.named(Tenant, "web").id
    admin.does("tenant rm web --yes")
    tenant(admin, "web")
    assert json.loads(admin.does(f"--tenant web {SHOW} -o json"))["lines"] == []
    assert f"{old} (deleted)" in admin.does(SHOW)


def test_amounts_are_shown_without_a_price_list(admin):
    admin.api.world.state.put(replace(PRICES, first_month="2026-12"), 99)
    seen = json.loads(admin.does(f"{SHOW} -o json"))
    assert (seen["total"], seen["held"]["vcpu_hours"]) == (None, 7440)
    assert "No price list applies to this month" in admin.does(SHOW)
    assert {row["cost"] for row in rows_of(admin.does(EXPORT))} == {""}


def test_export_defuses_formulas_and_names_what_has_no_price(admin):
    rows = rows_of(admin.does(f"{EXPORT} --by label:app"))
    assert {(row["name"], row["without_price"]) for row in rows} == {
        ("'-1", ""),
        ("shop", ""),
        ("", "disks in slow"),
    }


def test_export_replaces_a_file_only_with_force(admin, tmp_path):
    file = tmp_path / "costs.csv"
    file.write_text("mine")
    assert "--force" in admin.fails(1, "cost export --month 2026-11", str(file))
    admin.fails(1, "cost export --force --month 2027-01", str(file))
    assert "does not exist" in admin.fails(1, "cost export", str(tmp_path / "none" / "costs.csv"))
    assert file.read_text() == "mine"
    admin.does("cost export --force --month 2026-11", str(file))
    assert len(rows_of(file.read_text())) == 4


def test_time_before_the_ledger_is_named(admin):
    del admin.api.world.context.ports[LedgerReader].days[:2]
    gap = "from 2026-11-01T00:00:00Z to 2026-11-03T00:00:00Z: usage recording began later"
    assert gap in admin.does(SHOW)
    assert rows_of(admin.does(EXPORT))[0]["hours_not_counted"] == "48.0000"


def test_all_wrong_options_are_named_at_once(admin):
    said = admin.fails(1, "cost show --month 11 --by node --split 1,5")
    assert all(each in said for each in ("a month, such as 2027-01", "label:app", "4199.90"))
    assert "correct --by, --month, --split" in said
    said = admin.fails(1, "cost show --month 2027-01 --split 0.005")
    assert "2026-12 or an earlier month" in said
    assert "at most 2 decimal places" in said


def test_bill_is_not_divided_without_prices_or_costs(admin):
    assert "no price list applies to 2025-12" in admin.fails(
        1, "cost show --month 2025-12 --split 9"
    )
    assert "no costs in 2026-10" in admin.fails(4, "cost show --month 2026-10 --split 9")


def test_replica_of_the_previous_release_is_named_as_the_cause(admin):
    admin.api.instead.append(problem(404, "not_found", "the API has no such path: see elsewhere"))
    assert "release before 0.6" in admin.fails(1, "--tenant web cost show")


async def test_reports_are_made_one_by_one_and_only_a_few_wait():
    turns, may_end, begun = ReportLimiter(), asyncio.Event(), []

    async def report(asker):
        async with turns.report_slot(asker):
            begun.append(asker)
            await may_end.wait()

    askers = ["script"] * (REPORTS_OF_ONE_MAX + 1) + [f"user-{n}" for n in range(REPORTS_MAX)]
    tasks = [asyncio.create_task(report(each)) for each in askers]
    await asyncio.sleep(0)
    assert begun == ["script"]
    may_end.set()
    ends = await asyncio.gather(*tasks, return_exceptions=True)
    assert (len(begun), begun.count("script")) == (REPORTS_MAX, REPORTS_OF_ONE_MAX)
    assert sum(isinstance(each, Overloaded) for each in ends) == len(askers) - REPORTS_MAX
    await report("script")
