"""Tests rebalancing over the API: planned, accepted, refused, read again."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import HARDWARE_LEVEL, STORAGE_LEVEL
from tests.worlds.api.authorization_matrix import cluster
from tests.worlds.api.moves import V1, Cell
from tests.worlds.api.world import new_vm

RUNS = f"{V1}/rebalances"


@pytest.fixture
async def cell() -> Cell:
    cell = Cell()
    await cell.fill()
    return cell


async def test_dry_run_names_the_nodes_and_writes_nothing(cell: Cell) -> None:
    for number in range(3):
        made = await cell.post(f"{V1}/vms", new_vm(f"app-{number}", memory_mib=1024))
        cell.run(made.json()["target"], cell.node_id)
    revision = cell.state.revision

    answer = await cell.post(f"{RUNS}?dry_run=true", {"copy_disks": True})

    assert answer.status_code == 200, answer.text
    plan = answer.json()
    ways = {(move["source_name"], move["destination_name"]) for move in plan["moves"]}
    assert ways == {("n1", "n2")}
    assert plan["unevenness_after"] < plan["unevenness_before"]
    assert cell.state.revision == revision


async def test_run_is_an_operation_of_the_cluster_and_is_listed(cell: Cell) -> None:
    answer = await cell.post(RUNS, {"rules_only": True})

    assert answer.status_code == 202
    run = answer.json()
    assert (run["kind"], run["target_kind"]) == ("cluster.rebalance", "cluster")
    shown = await cell.get(f"{RUNS}/{run['id']}")
    assert (shown["order"]["rules_only"], shown["progress"]["percent"]) == (True, 0)
    assert [each["id"] for each in (await cell.get(RUNS))["items"]] == [run["id"]]
    audited = (await cell.get(f"{V1}/audit-records"))["items"]
    assert audited[-1]["action"] == "cluster.rebalance"


async def test_second_run_is_refused_but_a_repeated_request_and_a_plan_are_not(cell: Cell) -> None:
    async with cell.client() as client:
        first, again = [
            await client.post(RUNS, json={}, headers={"Idempotency-Key": "k"}) for _ in range(2)
        ]
    second = await cell.post(RUNS, {})

    assert again.json()["id"] == first.json()["id"]
    assert second.status_code == 409
    assert first.json()["id"] in second.json()["detail"]
    assert (await cell.post(f"{RUNS}?dry_run=true", {})).status_code == 200


@pytest.mark.parametrize("query", ["", "?dry_run=true"])
@pytest.mark.parametrize(
    ("body", "status", "words"),
    [
        ({"for_vm": "web-1", "rules_only": True}, 422, "cannot be combined"),
        ({"for_vm": "ghost"}, 404, "ghost"),
        ({"for_vm": "web-1"}, 409, "it is already placed"),
        ({"for_vm": "db-1"}, 409, "start it first"),
        ({"automatic": True}, 422, "automatic"),
    ],
)
async def test_bad_order_is_refused(
    cell: Cell, query: str, body: dict[str, Any], status: int, words: str
) -> None:
    answer = await cell.post(RUNS + query, body)

    assert (answer.status_code, words in answer.text) == (status, True), answer.text
    assert (await cell.get(RUNS))["items"] == []


@pytest.mark.parametrize("query", ["", "?dry_run=true"])
async def test_nothing_is_planned_before_the_upgrade_is_finalized(cell: Cell, query: str) -> None:
    record = cell.state.cluster()
    assert record is not None
    cell.state.put(replace(record, schema_level=HARDWARE_LEVEL), cell.state.revision)

    assert (await cell.post(RUNS + query, {})).json()["code"] == "upgrade_unfinished"


async def test_spare_capacity_can_be_given_up_once_the_upgrade_is_finalized(cell: Cell) -> None:
    record, body = cell.state.cluster(), {"use_spare_capacity": True}
    assert record is not None
    cell.state.put(replace(record, schema_level=STORAGE_LEVEL), cell.state.revision)
    assert (await cell.post(RUNS, body)).json()["code"] == "upgrade_unfinished"
    cell.state.put(record, cell.state.revision)

    run = (await cell.post(RUNS, body)).json()

    assert (await cell.get(f"{RUNS}/{run['id']}"))["order"]["use_spare_capacity"]


async def test_viewer_of_the_cluster_plans_and_a_tenants_admin_does_not() -> None:
    statuses = []
    for user in ("cell-viewer", "tenant-admin"):
        async with cluster().client(user) as client:
            statuses.append((await client.post(f"{RUNS}?dry_run=true", json={})).status_code)

    assert statuses == [200, 403]


async def test_vm_of_another_tenant_is_found_by_its_id_and_not_by_its_name() -> None:
    async with cluster().client("cell-viewer") as client:
        by_id, by_name = [
            await client.post(f"{RUNS}?dry_run=true", json={"for_vm": reference})
            for reference in (cluster().ids["blue"]["vm"], "blue-vm")
        ]

    assert "no capacity needs to be freed for 'blue-vm'" in by_id.text
    assert by_name.status_code == 404


async def test_tenant_sees_nothing_of_a_run() -> None:
    run_id = cluster().ids["cell"]["rebalance"]
    async with cluster().client("tenant-admin") as client:
        shown = await client.get(f"{V1}/operations/{run_id}")
        lists = [await client.get(f"{V1}/{each}") for each in ("operations", "events")]

    assert shown.status_code == 404
    assert [(each.status_code, run_id in each.text) for each in lists] == [(200, False)] * 2
