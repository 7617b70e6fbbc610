"""Tests `novacron doctor`: the control plane's findings, and the ports as seen from here."""

from __future__ import annotations

import json
from datetime import datetime, timedelta
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.closed_port import closed_port
from tests.worlds.cli.fake_api import NOW, Cli, FakeApi, FakeTerminal, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli", "closed_port"]

AT = "2026-11-20T12:00:00Z"
CRASH = {
    "verdict": "failed",
    "code": "vm_crashed",
    "subject": "VM web-1",
    "subject_kind": "vm",
    "subject_id": "vm-1",
    "count": 1,
    "detail": "has crashed 3 times in a row",
    "remedy": "novacron vm logs web-1",
    "since": "2026-11-20T11:58:00Z",
}
WELL = {"verdict": "well", "code": "leader", "subject": "leader", "detail": "r1 leads"}


class Later(FakeTerminal):
    """The terminal of a time at which the cell's certificates have ended."""

    def now(self) -> datetime:
        return NOW + timedelta(days=36500)


@pytest.fixture(autouse=True)
def administrator(api: FakeApi) -> None:
    api.on("GET", "me", {"permissions": ["cluster:read"]})


def a_cluster(api: FakeApi, agent_port: int | None = None) -> dict[str, Any]:
    """Return a cluster whose only replica is the fake API itself."""
    port = agent_port or urlsplit(api.url).port
    replica = {"name": "r1", "url": api.url, "agent_address": f"127.0.0.1:{port}"}
    return {"id": "cluster-1", "replicas": [replica]}


def test_findings_are_shown_with_their_time_and_remedy(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "findings", {"at": AT, "items": [CRASH, WELL]})
    api.on("GET", "cluster", a_cluster(api))

    assert cli.run("doctor") == 1

    first, remedy, second, api_port, agents_port = cli.stdout.splitlines()
    assert first.split(maxsplit=1) == [
        "failed",
        "VM web-1: has crashed 3 times in a row (since 2026-11-20T11:58:00Z)",
    ]
    assert remedy.strip() == "novacron vm logs web-1"
    assert second.split(maxsplit=1) == ["ok", "leader: r1 leads"]
    assert api_port.startswith("ok      replica r1: responds at 127.0.0.1:")
    assert agents_port.startswith("ok      replica r1: accepts agents")


def test_pages_of_the_manual_are_named_with_their_address(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "findings", {"at": AT, "items": [{**CRASH, "remedy": "see docs/backup.md"}]})
    api.on("GET", "cluster", a_cluster(api))
    cli.run("doctor")
    assert f"see docs/backup.md <{cli.api.url}/docs/backup.md>\n" in cli.stdout


def test_scripts_find_what_they_found_before_and_the_codes(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "findings", {"at": AT, "items": [WELL]})
    api.on("GET", "cluster", a_cluster(api))

    assert cli.run("doctor", "-o", "json") == 0

    findings = json.loads(cli.stdout)["findings"]
    assert findings[0].items() >= {"verdict": "ok", "subject": "leader", "code": "leader"}.items()
    assert [each["code"] for each in findings[1:]] == ["api_port", "agents_port"]


def test_a_port_that_is_closed_from_here_is_told(cli: Cli, api: FakeApi, closed_port: int) -> None:
    api.on("GET", "findings", {"at": AT, "items": [WELL]})
    api.on("GET", "cluster", a_cluster(api, closed_port))

    assert cli.run("doctor") == 0

    assert f"warning replica r1: cannot connect to 127.0.0.1:{closed_port}" in cli.stdout
    assert "agents need this port" in cli.stdout


def test_a_tenants_user_gets_findings_without_ports(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "findings", {"at": AT, "items": [CRASH]})
    api.on("GET", "cluster", problem(403, "forbidden"))

    assert cli.run("doctor") == 1
    assert len(cli.stdout.splitlines()) == 2


def test_a_replica_of_an_older_release_is_told_plainly(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "cluster", a_cluster(api))

    assert cli.run("doctor") == 1

    assert "this replica runs a release before 0.5" in cli.stdout
    assert "connect to an upgraded replica" in cli.stdout
    assert "accepts agents" in cli.stdout


def test_a_clock_that_is_wrong_here_is_told(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "findings", {"at": "2026-11-20T12:05:00Z", "items": [WELL]})
    api.on("GET", "cluster", a_cluster(api))

    assert cli.run("doctor") == 0
    assert "this machine's clock differs by 300 s" in cli.stdout


def test_a_certificate_is_reported_once(cli: Cli, api: FakeApi) -> None:
    ended = {**CRASH, "code": "replica_certificate_expired", "subject_id": "r1"}
    at = Later().now().isoformat()
    api.on("GET", "cluster", a_cluster(api))
    api.on("GET", "findings", {"at": at, "items": [ended]}, {"at": at, "items": []})

    for others in (["api_port", "agents_port"], ["agents_port"]):
        assert cli.run("doctor", "-o", "json", terminal=Later()) == 1
        codes = [each["code"] for each in json.loads(cli.stdout)["findings"]]
        assert codes == ["replica_certificate_expired", *others]
