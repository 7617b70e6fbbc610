"""Tests what `novacron cluster shutdown` and `start` tell a script."""

from __future__ import annotations

from typing import Any

import pytest

from tests.worlds.cli.fake_api import Cli, FakeApi, problem
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.cli.views import CLUSTER

__all__ = ["api", "cell", "cli"]

SAFE = "the machines can be switched off"
NO_LEADER = problem(503, "no_leader", "the cluster has no leader at the moment")


def shown(state: str, **fields: Any) -> dict[str, Any]:
    return {**CLUSTER, "shutdown": {"state": state, "deadline_s": 10, **fields}}


@pytest.mark.parametrize(
    ("later", "status", "text"),
    [
        ([shown("stopping"), NO_LEADER, shown("down")], 0, SAFE),
        ([shown("incomplete", concerns=["VM db is still running"])], 9, "VM db is still running"),
        ([shown("a newer state")], 9, "may do harm"),
        ([shown("starting")], 4, "do not switch it off"),
        ([CLUSTER], 4, "do not switch it off"),
        ([NO_LEADER], 6, "has not confirmed"),
    ],
)
def test_shutdown_says_safe_only_when_the_leader_does(
    cli: Cli, api: FakeApi, later: list[Any], status: int, text: str
) -> None:
    api.on("POST", "cluster/actions/shutdown", shown("stopping", guests=2))
    api.on("GET", "cluster", *later)

    assert cli.run("cluster", "shutdown", "--yes", "--deadline", "10s") == status

    assert text in cli.stdout + cli.stderr
    assert (SAFE in cli.stdout + cli.stderr) == (status == 0)


def test_shutdown_needs_a_confirmation_but_its_dry_run_does_not(cli: Cli, api: FakeApi) -> None:
    assert cli.run("cluster", "shutdown") == 2
    assert not api.requests

    api.on("POST", "cluster/actions/shutdown", {"guests": 3, "run": "roll-1", "concerns": ["x"]})
    assert cli.run("cluster", "shutdown", "--dry-run") == 0
    assert cli.stdout.splitlines() == [
        "Guests that would be shut down: 3",
        "Maintenance run that would be cancelled: roll-1",
        "Warning: x",
    ]


def test_start_waits_until_vms_may_start(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "cluster/actions/start", shown("starting", left_s=60))
    api.on("GET", "cluster", shown("starting"), {**CLUSTER, "nodes": {"ready": 2, "silent": 1}})

    assert cli.run("cluster", "start", "--wait-for-nodes", "1m") == 0

    assert "the cluster is started" in cli.stdout
    assert "Unreachable nodes: 1" in cli.stdout


def test_status_shows_the_shutdown(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "cluster", shown("stopping", guests=2, left_s=7))

    assert cli.run("cluster", "status") == 0

    assert "guests still running: 2, power-off in 7 s" in cli.stdout
