"""Tests that tables made from short rows show the same as those made from whole objects."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import SetCordon, SetNodeState
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.sagas.migrate import MIGRATION
from shared.model import Node, NodeState, Vm
from shared.parts.adoption import Adoption, AdoptionStage
from shared.parts.node_power import NodeOff, NodePower, OffProof, PowerDevice, PowerFault
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN, SYSTEM, World
from tests.worlds.cli.fake_api import Cli, FakeApi, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

DEVICE = PowerDevice(agent="fence_ipmilan", address="10.0.0.13")


def put(world: World, record: Vm | Node) -> None:
    revision = world.state.revision + 1
    world.state.put(record, revision)
    world.state.advanced(revision)


def change_node(world: World, node_id: str, **changes: Any) -> None:
    put(world, replace(world.state.nodes[node_id].record, **changes))


@pytest.fixture
def world() -> World:
    """Return a cluster with a VM and a node in each state that a table names."""
    world = World()
    nodes = [world.join(f"n{number}") for number in range(6)]
    vms = [
        running_vm(world.ids.new("vm"), number, node_id, f"boot-n{number}", BORN)
        for number, node_id in enumerate([*nodes, nodes[0], nodes[0]])
    ]
    vms[0] = replace(vms[0], adoption=Adoption(stage=AdoptionStage.WATCHED))
    vms[1] = replace(vms[1], adoption=Adoption(stage=AdoptionStage.MANAGED))
    vms[2] = replace(vms[2], status=replace(vms[2].status, addresses=("10.0.4.17", "10.0.4.18")))
    vms[7] = replace(vms[7], status=replace(vms[7].status, node="node-gone"))
    for vm in vms:
        put(world, vm)
    migration = RequestMigration(
        vm_id=vms[6].id,
        destination=None,
        steps=MIGRATION.names,
        no_return=MIGRATION.no_return,
        by=SYSTEM,
    )
    world.apply(migration)
    for node_id in nodes[3:5]:
        world.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=SYSTEM))
    change_node(world, nodes[4], off=NodeOff(at=BORN, by="ada", proof=OffProof.PERSON))
    change_node(world, nodes[5], inventory=None)
    world.apply(SetCordon(node_id=nodes[1], cordoned=True, reason="", by=SYSTEM))
    change_node(world, nodes[2], power=NodePower(devices=(DEVICE,)))
    return world


async def answers(world: World, path: str) -> tuple[Any, Any]:
    """Return a list in rows, and the list of the whole objects."""
    async with world.client() as client:
        rows = (await client.get(f"/api/v1/{path}?view=row")).json()
        return rows, (await client.get(f"/api/v1/{path}")).json()


@pytest.mark.parametrize(("noun", "path"), [("vm", "vms"), ("node", "nodes")])
async def test_ls_prints_the_same_from_short_rows_as_from_whole_objects(
    world: World,
    cli: Cli,
    api: FakeApi,
    noun: str,
    path: str,
) -> None:
    rows, whole = await answers(world, path)
    api.on("GET", path, whole)
    printed = []
    for form in ("table", "name", "json"):
        assert cli.run(noun, "ls", "-o", form) == 0
        printed.append(cli.stdout)
    assert len(set(printed[0].splitlines())) == len(whole["items"]) + 1
    api.on("GET", f"{path}?view=row", rows)
    before = len(api.requests)
    for form, expected in zip(("table", "name", "json"), printed, strict=True):
        assert cli.run(noun, "ls", "-o", form) == 0
        assert cli.stdout == expected
    views = ["view" in request.query for request in api.requests[before:]]
    assert views == [True, True, False], "JSON is the API's own answer"


async def test_a_node_whose_devices_fail_is_listed_whole(
    world: World,
    cli: Cli,
    api: FakeApi,
) -> None:
    faults = (PowerFault(replica="r2", why="no route", since=BORN),)
    change_node(world, min(world.state.nodes), power=NodePower(devices=(DEVICE,), faults=faults))
    rows, whole = await answers(world, "nodes")
    api.on("GET", "nodes", whole)
    api.on("GET", "nodes?view=row", rows)
    assert cli.run("node", "ls") == 0
    assert "not by r2" in cli.stdout


def test_ls_shows_a_refused_filter_without_a_second_request(cli: Cli, api: FakeApi) -> None:
    fault = {"pointer": "/phase", "code": "not_allowed", "message": "must be a phase"}
    refused = problem(422, "validation", "the request is not valid", errors=[fault])
    api.on("GET", "vms?view=row", refused)
    assert cli.run("vm", "ls", "--phase", "Flying") != 0
    assert "must be a phase" in cli.stderr
    assert len(api.requests) == 1
