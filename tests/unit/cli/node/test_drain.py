"""Tests novacron node drain: what it leaves on the node, and nobody may forget."""

from __future__ import annotations

from typing import Any

import pytest

from tests.worlds.cli.fake_api import Cli, FakeApi, Reply, an_operation
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

DRAINED = an_operation("succeeded", "", kind="node.drain", target="node-2")
INCOMPLETE = {"title": "The drain is incomplete", "code": "drain_incomplete"}
PLAN = {"kind": "node.drain", "vms": [], "blocked": 0}
LEFT = "it runs unmanaged domains, which a drain does not move: billing."


def a_node(*running: str) -> dict[str, Any]:
    """Return n2 with two domains that are no VMs; only ``running`` ones take part of it."""
    loads = [{"name": name, "vcpus": 1, "memory_mib": 512} for name in (*running, "a-watched-vm")]
    node = {"id": "node-2", "name": "n2", "foreign_domains": ["billing", "old-test"]}
    return node | {"inventory": {"foreign_loads": loads}}


@pytest.mark.parametrize("words", [(), ("--dry-run",), ("--no-wait",), ("-o", "json")])
def test_a_drain_names_guests_that_it_leaves(
    cli: Cli, api: FakeApi, words: tuple[str, ...]
) -> None:
    api.on("POST", "nodes/n2/actions/drain", PLAN if words == ("--dry-run",) else Reply(DRAINED))
    api.on("GET", "nodes/n2", a_node("billing"))
    assert cli.run("node", "drain", "n2", *words) == 0
    assert f"do not power off n2 yet: {LEFT}" in cli.stderr


@pytest.mark.parametrize(("kind", "verb"), [("node", "drain"), ("vm", "migrate")])
def test_options_for_busy_guests_are_sent_and_their_result_is_shown(
    cli: Cli, api: FakeApi, kind: str, verb: str
) -> None:
    note = "throttled by up to 30%, 146 ms of downtime"
    api.on("POST", f"{kind}s/n2/actions/{verb}", Reply(DRAINED | {"notes": [note]}))
    api.on("GET", "nodes/n2" if kind == "node" else f"migrations/{DRAINED['id']}", {})
    assert cli.run(kind, verb, "n2", "--auto-converge", "--max-downtime-ms", "5000") == 0
    body = api.sent("POST")[0].json()
    assert (body["auto_converge"], body["max_downtime_ms"]) == (True, 5000)
    assert note in cli.stderr


def test_failed_drain_names_foreign_domains_that_it_leaves(cli: Cli, api: FakeApi) -> None:
    failed = an_operation("failed", "", kind="node.drain", target="node-2", error=INCOMPLETE)
    api.on("POST", "nodes/n2/actions/drain", Reply(failed))
    api.on("GET", "nodes/n2", a_node("billing"))
    assert cli.run("node", "drain", "n2") != 0
    assert LEFT in cli.stderr
    assert "The drain is incomplete" in cli.stderr


def test_drain_of_a_node_without_foreign_domains_prints_no_warning(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "nodes/n2/actions/drain", Reply(DRAINED))
    api.on("GET", "nodes/n2", a_node())
    assert cli.run("node", "drain", "n2") == 0
    assert cli.stdout == "n2 drained; it stays cordoned\n"
    assert "power off" not in cli.stderr


def test_drain_says_when_a_nodes_other_domains_are_unknown(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "nodes/n2/actions/drain", Reply(DRAINED))
    api.on("GET", "nodes/n2", Reply({"title": "Forbidden", "code": "forbidden"}, 403))
    assert cli.run("node", "drain", "n2") == 0
    assert "could not check n2 for unmanaged domains" in cli.stderr


def test_plan_calls_the_move_of_a_stopped_vm_a_move(cli: Cli, api: FakeApi) -> None:
    vms = [{"vm_name": "db", "action": "release", "node_name": "n2", "target_name": "n1"}]
    api.on("POST", "nodes/n2/actions/drain", PLAN | {"vms": vms})
    api.on("GET", "nodes/n2", {"id": "node-2", "name": "n2"})

    assert cli.run("node", "drain", "n2", "--dry-run") == 0
    assert "move (stopped)" in cli.stdout
