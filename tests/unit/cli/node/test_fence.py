"""Tests `novacron node fence`, `cordon --hands-off`, and where users see why a node is still on."""

from __future__ import annotations

import json
from typing import Any

from tests.worlds.cli.fake_api import Cli, FakeApi, an_operation, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

WHY = "3 of 5 nodes are silent at once, which looks like a fault of the network"
FENCE = "nodes/n1/actions/fence"


def fencing(state: str = "succeeded", **details: Any) -> dict[str, Any]:
    return an_operation(state, "", kind="node.fence", details={"type": "fence", **details})


def test_fencing_asks_first_and_waits_for_the_devices(cli: Cli, api: FakeApi) -> None:
    api.on("POST", FENCE, an_operation(kind="node.fence"))
    api.on("GET", "operations/op-1", fencing())

    assert cli.run("node", "fence", "n1") == 2
    assert "Power off n1, including any VMs still running there?" in cli.stderr
    assert [each.query for each in api.requests] == [{"dry_run": ["true"]}]

    assert cli.run("node", "fence", "n1", "--yes") == 0
    assert cli.stdout == "n1 was powered off\n"


def test_a_node_that_stays_on_is_an_error(cli: Cli, api: FakeApi) -> None:
    api.on("POST", FENCE, an_operation(kind="node.fence"))
    api.on("GET", "operations/op-1", fencing(over="192.0.2.50 refuses the password"))

    assert cli.run("node", "fence", "n1", "--yes") == 1
    assert cli.stdout == ""
    assert "192.0.2.50 refuses the password" in cli.stderr
    assert cli.run("node", "fence", "n1", "--yes", "-o", "json") == 1


def test_each_node_is_asked_for(cli: Cli, api: FakeApi) -> None:
    api.on("POST", FENCE, problem(409, "state_conflict", "node 'n1' is connected"))
    api.on("POST", "nodes/n2/actions/fence", an_operation(kind="node.fence"))
    api.on("GET", "operations/op-1", fencing())

    assert cli.run("node", "fence", "n1", "n2", "--yes") != 0
    assert cli.stdout == "n2 was powered off\n"
    assert "node 'n1' is connected" in cli.stderr


def test_a_cordon_says_hands_off_only_when_asked(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "nodes/n1/actions/cordon", {"id": "node-1", "name": "n1"})

    assert cli.run("node", "cordon", "n1") == 0
    assert cli.run("node", "cordon", "n1", "--hands-off", "--reason", "new disks") == 0

    assert [json.loads(request.body) for request in api.requests] == [
        {"reason": ""},
        {"reason": "new disks", "hands_off": True},
    ]


def test_a_silent_node_shows_why_it_is_not_switched_off(cli: Cli, api: FakeApi) -> None:
    node = {"id": "node-1", "name": "n1", "state": "silent", "cordoned": True, "hands_off": True}
    node["left_at"] = "2026-11-01T12:00:00Z"
    api.on("GET", "nodes/n1", node | {"not_switched_off": {"code": "many_silent", "why": WHY}})
    api.on("GET", "cluster", {"id": "c", "not_switched_off": [{"node": "n1", "why": WHY}]})

    assert cli.run("node", "show", "n1") == 0
    assert "Not fenced" in cli.stdout
    assert "cordoned, fencing disabled" in cli.stdout
    assert "stopped at 2026-11-01" in cli.stdout
    assert cli.run("cluster", "status") == 0
    assert f"n1: {WHY}"[:40] in cli.stdout
