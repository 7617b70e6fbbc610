"""novacron placement-rule."""

from __future__ import annotations

from tests.worlds.cli.fake_api import Cli, FakeApi, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

DMZ = {
    "id": "placement-rule-1",
    "name": "dmz",
    "expression": "node.labels.zone == 'dmz'",
    "message": "only the dmz",
}


def test_rules_are_added_listed_and_deleted(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "placement-rules", DMZ)
    api.on("GET", "placement-rules", listing(DMZ))
    api.on("GET", "placement-rules/dmz", DMZ)
    api.on("DELETE", "placement-rules/dmz", DMZ)
    add = ("placement-rule", "add", "dmz", DMZ["expression"], "--message", DMZ["message"])
    assert cli.run(*add) == 0
    assert cli.stdout == "dmz created: node.labels.zone == 'dmz'\n"
    sent = {name: DMZ[name] for name in ("name", "expression", "message")}
    assert api.sent("POST")[0].json() == sent
    assert cli.run("placement-rule", "ls") == 0
    assert cli.stdout.splitlines() == [
        "NAME   EXPRESSION                  MESSAGE",
        "dmz    node.labels.zone == 'dmz'   only the dmz",
    ]
    assert cli.run("placement-rule", "show", "dmz") == 0
    assert "Expression: node.labels.zone == 'dmz'" in cli.stdout
    assert cli.run("placement-rule", "rm", "dmz") == 0
    assert cli.stdout == "dmz deleted\n"


def test_an_expression_is_tried_on_each_node(cli: Cli, api: FakeApi) -> None:
    nodes = [
        {"node": "node-1", "node_name": "n1", "allows": True, "error": ""},
        {"node": "node-2", "node_name": "n2", "allows": False, "error": ""},
        {"node": "node-3", "node_name": "n3", "allows": False, "error": "divide by zero"},
    ]
    answers = {"vm": "vm-1", "vm_name": "web-1", "nodes": nodes}
    api.on("POST", "placement-rules/actions/check", answers)
    check = ("placement-rule", "check", "1 / 0 == 1", "--vm", "web-1")
    assert cli.run(*check) == 0
    assert api.sent("POST")[0].json() == {"expression": "1 / 0 == 1", "vm": "web-1"}
    assert cli.stdout.splitlines() == [
        "NODE   RESULT    DETAIL",
        "n1     allowed   -",
        "n2     refused   -",
        "n3     refused   the expression fails: divide by zero",
        "1 of 3 nodes could run web-1.",
    ]
    assert cli.run(*check, "-o", "name") == 0
    assert cli.stdout == "n1\n"
