"""Tests forecasts over a given ledger: the API, the command, the settings and the alert."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
from msgspec.structs import replace

from controlplane.cli.core.errors import Exit
from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.alerts.evaluator import RuleEvaluator
from controlplane.features.forecast.reconcilers import DueOrders
from controlplane.ports.ledger import LedgerReader
from controlplane.telemetry.health import HealthFigures, HealthSources
from controlplane.telemetry.points import FIGURES, PEAKS, Points
from shared.errors import Unavailable
from shared.records.alerts import Alert, Severity
from shared.records.ledger import ONE_DAY, NodeCapacity, PoolRoom, Room
from tests.worlds.api.world import BORN, World
from tests.worlds.cli.fake_api import Cli, problem
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.commands.cluster_settings import PATH as SETTINGS
from tests.worlds.commands.cluster_settings import limits
from tests.worlds.features.ledger_days import GivenLedger, whole_day

__all__ = ["api", "cell", "cli"]

TODAY = BORN.date()
GIB = 1024
FLAVOR = {"name": "m.large", "vcpus": 4, "memory_mib": 8 * GIB, "root_gib": 20}


class Cell(World):
    """Two nodes of 500 GiB in two racks. ``memory_gib`` is the promised memory, by days ago."""

    def __init__(self, days: int, memory_gib: Callable[[int], int]) -> None:
        super().__init__()
        self.node_ids = [self.join("n1"), self.join("n2")]
        self.ledger = GivenLedger(
            whole_day(TODAY - ago * ONE_DAY, room=self.room(memory_gib(ago)))
            for ago in range(days, -1, -1)
        )
        self.context.ports[LedgerReader] = self.ledger
        self.orders = DueOrders(lambda: self.context)

    def room(self, memory_gib: int, size_gib: int = 500) -> Room:
        pool = PoolRoom(capacity_gib=1000, used_gib=100, promised_gib=150, shared=True)
        return tuple(
            NodeCapacity(
                id=node_id,
                name=rack,
                labels={"rack": rack},
                vcpus=100,
                promised_vcpus=20,
                memory_mib=size_gib * GIB,
                promised_memory_mib=memory_gib * GIB // 2,
                pools={"default": pool},
            )
            for node_id, rack in zip(self.node_ids, "ab", strict=True)
        )

    async def send(self, method: str, path: str, body: Any = None) -> Any:
        async with self.client() as client:
            return (await client.request(method, path, json=body)).json()

    async def forecasts(self, query: str = "") -> Any:
        return await self.send("GET", f"/api/v1/forecasts?{query}")

    def open_alert(self, **labels: str) -> None:
        facts = {"rule": "order_due", "severity": Severity.WARNING, "summary": "", "began_at": BORN}
        self.state.put(Alert(id="alert-1", labels=labels, **facts), self.state.revision + 1)

    async def due(self) -> set[tuple[str, ...]]:
        """Return the subjects of the alert, by way of the health figures."""
        sources = HealthSources(
            clock=self.clock,
            windows=self.windows,
            progress=self.progress,
            counts=self.metrics,
            replicas=tuple,
            has_leader=lambda: True,
            store=lambda: None,
            features=(self.orders.figures,),
        )
        health, judge = HealthFigures(self.state, sources), RuleEvaluator()
        await self.orders.reconcile()
        await health.reconcile()
        judge.evaluate(health.tables, BORN.timestamp())
        assert "order_due" in judge.judged
        return {subject for rule, subject in judge.faults if rule == "order_due"}


def growing(days: int = 100) -> Cell:
    return Cell(days, lambda ago: 920 - 2 * ago)


def days_until(day: str) -> int:
    return (TODAY.fromisoformat(day) - TODAY).days


async def test_growing_memory_has_dates_and_a_chart_and_the_rest_has_none() -> None:
    answer = await growing().forecasts()

    memory, vcpus, pool = answer["forecasts"]
    assert (memory["promised"], memory["limit"]) == (920 * GIB, 1000 * GIB)
    assert 24 <= days_until(memory["earliest_full_on"]) <= 38
    assert days_until(memory["earliest_full_on"]) - days_until(memory["order_by"]) == 42
    assert (days_until(memory["past_from"]), memory["past"][-1]) == (-100, 918 * GIB)
    assert days_until(memory["ahead"][-1]["day"]) == 49
    assert vcpus["outlook"] == "not full within 50 days at the current trend"
    assert (pool["promised"], pool["used"], pool["limit"]) == (300, 100, 1000)
    assert "Forecasts cover at most 50 days, half of the 100" in answer["notes"][0]


async def test_forecast_is_the_same_all_day_and_on_another_replica() -> None:
    one, other = growing(60), growing(60)
    other.ledger.days[-1] = whole_day(TODAY, room=other.room(930))
    other.clock.at = BORN.replace(hour=6) + ONE_DAY

    first, second = [(await each.forecasts())["forecasts"][0] for each in (one, other)]

    assert first | {"promised": 930 * GIB} == second


async def test_young_ledger_says_so_and_days_without_figures_are_named() -> None:
    young, gappy = growing(5), Cell(40, lambda _: 100)
    del gappy.ledger.days[10:13]

    answer, bridged = await young.forecasts(), await gappy.forecasts()

    assert answer["notes"] == ["A forecast needs 28 full days of history; the cluster has 5."]
    assert {each["outlook"] for each in answer["forecasts"]} == {
        "not enough history for a forecast"
    }
    assert bridged["forecasts"][0]["past"][9:14] == [100 * GIB, None, None, None, 100 * GIB]
    assert any(note.startswith("Days without data: 3") for note in bridged["notes"])


async def test_spare_node_and_lead_days_count_at_once() -> None:
    world = Cell(40, lambda _: 600)
    before = (await world.forecasts())["forecasts"][0]
    patch = {"scheduler": {"spare_nodes": "warn"}, "forecast": {"lead_days": 10}}
    await world.send("PATCH", SETTINGS, patch)

    memory, _, pool = (await world.forecasts())["forecasts"]

    assert (before["is_full"], before["order_by"]) == (False, None)
    assert (memory["limit"], memory["spare"], memory["outlook"]) == (500 * GIB,) * 2 + ("full now",)
    assert (days_until(memory["order_by"]), pool["limit"]) == (-10, 1000)


@pytest.mark.parametrize("days", [5, 40])
async def test_planned_vms_fill_what_they_take_on_their_day(days: int) -> None:
    world, on = Cell(days, lambda _: 100), str(TODAY + 10 * ONE_DAY)
    await world.send("POST", "/api/v1/flavors", FLAVOR)

    answer = await world.forecasts(f"add=40&flavor=m.large&on={on}")

    found = [(each["added"], each["probably_full_on"]) for each in answer["forecasts"]]
    assert found == [(40 * (8 * GIB + 104), None), (160, on), (800, on)]


async def test_vms_that_are_planned_for_now_come_on_top_of_those_of_today() -> None:
    world = Cell(40, lambda ago: 100 if ago else 990)
    await world.send("POST", "/api/v1/flavors", FLAVOR)

    memory = (await world.forecasts("add=2&flavor=m.large"))["forecasts"][0]

    assert memory["probably_full_on"] == str(TODAY)


async def test_groups_have_their_own_room_and_share_a_pool() -> None:
    answer = await Cell(5, lambda _: 100).forecasts("by=rack")

    found = [(each["group"], each["limit"]) for each in answer["forecasts"]]
    racks = [(f"rack={rack}", limit) for rack in "ab" for limit in (500 * GIB, 100)]
    assert found == [*racks, ("", 1000)]
    assert [each["group"] for each in answer["cpu_use"]] == ["rack=a", "rack=b"]


@pytest.mark.parametrize(
    ("query", "pointers"),
    [
        ("by=row&flavor=none&on=2020-01-01", {"/by", "/add", "/flavor", "/on"}),
        ("add=3", {"/flavor"}),
        ("add=0&flavor=", {"/add", "/flavor"}),
        ("add=1&flavor=x&on=2027-02-30", {"/flavor", "/on"}),
    ],
)
async def test_wrong_question_gets_every_fault(query: str, pointers: set[str]) -> None:
    answer = await growing(1).forecasts(query)

    assert (answer["status"], {each["pointer"] for each in answer["errors"]}) == (422, pointers)


class OneBusyQuarter:
    """Figures in which every node has used one CPU, a day before the test."""

    async def points(self, object_id: str, since: float, period_min: int) -> Points:
        means = np.zeros((2, len(FIGURES)))
        means[:, FIGURES.index("cpu_percent")] = 100, 200
        minutes = int((BORN - ONE_DAY).timestamp()) // 60 + np.array([0, period_min])
        return Points(minutes, np.array([900.0, 10.0]), means, np.zeros((2, len(PEAKS))))


async def test_cpu_use_is_the_busy_part_of_the_nodes_cpus() -> None:
    world = growing(1)
    world.context = replace(world.context, figures=OneBusyQuarter())
    cpus = world.state.nodes[world.node_ids[0]].record.inventory.cpus

    (use,) = (await world.forecasts())["cpu_use"]

    assert use["busiest"] == [{"at": "2026-10-31T12:00:00Z", "percent": round(100 / cpus, 1)}]
    assert (use["hours"], use["nodes_read"]) == (0.25, 2)


async def test_settings_and_forecasts_wait_for_the_upgrade() -> None:
    world = growing(1)
    patches = [{"forecast": {"lead_days": 7}}, {"ledger": {"keep_days": 400}}]
    changed = limits([await world.send("PATCH", SETTINGS, each) for each in patches][-1])
    too_few = await world.send("PATCH", SETTINGS, {"ledger": {"keep_days": 61}})
    old = replace(world.state.cluster(), schema_level=STORAGE_LEVEL - 1)
    world.state.put(old, world.state.revision + 1)

    refused = [await world.send("PATCH", SETTINGS, each) for each in patches]

    assert (changed["forecast.lead_days"], changed["ledger.keep_days"]) == (7, 400)
    assert too_few["errors"][0]["pointer"] == "/ledger/keep_days"
    assert {each["code"] for each in (*refused, await world.forecasts())} == {"upgrade_unfinished"}


async def test_alert_comes_a_week_before_the_day_to_order_and_ends_with_new_room() -> None:
    world = growing()
    earliest = days_until((await world.forecasts())["forecasts"][0]["earliest_full_on"])
    seen = []
    for ahead in (8, 7):
        await world.send("PATCH", SETTINGS, {"forecast": {"lead_days": earliest - ahead}})
        seen.append(await world.due())
    world.ledger.days[-1] = whole_day(TODAY, room=world.room(920, size_gib=1000))

    assert [*seen, await world.due()] == [set(), {("memory", "")}, set()]


async def test_open_alert_stays_until_the_day_to_order_is_four_weeks_ahead() -> None:
    world = Cell(100, lambda ago: 890 - 2 * ago)
    earliest = days_until((await world.forecasts())["forecasts"][0]["earliest_full_on"])
    world.open_alert(resource="memory", pool="")
    seen = []
    for ahead in (28, 29):
        await world.send("PATCH", SETTINGS, {"forecast": {"lead_days": earliest - ahead}})
        seen.append(await world.due())

    assert seen == [{("memory", "")}, set()]


@pytest.mark.parametrize(("days", "a_day"), [(80, 2), (95, 0)], ids=["fresh", "always full"])
async def test_alert_spares_a_cluster_that_is_fresh_or_does_not_grow(days: int, a_day: int) -> None:
    world = Cell(days, lambda ago: 1000 - a_day * ago)

    assert (await world.forecasts())["forecasts"][0]["is_full"]
    assert await world.due() == set()


async def test_alert_neither_begins_nor_ends_while_the_ledger_cannot_be_read() -> None:
    async def fail(*_: object) -> None:
        raise Unavailable("no replica has the day")

    world = growing()
    read, world.ledger.read_capacities = world.ledger.read_capacities, fail
    world.open_alert(resource="pool", pool="default")

    assert await world.due() == {("pool", "default")}
    assert (await world.forecasts())["code"] == "unavailable"
    world.ledger.read_capacities = read
    assert await world.due() == {("memory", "")}


async def test_command_shows_dates_notes_accuracy_and_cpu_use(cli: Cli) -> None:
    answer = await growing().forecasts()
    cli.api.on("GET", "forecasts", answer)

    assert cli.run("forecast", "--add", "2", "--flavor", "m.large", "--on", "2027-02-01") == 0

    asked = {"add": ["2"], "flavor": ["m.large"], "on": ["2027-02-01"]}
    assert cli.api.requests[-1].query == asked
    shown, memory = " ".join(cli.stdout.split()), answer["forecasts"][0]
    dates = f"{memory['earliest_full_on']} {memory['order_by']} (past)"
    assert f"memory 920 GiB 1000 GiB not within 50 days {dates}" in shown
    assert "assume the current trend" in shown
    assert "vCPUs 30 1 0.0 % 0.0 % 100 %" in shown
    assert shown.endswith("all 0 - unknown")


def test_command_names_wrong_options_and_an_older_release(cli: Cli) -> None:
    errors = [{"pointer": "/flavor", "code": "missing", "message": "is required"}]
    replies = problem(422, "validation", errors=errors), problem(404, "not_found")
    cli.api.on("GET", "forecasts", *replies)

    assert cli.run("forecast", "--add", "2") != 0
    assert "correct --flavor" in cli.stderr
    assert cli.run("forecast") == Exit.ERROR
    assert "release before 0.6" in cli.stderr


async def test_command_waits_longer_than_others(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    # No socket takes this time, unless the command adds its own.
    monkeypatch.setattr("controlplane.cli.core.client.ANSWER_TIMEOUT_S", -1.0)
    cli.api.on("GET", "forecasts", await growing(0).forecasts("by=rack"))

    assert cli.run("forecast", "--by", "rack") == 0
