"""Tests budgets: what a month will cost, and the findings and alerts that follow from it."""

from __future__ import annotations

from datetime import UTC, date, datetime

import pytest
from msgspec.structs import replace

from controlplane.features.alerts.reconcilers.alerts import MISSING_MAX_S
from controlplane.features.costs.budget_watch import CACHE_TTL_S, BudgetWatch, budget_figures
from controlplane.features.costs.budgets import Budgets as BudgetsPort
from controlplane.features.costs.budgets import Spending, spending_by_tenant
from controlplane.features.costs.prices import HOUR_S, Tariff
from controlplane.ports.ledger import LedgerReader
from controlplane.telemetry.figure_table import FigureTable
from controlplane.telemetry.health import HealthFigures, HealthSources
from shared.errors import Unavailable
from shared.records.cluster import Cluster
from shared.records.identity import Tenant
from shared.records.ledger import Day, Gap, Holding, Line, days_from, start_of
from tests.worlds.api.access_warnings import Team
from tests.worlds.core.world import BORN, CELL, CoreWorld
from tests.worlds.features.alerts import Leader
from tests.worlds.features.ledger_days import GivenLedger, whole_day
from tests.worlds.features.prices import a_list

# A vCPU costs 24 a day.
PRICES = a_list(vcpu_hour="1")
USED, EXPECTED = "novacron_budget_used_percent", "novacron_budget_expected_percent"


def november(day: int) -> date:
    return date(2026, 11, day)


def vm(vcpus: int = 1, tenant: str = "web") -> Holding:
    return Holding(id=f"vm-{tenant}", tenant=tenant, name="vm", vcpus=vcpus)


def days(first: date, last: date, *holdings: Holding) -> list[Day]:
    return [whole_day(day, *holdings) for day in days_from(first, last)]


def part_of(day: date, hours: float, run_hours: float, since: int = 0) -> Day:
    start_s, held_s = start_of(day) + since * HOUR_S, int(hours * HOUR_S)
    line = Line(holding=vm(), held_s=held_s, run_s=int(run_hours * HOUR_S))
    return Day(day=day, start_s=start_s, end_s=start_s + held_s, lines=(line,))


def spending(ledger: list[Day]) -> Spending:
    today = ledger[-1].day
    return spending_by_tenant(ledger, Tariff(PRICES, today), today)["web"]


def test_the_mean_of_seven_days_reaches_into_the_month_before() -> None:
    october = days(date(2026, 10, 27), date(2026, 10, 31), vm(8))
    ledger = [*october, *days(november(1), november(2), vm(1)), part_of(november(3), 6, 6)]
    # The mean is of six vCPUs, for 28 days.
    assert spending(ledger) == Spending(54_00, (48 + 28 * 6 * 24) * 100)


def test_days_before_the_last_seven_do_not_count_for_the_rest() -> None:
    ledger = [*days(november(1), november(3), vm(10)), *days(november(4), november(11), vm(1))]
    assert spending(ledger) == Spending((30 + 8) * 24_00, (30 + 27) * 24_00)


@pytest.mark.parametrize(("hours", "run_hours"), [(0, 0), (8, 0), (18, 10), (23, 10)])
def test_vms_that_are_off_at_night_give_one_forecast_all_day(hours: int, run_hours: int) -> None:
    week = [part_of(day, 24, 10) for day in days_from(november(1), november(7))]
    assert spending([*week, part_of(november(8), hours, run_hours)]).expected == 300_00


def test_a_gap_does_not_lower_the_mean() -> None:
    gap = whole_day(november(2))
    gap = replace(gap, gaps=(Gap(gap.start_s, gap.end_s),))
    ledger = [whole_day(november(1), vm()), gap, whole_day(november(3), vm())]
    assert spending(ledger) == Spending(48_00, 29 * 24_00)


def test_a_new_ledger_looks_ahead_after_its_first_hour() -> None:
    assert spending([part_of(november(29), 0.5, 0.5, since=12)]) == Spending(50, 50)
    assert spending([part_of(november(29), 2, 2, since=12)]) == Spending(2_00, 36_00)


class FailingLedger(GivenLedger):
    reads, fails = 0, False

    async def read(self, first, last, work):
        self.reads += 1
        if self.fails:
            raise Unavailable("no replica answers")
        return await super().read(first, last, work)


