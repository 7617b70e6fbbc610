"""Tests maintenance runs over the API: selected, planned, refused, shown and deleted."""

from __future__ import annotations

import json

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.api import stream
from controlplane.commands.node.maintenance import put_mark
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.upgrade import REVIEW_LEVEL
from controlplane.features.maintenance.commands.stages import BeginNode
from shared.model import NodeState
from shared.parts.cluster.maintenance import UpdateStage
from shared.parts.inventory import ForeignLoad
from shared.records.idempotency import IdempotencyRecord
from tests.worlds.api.moves import FACTS
from tests.worlds.api.object_frames import leave, objects
from tests.worlds.api.stream_reader import Reader
from tests.worlds.api.world import SYSTEM, World, new_vm

START, PLAN = "POST maintenance-runs", "POST maintenance-runs?dry_run=true"
RUN = "maintenance-runs/roll-1"
TERMINAL = "the-secret-of-this-terminal"


class SetStage(Struct):
    node_id: str
    stage: UpdateStage

    def decide(self, transaction):
        put_mark(transaction, self.node_id, stage=self.stage)


@pytest.fixture
def world() -> World:
    world = World()
    world.join("n1", migration=FACTS)
    world.join("n2", migration=FACTS, needs_reboot=True)
    return world


def node_id(world: World, name: str) -> str:
    return next(key for key, node in world.state.nodes.items() if node.record.name == name)


async def run_vm(world: World, name: str, node: str, **spec: object) -> None:
    world.run((await world.call("POST vms", new_vm(name, **spec)))["target"], node_id(world, node))


async def test_dry_run_shows_order_migrations_and_skipped_nodes_and_writes_nothing(world):
    world.apply(SetNodeState(node_id=world.join("n3"), state=NodeState.SILENT, by=SYSTEM))
    await run_vm(world, "web", "n1", memory_mib=512)
    revision = world.state.revision

    plan = await world.call(PLAN, {"all": True}, 200)

    assert [(turn["name"], turn["migrations"]) for turn in plan["nodes"]] == [("n2", 0), ("n1", 1)]
    assert [(vm["name"], vm["destination"]) for vm in plan["nodes"][1]["moves"]] == [("web", "n2")]
    assert plan["copy_gib"] == 0.5
    assert [(n["name"], n["detail"]) for n in plan["skipped"]] == [("n3", "it is unreachable")]
    assert world.state.revision == revision
    run = await world.call(START, {"all": True}, 201)
    assert [node["outcome"] for node in run["nodes"]] == ["pending", "pending", "skipped"]


async def test_needs_reboot_narrows_a_selection(world):
    plan = await world.call(PLAN, {"labels": {"zone": "a"}, "needs_reboot": True})

    assert [turn["name"] for turn in plan["nodes"]] == ["n2"]
    none = {"nodes": ["n1"], "needs_reboot": True}
    assert await world.errors(START, none) == {"/needs_reboot": "not_found"}
    rows = (await world.call("GET nodes?view=row"))["items"]
    assert {row["name"]: row["needs_reboot"] for row in rows} == {"n1": False, "n2": True}


async def test_all_errors_of_a_request_come_at_once_with_the_nearest_values(world):
    body = {"nodes": ["n11"], "labels": {"zone": "b"}, "all": True, "has_check": True}

    refused = await world.call(START, body | {"until": "2001-01-01T00:00:00Z"}, 422)

    messages = {error["pointer"]: error["message"] for error in refused["errors"]}
    assert messages.keys() == {"/nodes", "/labels", "/all", "/until", "/terminal"}
    assert "did you mean n1?" in messages["/nodes"]
    assert "did you mean zone=a?" in messages["/labels"]
    assert await world.errors(START, {}) == {"/all": "required"}


async def test_all_reasons_against_a_run_are_one_conflict(world):
    world.join("n3", foreign_loads=(ForeignLoad(name="old", vcpus=1, memory_mib=3000),))
    await world.call(START, {"nodes": ["n2"]})
    for name in ("n1", "n2"):
        await run_vm(world, f"big-{name}", name, memory_mib=2048)

    refused = await world.call(START, {"all": True}, 409)

    assert refused["code"] == "state_conflict"
    found = {(error["pointer"], error["code"]) for error in refused["errors"]}
    assert found >= {("", "not_now"), ("/nodes/n1", "capacity"), ("/nodes/n3", "unmanaged_domain")}
    assert (await world.call(PLAN, {"all": True}, 409))["errors"] == refused["errors"]


async def test_run_that_would_skip_every_node_is_refused(world):
    stored = world.state.nodes[node_id(world, "n1")]
    world.state.put(replace(stored.record, address="127.0.0.1"), stored.revision)

    (error,) = (await world.call(START, {"nodes": ["n1"]}, 409))["errors"]

    assert "etcd would lose its quorum" in error["message"]


async def test_run_waits_for_the_end_of_an_upgrade(world):
    (stored,) = world.state.clusters.values()
    world.state.put(replace(stored.record, schema_level=REVIEW_LEVEL - 1), stored.revision)

    assert (await world.call(START, {"all": True}, 409))["code"] == "upgrade_unfinished"


async def test_repeated_start_returns_the_same_run(world):
    key = {"Idempotency-Key": "k" * 20}
    first = await world.call(START, {"all": True}, **key)

    assert (await world.call(START, {"all": True}, **key))["id"] == first["id"]


async def test_terminal_is_shown_nowhere_and_renewals_leave_no_records(world):
    run = await world.call(START, {"all": True, "has_command": True, "terminal": TERMINAL})
    entries = world.state.last_seq

    lease = {"terminal": TERMINAL, "ends": True}
    ended = await world.call(f"POST {RUN}/actions/renew", lease, **{"Idempotency-Key": "k" * 20})

    assert (world.state.last_seq, world.state.count(IdempotencyRecord)) == (entries, 0)
    assert "--resume roll-1" in ended["advice"]
    await world.call(f"POST {RUN}/actions/resume", {"terminal": f"{TERMINAL}-2"})
    await world.call(f"POST {RUN}/actions/renew", lease, 409)
    paths = ("maintenance-runs", "events", "audit-records")
    shown = json.dumps([run, *[await world.call(f"GET {path}") for path in paths]])
    assert "maintenance_run.resume" in shown
    assert TERMINAL not in shown


async def test_stream_shows_a_nodes_stage_in_the_run_and_in_the_node(world, monkeypatch):
    monkeypatch.setattr(stream, "GROUP_S", 0.0)
    run, n1 = await world.call(START, {"nodes": ["n1"]}), node_id(world, "n1")
    world.apply(BeginNode(run_id=run["id"], node_id=n1, had={}))
    reader = Reader(world, "objects=maintenance-run&objects=node")
    await reader.frames()

    world.apply(SetStage(n1, UpdateStage.READY))

    rows = objects(await reader.frames())
    await leave(reader)
    assert rows[run["id"]]["nodes"][0]["stage"] == rows[n1]["maintenance"]["stage"] == "ready"


async def test_only_a_run_that_has_ended_is_deleted(world):
    await world.call(START, {"all": True})
    await world.call(f"DELETE {RUN}", None, 409)
    stray = {"repeat": ["n1"], "accept": ["n9"]}
    assert (await world.errors(f"POST {RUN}/actions/resume", stray)).keys() == {
        "/repeat/0",
        "/accept/0",
    }

    assert (await world.call(f"POST {RUN}/actions/cancel"))["state"] == "cancelled"
    await world.call(f"DELETE {RUN}")

    assert not (await world.call("GET maintenance-runs"))["items"]
