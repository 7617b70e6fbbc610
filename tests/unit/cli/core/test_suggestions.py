"""Tests that errors begin with their reason and suggest the nearest name."""

from __future__ import annotations

import json

import pytest

from controlplane.cli.core import name_lookup
from controlplane.cli.core.suggestions import nearest_names
from tests.worlds.cli.fake_api import (
    Cli,
    FakeApi,
    Reply,
    a_vm,
    listing,
    problem,
)
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]


MISSING = problem(404, "not_found", "there is no VM 'db1'", request_id="q-9")


@pytest.fixture(autouse=True)
def _no_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(name_lookup, "LIMIT_S", 60)
    monkeypatch.setattr(name_lookup, "CONNECT_TIMEOUT_S", 60)


def test_a_missing_vm_suggests_the_nearest_in_its_tenant(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms/db1", MISSING)
    api.on("GET", "vms?view=row", listing(a_vm("db-1"), a_vm("db-10"), a_vm("web-1")))

    assert cli.run("vm", "show", "db1", "--tenant", "shop") == 3

    assert cli.stderr == "error: there is no VM 'db1'. Did you mean db-1?\n  code: not_found\n"
    assert api.requests[-1].headers["x-novacron-tenant"] == "shop"


def test_json_errors_are_unchanged_and_need_no_lookup(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms/db1", MISSING)

    assert cli.run("vm", "show", "db1", "-o", "json") == 3

    assert json.loads(cli.stderr).items() >= MISSING.body.items()
    assert len(api.requests) == 1


def test_a_failed_lookup_leaves_the_error_unchanged(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms/db1", MISSING)
    api.on("GET", "vms?view=row", problem(503, "no_leader", retryable=True))

    assert cli.run("vm", "show", "db1") == 3
    assert cli.stderr == "error: there is no VM 'db1'\n  code: not_found\n"


def test_a_field_error_suggests_a_name(cli: Cli, api: FakeApi) -> None:
    message = "there is no flavor 'smal': see novacron flavor ls"
    field = {"pointer": "/flavor", "code": "unknown", "message": message}
    api.on("POST", "vms", problem(422, "validation", "the request is not valid", errors=[field]))
    api.on("GET", "flavors", listing({"name": "small"}))

    assert cli.run("vm", "create", "a", "--flavor", "smal") == 1
    assert cli.stderr.startswith("error: /flavor: there is no flavor 'smal'. Did you mean small?")


def test_an_error_of_a_proxy_shows_its_status(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms/a", Reply(b"blocked", 400))

    assert cli.run("vm", "show", "a") == 1
    assert cli.stderr == "error: Bad Request: blocked\n  status: 400\n"


@pytest.mark.parametrize(
    ("given", "near"),
    [("DB-1", ["db-1"]), ("db-3", ["db-1", "db-2"]), ("web-9", []), ("mail", []), ("db-1", [])],
)
def test_only_clearly_nearest_names_are_suggested(given: str, near: list[str]) -> None:
    assert nearest_names(given, ["db-1", "db-2", "web-1", "web-2", "web-3", "web-4"]) == near