class Budgets(Team):
    """At the end of 10 November, red and blue have each spent 240 of the month's 720."""

    def __init__(self) -> None:
        super().__init__()
        self.clock.at = datetime(2026, 11, 10, 23, tzinfo=UTC)
        self.put(PRICES)
        vms = (vm(1, self.red), vm(1, self.blue))
        self.ledger = FailingLedger(days(november(1), november(10), *vms))
        self.watch = BudgetWatch(self.state, self.ledger, self.clock)
        self.context.ports[LedgerReader] = self.ledger
        self.context.ports[BudgetsPort] = BudgetsPort(self.watch.uses)

    async def figures(self) -> dict[str, dict]:
        sources = HealthSources(
            clock=self.clock,
            windows=self.windows,
            progress=self.progress,
            counts=self.metrics,
            replicas=tuple,
            has_leader=lambda: True,
            store=lambda: None,
            features=(lambda _: budget_figures(self.watch.uses()),),
        )
        health = HealthFigures(self.state, sources)
        await health.reconcile()
        return {name: each.rows for name, each in health.tables.items() if "budget" in name}


async def test_findings_begin_exactly_at_their_limits_and_end_with_the_budget() -> None:
    world, seen = Budgets(), []
    async with world.client() as client:
        for budget in ("720", "719.99", "300.01", "300", None):
            changed = await client.patch("/api/v1/tenants/red", json={"budget": budget})
            assert changed.json()["budget"] == budget
            await world.watch.reconcile()
            seen.append([each["code"] for each in await world.found("ada", "budget")])
        assert (await client.patch("/api/v1/tenants/red", json={"budget": "0"})).status_code == 422
    assert seen == [[], ["budget_at_risk"], ["budget_at_risk"], ["budget_used"], []]


async def test_a_finding_has_the_total_of_the_report_and_is_for_its_tenant() -> None:
    world = Budgets()
    world.change(Tenant, world.red, budget="500")
    await world.watch.reconcile()

    (finding,) = await world.found("ada", "budget")
    async with world.client(token=world.tokens["ada"]) as client:
        total = (await client.get("/api/v1/costs")).json()["total"]
    assert finding["subject"] == "tenant red"
    assert total == "240.00"
    assert (
        f"{total} of 500 EUR so far, and 720.00 by the end of the month at the current rate"
        in finding["detail"]
    )
    assert await world.found("blue-admin", "budget") == []
    assert await world.found("watcher", "budget") == [finding]


async def test_the_ledger_is_read_only_for_budgets_and_its_failure_changes_nothing() -> None:
    world = Budgets()
    await world.watch.reconcile()
    assert (world.ledger.reads, await world.figures()) == (0, {USED: {}, EXPECTED: {}})
    world.change(Tenant, world.red, budget="500")
    assert await world.figures() == {}
    await world.watch.reconcile()
    await world.watch.reconcile()
    known = {USED: {("red",): 48}, EXPECTED: {("red",): 144}}
    assert (world.ledger.reads, await world.figures()) == (1, known)

    world.ledger.fails = True
    world.clock.at = datetime.fromtimestamp(world.clock.at.timestamp() + CACHE_TTL_S, UTC)
    with pytest.raises(Unavailable):
        await world.watch.reconcile()
    await world.watch.reconcile()
    assert (world.ledger.reads, await world.figures()) == (2, known)


async def test_a_new_month_and_other_prices_count_at_once() -> None:
    world = Budgets()
    world.change(Tenant, world.red, budget="480")
    await world.watch.reconcile()
    world.put(replace(PRICES, vcpu_hour="2"))
    await world.watch.reconcile()
    assert (await world.figures())[USED] == {("red",): 100}
    world.clock.at = datetime(2026, 12, 1, tzinfo=UTC)
    await world.watch.reconcile()
    assert (await world.figures())[USED] == {("red",): 0}


@pytest.mark.parametrize(("figure", "value"), [(USED, 80), (EXPECTED, 101)])
async def test_an_alert_outlasts_a_leader_that_cannot_read_the_ledger(figure, value) -> None:
    world = CoreWorld()
    world.state.put(Cluster(id="cluster-1", cell=CELL, epoch=1, created_at=BORN), 1)
    leader = Leader(world)
    leader.figures = {figure: FigureTable(("tenant",), {("web",): value})}
    await leader.run(300)
    assert len(leader.firing()) == 1

    successor = Leader(world)
    await successor.run(MISSING_MAX_S + 300)
    assert len(successor.firing()) == 1
    successor.figures = {figure: FigureTable(("tenant",), {("web",): value - 1})}
    await successor.run(300)
    assert successor.firing() == []
