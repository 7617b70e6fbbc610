"""Tests the cluster's limits: checked, kept in its record, and used at once instead of a file's."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.settings import migration_limits
from controlplane.commands.vm.migrations import MigrationLimits
from controlplane.scheduler.request import SchedulerSettings, scheduler_settings
from shared.parts.cluster.settings import PlacementLimits
from shared.parts.placement_policies import POLICY_NAMES, PlacementPolicy
from tests.worlds.api.world import World, inventory, new_vm
from tests.worlds.cli.fake_api import Cli, FakeApi
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.commands.cluster_settings import PATH, limits
from tests.worlds.samples.cluster import CLUSTER

__all__ = ["api", "cell", "cli"]


@pytest.fixture
def world() -> World:
    return World()


async def test_every_limit_is_shown_with_its_default_and_reason(world: World) -> None:
    async with world.client() as client:
        body = (await client.get(PATH)).json()
    assert limits(body)["node_loss.off_after_s"] == 30
    assert limits(body)["scheduler.cpu_overcommit"] == SchedulerSettings().cpu_overcommit
    assert all(each["reason"] for each in body["limits"])
    assert all(each["value"] == each["default"] for each in body["limits"])


async def test_a_changed_limit_counts_instead_of_the_files(world: World) -> None:
    patch = {"node_loss": {"off_after_s": 60}, "migrations": {"cluster": 9}}
    async with world.client() as client:
        body = (await client.patch(PATH, json=patch)).json()
        assert limits(body)["node_loss.off_after_s"] == 60
        cluster = world.state.cluster()
        assert migration_limits(cluster, MigrationLimits()) == MigrationLimits(cluster=9)
        await client.patch(PATH, json={"scheduler": {"cpu_overcommit": 1.5}})
        now = scheduler_settings(world.state.cluster(), SchedulerSettings())
        assert now == SchedulerSettings(cpu_overcommit=1.5)

        restored = (await client.patch(PATH, json={"node_loss": None, "migrations": None})).json()
    assert limits(restored)["node_loss.off_after_s"] == 30
    assert limits(restored)["migrations.cluster"] == MigrationLimits().cluster
    assert limits(restored)["scheduler.cpu_overcommit"] == 1.5


async def test_a_policy_is_one_of_its_choices(world: World) -> None:
    async with world.client() as client:
        body = (await client.patch(PATH, json={"scheduler": {"policy": "pack"}})).json()
        refused = await client.patch(PATH, json={"scheduler": {"policy": "unknown"}})
    (policy,) = (each for each in body["limits"] if each["name"] == "scheduler.policy")
    assert (policy["value"], policy["default"]) == ("pack", "spread")
    assert policy["choices"] == list(POLICY_NAMES)
    assert refused.status_code == 422
    assert refused.json()["errors"][0]["pointer"] == "/scheduler/policy"
    now = scheduler_settings(world.state.cluster(), SchedulerSettings())
    assert now.policy is PlacementPolicy.PACK


def test_a_policy_of_a_newer_release_does_not_count() -> None:
    newer = replace(CLUSTER, scheduler=PlacementLimits(policy=PlacementPolicy.UNKNOWN))
    assert scheduler_settings(newer, SchedulerSettings()) == SchedulerSettings()
    with pytest.raises(msgspec.ValidationError, match="must be one of spread, pack"):
        msgspec.convert({"policy": "best"}, SchedulerSettings)


async def test_every_fault_is_named_and_nothing_is_changed(world: World) -> None:
    patch = {"node_loss": {"silent_max": 1, "off_after": 3}, "migrations": {"cluster": 0}}
    before = world.state.cluster()
    async with world.client() as client:
        answer = await client.patch(PATH, json=patch)
    assert answer.status_code == 422
    assert {each["pointer"] for each in answer.json()["errors"]} == {
        "/node_loss/silent_max",
        "/node_loss/off_after",
        "/migrations/cluster",
    }
    assert world.state.cluster() == before


GROUPS = [
    {"node_labels": {"rack": "new", "gen": "3"}, "memory_reserve_mib": 1024},
    {"node_labels": {"rack": "new"}, "cpu_overcommit": 2.0, "memory_overcommit": 1.5},
]


async def test_groups_of_nodes_have_limits_of_their_own_everywhere(world: World) -> None:
    names = {"n1": {}, "n2": {"rack": "new"}, "n3": {"rack": "new", "gen": "3"}}
    for name, labels in names.items():
        node = world.state.nodes[world.join(name)].record
        world.state.put(replace(node, labels=labels), world.state.revision + 1)
    async with world.client() as client:
        patch = {"scheduler": {"cpu_overcommit": 3, "groups": GROUPS}}
        changed = await client.patch(PATH, json=patch)
        assert changed.is_success, changed.text
        shown = changed.json()["limit_groups"]
        rows = (await client.get("/api/v1/nodes?view=row")).json()["items"]
        summary = (await client.get("/api/v1/summary")).json()
        plan = (await client.post("/api/v1/placement-plans", json=new_vm(vcpus=4))).json()
        events = (await client.get("/api/v1/events?kind=cluster.settings_changed")).json()
        restored = (await client.patch(PATH, json={"scheduler": {"groups": None}})).json()
        after = (await client.get("/api/v1/nodes?view=row")).json()["items"]
    assert [each["node_labels"] for each in shown] == [each["node_labels"] for each in GROUPS]
    cpus, memory_mib = inventory().cpus, inventory().memory_mib
    assert [(row["vcpus"], row["memory_mib"]) for row in rows] == [
        (3 * cpus, memory_mib - 512),
        (2 * cpus, int((memory_mib - 512) * 1.5)),
        (3 * cpus, memory_mib - 1024),
    ]
    assert summary["room"]["vcpus"]["capacity"] == 8 * cpus
    spread = {each["node_name"]: each["scores"]["spread"] for each in plan["candidates"]}
    assert spread["n2"] == pytest.approx(1 - 4 / (2 * cpus))
    assert events["items"][0]["data"]["changed"]["scheduler.groups"][1]["cpu_overcommit"] == 2.0
    assert restored["limit_groups"] == []
    assert {row["vcpus"] for row in after} == {3 * cpus}


async def test_invalid_limit_group_is_refused_with_its_fault(world: World) -> None:
    groups = [
        {"node_labels": {}, "cpu_overcommit": 1},
        {"node_labels": {"rack": "new"}},
        {"node_labels": {"rack": "new", "gen": "3"}, "cpu_overcommit": 1},
        {"node_labels": {"rack": "old"}, "cpu_overcommit": 1000},
    ]
    async with world.client() as client:
        typed = await client.patch(PATH, json={"scheduler": {"groups": groups}})
        answer = await client.patch(PATH, json={"scheduler": {"groups": groups[:3]}})
        shown = (await client.get(PATH)).json()
    assert typed.json()["errors"][0]["pointer"] == "/scheduler/groups/3/cpu_overcommit"
    assert [(each["pointer"], each["code"]) for each in answer.json()["errors"]] == [
        ("/scheduler/groups/0/node_labels", "missing"),
        ("/scheduler/groups/1", "missing"),
        ("/scheduler/groups/2", "duplicate"),
    ]
    assert shown["limit_groups"] == []


def test_limit_groups_are_sent_and_shown(cli: Cli, api: FakeApi) -> None:
    answer = {"limit_groups": [GROUPS[1]]}
    api.on("PATCH", "cluster/settings", answer)
    group = "rack=new,gen=3:memory_reserve_mib=1024,scheduler.cpu_overcommit=1.5"
    assert cli.run("cluster", "settings", "--limit-group", group) == 0
    assert "rack=new: cpu_overcommit=2, memory_overcommit=1.5" in cli.stdout
    assert cli.run("cluster", "settings", "--no-limit-groups") == 0
    assert [each.json()["scheduler"]["groups"] for each in api.sent("PATCH")] == [
        [
            {
                "node_labels": {"rack": "new", "gen": "3"},
                "memory_reserve_mib": 1024,
                "cpu_overcommit": 1.5,
            }
        ],
        [],
    ]
    for wrong in ("rack=new", "rack=new:", ":cpu_overcommit=1", "rack:gen=1", "a=b:c=d:e=f"):
        assert cli.run("cluster", "settings", "--limit-group", wrong) == 2
