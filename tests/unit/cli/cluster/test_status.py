"""Tests `novacron status`: one screen for people, the API's answer for programs."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest

from tests.worlds.cli.fake_api import NOW, Cli, FakeApi
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.cli.status import SUMMARY

__all__ = ["api", "cell", "cli"]


@pytest.fixture(autouse=True)
def administrator(api: FakeApi) -> None:
    api.on("GET", "me", {"permissions": ["cluster:read"]})


def findings(count: int) -> dict[str, Any]:
    bad = {"verdict": "failed", "subject": "VM web-1", "detail": "has crashed"}
    return {"items": [bad] * count + [{"verdict": "well", "subject": "leader"}]}


def fields(cli: Cli) -> dict[str, str]:
    """Return the first line of each labelled value."""
    lines = (line for line in cli.stdout.splitlines() if not line.startswith(" "))
    return {label: value.strip() for label, _, value in (line.partition(":") for line in lines)}


def test_the_cell_is_on_one_screen(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "summary", SUMMARY)
    api.on("GET", "findings", findings(9))

    assert cli.run("status") == 0

    assert fields(cli) == {
        "VMs": "5 running, 2 pending; 2 not in the desired state",
        "Operations": "1 in progress, 2 failed in the last day",
        "Nodes": "3 ready, 1 unreachable",
        "CPU": "12 of 48 vCPUs allocated to VMs",
        "Memory": "10 GiB of 12 GiB allocated to VMs",
        "Storage": "san (shared): 400 of 500 GiB free",
        "Largest VM that fits": "4 vCPUs, 2 GiB, on n2",
        "Tolerates node failure": "no: VMs of n1, n3 could not all start elsewhere",
        "Problems": "failed: VM web-1: has crashed",
    }
    assert "and 4 more" in cli.stdout
    assert len(cli.stdout.splitlines()) < 24


def test_programs_get_the_apis_answer(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "summary", SUMMARY)

    assert cli.run("status", "-o", "json") == 0
    assert json.loads(cli.stdout) == SUMMARY
    assert len(api.requests) == 2


@pytest.mark.parametrize(
    ("can_lose", "cannot", "says"),
    [
        (True, [], "yes"),
        (False, [], "no: there is no other node"),
        (None, [], "unknown: the cluster is too large"),
    ],
)
def test_status_says_whether_any_node_can_fail(
    cli: Cli, api: FakeApi, can_lose: bool | None, cannot: list[str], says: str
) -> None:
    api.on("GET", "summary", {**SUMMARY, "can_lose_any_node": can_lose, "cannot_lose": cannot})
    api.on("GET", "findings", findings(0))

    assert cli.run("status") == 0
    assert fields(cli)["Tolerates node failure"].startswith(says)
    assert fields(cli)["Problems"] == "none"


def test_a_tenants_user_sees_their_vms(cli: Cli, api: FakeApi) -> None:
    hidden = dict.fromkeys(("nodes", "room", "largest_vm", "can_lose_any_node"))
    api.on("GET", "summary", {**SUMMARY, **hidden, "cannot_lose": []})
    api.on("GET", "findings", findings(0))

    assert cli.run("status") == 0
    assert set(fields(cli)) == {"VMs", "Operations", "Problems"}


def test_an_older_replica_is_named_as_the_reason(cli: Cli, api: FakeApi) -> None:
    assert cli.run("status") == 1
    assert "runs a release before 0.5" in cli.stderr
    assert "novacron cluster status" in cli.stderr


def test_cluster_status_says_how_old_the_last_backup_is(cli: Cli, api: FakeApi) -> None:
    at = NOW - timedelta(hours=5, minutes=30)
    cluster = {"id": "cluster-1", "backed_up_at": at.isoformat(), "backup_interval_s": 720}
    api.on("GET", "cluster", cluster)

    assert cli.run("cluster", "status") == 0

    assert fields(cli)["Last backup"].endswith("(5h ago); changes are backed up every 12 min")
