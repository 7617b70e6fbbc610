"""Tests self-tests over the API: planned, accepted, refused, read again."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.upgrade import STORAGE_LEVEL
from controlplane.features.selftest.services import plan
from shared.records.images import Image
from tests.worlds.api.moves import V1, Cell, cell

__all__ = ["cell"]

SELFTESTS = f"{V1}/selftests"


async def test_a_dry_run_names_the_destinations_and_writes_nothing(cell: Cell) -> None:
    revision = cell.state.revision

    answer = await cell.post(f"{SELFTESTS}?dry_run=true", {"nodes": ["n2"], "pools": ["default"]})

    (case,) = answer.json()["cases"]
    checks = {check["kind"]: check for check in case["checks"]}
    assert (case["node"], checks["migrate"]["destination"]) == ("n2", "n1")
    assert checks["backup"]["state"] == "skipped"
    assert cell.state.revision == revision


async def test_a_selftest_is_an_operation_with_a_report(cell: Cell) -> None:
    answer = await cell.post(SELFTESTS, {})

    assert answer.status_code == 202, answer.text
    report = await cell.get(f"{SELFTESTS}/{answer.json()['id']}")
    assert [node["name"] for node in report["nodes"]] == ["n1", "n2"]
    assert (await cell.get(SELFTESTS))["items"] == [report]
    assert (await cell.post(SELFTESTS, {})).json()["code"] == "state_conflict"
    assert len(list(cell.state.all_of(Image))) == 1


async def test_every_error_of_a_request_is_named_at_once(cell: Cell) -> None:
    body = {"nodes": ["n1", "n9"], "pools": ["nfs"], "target": "cellar"}

    answer = await cell.post(SELFTESTS, body)

    assert [error["pointer"] for error in answer.json()["errors"]] == [
        "/nodes/1",
        "/pools/0",
        "/target",
    ]
    assert list(cell.state.all_of(Image)) == []


async def test_too_many_cases_are_refused(cell: Cell, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "CASES_MAX", 1)

    (error,) = (await cell.post(SELFTESTS, {})).json()["errors"]

    assert error["message"].endswith("at most 1: select fewer nodes or pools")


@pytest.mark.parametrize("query", ["", "?dry_run=true"])
async def test_no_selftest_starts_before_the_upgrade_is_finalized(cell: Cell, query: str) -> None:
    record = cell.state.cluster()
    assert record is not None
    cell.state.put(replace(record, schema_level=STORAGE_LEVEL), cell.state.revision)

    assert (await cell.post(SELFTESTS + query, {})).json()["code"] == "upgrade_unfinished"
