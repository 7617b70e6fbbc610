"""Tests the settings ``rebalance.…``: their checks, their view, and the command's lists."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import STORAGE_LEVEL
from shared.parts.cluster.rebalance_settings import RebalanceSettings
from shared.parts.schedules import Schedule, Weekday
from shared.records.cluster import Cluster
from tests.worlds.api.world import World
from tests.worlds.cli.fake_api import Cli, FakeApi
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.commands.cluster_settings import PATH, limits

__all__ = ["api", "cell", "cli"]


@pytest.fixture
def world() -> World:
    return World()


def cluster_of(world: World) -> Cluster:
    cluster = world.state.cluster()
    assert cluster is not None
    return cluster


async def test_the_night_is_set_as_lists_and_shown_as_texts(world: World) -> None:
    night = {"at": ["02:00", "14:00"], "days": ["sunday"], "timezone": "Europe/Berlin"}
    async with world.client() as client:
        before = limits((await client.get(PATH)).json())
        body = (await client.patch(PATH, json={"rebalance": {"mode": "auto", **night}})).json()
        settings = cluster_of(world).rebalance
        await client.patch(PATH, json={"rebalance": None})

    assert (before["rebalance.mode"], before["rebalance.days"]) == ("recommend", "")
    assert (limits(body)["rebalance.mode"], limits(body)["rebalance.at"]) == ("auto", "02:00,14:00")
    lists = [each["name"] for each in body["limits"] if each["is_list"]]
    assert lists == ["rebalance.at", "rebalance.days"]
    assert settings.relieves
    assert settings.schedule == Schedule(
        at=("02:00", "14:00"), days=(Weekday.SUNDAY,), timezone="Europe/Berlin"
    )
    assert cluster_of(world).rebalance == RebalanceSettings()


@pytest.mark.parametrize(
    ("patch", "pointers"),
    [
        (
            {"mode": "on", "relief": "yes", "at": ["25:00"], "days": ["funday"], "window_min": 1},
            {"mode", "relief", "at/0", "days/0", "window_min"},
        ),
        (
            {"timezone": "Europe", "at": ["01:00", "01:00"], "days": ["monday", "monday"]},
            {"timezone", "at/1", "days/1"},
        ),
        ({"mode": "auto", "at": []}, {"at"}),
    ],
)
async def test_every_fault_of_the_night_is_named(
    world: World, patch: dict[str, object], pointers: set[str]
) -> None:
    before = cluster_of(world)
    async with world.client() as client:
        answer = await client.patch(PATH, json={"rebalance": patch})

    assert answer.status_code == 422
    found = {each["pointer"].removeprefix("/rebalance/") for each in answer.json()["errors"]}
    assert found == pointers
    assert cluster_of(world) == before


async def test_a_lost_time_zone_holds_up_no_other_change(world: World) -> None:
    lost = replace(cluster_of(world), rebalance=RebalanceSettings(timezone="Atlantis/Capital"))
    world.state.put(lost, world.state.revision + 1)
    async with world.client() as client:
        answer = await client.patch(PATH, json={"rebalance": {"mode": "off"}})

    assert limits(answer.json())["rebalance.mode"] == "off"


async def test_the_settings_wait_for_the_upgrade(world: World) -> None:
    old = replace(cluster_of(world), schema_level=STORAGE_LEVEL - 1)
    world.state.put(old, world.state.revision + 1)
    async with world.client() as client:
        answer = await client.patch(PATH, json={"rebalance": {"mode": "auto"}})

    assert answer.json()["code"] == "upgrade_unfinished"
    assert cluster_of(world) == old


def test_the_command_sends_times_and_days_as_lists(cli: Cli, api: FakeApi) -> None:
    api.on("PATCH", "cluster/settings", {})
    values = ("mode=auto", "at=02:00", "days=saturday, sunday", "timezone=")

    assert cli.run("cluster", "settings", *(f"--set=rebalance.{each}" for each in values)) == 0

    night = {"at": ["02:00"], "days": ["saturday", "sunday"], "timezone": None}
    assert api.requests[-1].json() == {"rebalance": {"mode": "auto", **night}}
