"""Tests `novacron node rm`, and its list of what goes with a lost node."""

from __future__ import annotations

from tests.worlds.cli.fake_api import Cli, FakeApi, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

N2 = {"id": "node-2", "name": "n2"}
PLAN = {
    "kind": "node.remove_lost",
    "vms": [{"vm_name": "web-1", "action": "delete"}, {"vm_name": "db-1", "action": "move"}],
    "losses": [{"kind": "disk", "name": "web-1/root", "pool": "default", "size_gib": 20}],
}


def test_a_lost_node_is_removed_after_a_list_and_a_question(cli: Cli, api: FakeApi) -> None:
    api.on("DELETE", "nodes/n2", PLAN, N2)
    api.on("GET", "nodes/node-2", N2, problem(404, "not_found", "there is no node node-2"))
    assert cli.run("node", "rm", "--lost", "n2", "--yes") == 0
    assert cli.stdout == "n2 removed\n"
    for part in ("will be deleted: web-1", "other nodes: db-1", "web-1/root   default   20 GiB"):
        assert part in cli.stderr
    assert [each.query for each in api.sent("DELETE")] == [
        {"lost": ["true"], "dry_run": ["true"]},
        {"lost": ["true"]},
    ]


def test_without_a_yes_nothing_is_removed(cli: Cli, api: FakeApi) -> None:
    api.on("DELETE", "nodes/n2", PLAN)
    assert cli.run("node", "rm", "--lost", "n2") != 0
    assert cli.run("node", "rm", "--lost", "n2", "--dry-run") == 0
    assert "web-1/root" in cli.stdout
    assert all("dry_run" in each.query for each in api.sent("DELETE"))


def test_an_empty_node_needs_no_list(cli: Cli, api: FakeApi) -> None:
    api.on("DELETE", "nodes/n2", N2)
    assert cli.run("node", "rm", "n2", "--yes") == 0
    assert not cli.stderr
    assert ["dry_run" in each.query for each in api.sent("DELETE")] == [True, False]
