"""Tests novacron node power."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.worlds.cli.fake_api import Cli, FakeApi, an_operation
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

IPMI = "fence_ipmilan,address=10.0.0.11,user=admin,cipher=17"
DEVICE = {
    "agent": "fence_ipmilan",
    "address": "10.0.0.11",
    "user": "admin",
    "options": {"cipher": "17"},
    "has_password": True,
}


def node(**power: Any) -> dict[str, Any]:
    return {"id": "node-1", "name": "n1", "power": {"devices": [DEVICE], **power}}


def test_devices_are_set_with_passwords_from_a_file(cli: Cli, api: FakeApi, tmp_path: Path) -> None:
    api.on("PUT", "nodes/n1/power", node())
    file, certificate = tmp_path / "passwords", tmp_path / "ca.pem"
    file.write_text("one\n\n")
    certificate.write_text("PEM")
    redfish = f"fence_redfish,address=bmc,port=8443,plug=/redfish/v1/Systems/1,ca={certificate}"
    options = ("--device", IPMI, "--device", f"{redfish},group=2", "--no-return")
    assert cli.run("node", "power", "set", "n1", *options, "--password-file", str(file)) == 0
    assert cli.stdout == "power devices of n1 set\n"

    sent = api.sent("PUT")[0].json()
    assert sent["on_again"] is False
    first, second = sent["devices"]
    assert first["password"] == "one"
    assert first["options"] == {"cipher": "17"}
    assert second["password"] is None
    assert (second["port"], second["group"]) == (8443, 2)
    assert second["options"] == {"ca": "PEM"}


@pytest.mark.parametrize(
    ("device", "expected"),
    [
        ("fence_ipmilan", "lacks the address"),
        ("fence_ipmilan,address", "is not of the form key=value"),
        ("fence_ipmilan,address=a,port=x", "port must be a number"),
        ("fence_ipmilan,address=a,address=b", "address is given twice"),
        ("fence_ipmilan,address=a,password=b", "omit the password"),
        ("fence_redfish,address=a,ca=/no/such/file", "there is no such file"),
    ],
)
def test_a_wrong_device_is_refused_before_anything_is_sent(
    cli: Cli, api: FakeApi, device: str, expected: str
) -> None:
    assert cli.run("node", "power", "set", "n1", "--device", device) == 2
    assert expected in cli.stderr
    assert api.requests == []


def test_each_device_needs_its_password(cli: Cli, tmp_path: Path) -> None:
    file = tmp_path / "passwords"
    file.write_text("one\ntwo\n")
    command = ("node", "power", "set", "n1", "--device", IPMI)
    assert cli.run(*command, "--password-file", str(file)) == 2
    assert "has 2 lines: expected one password" in cli.stderr
    assert cli.run(*command) == 2
    assert "--password-file" in cli.stderr


def test_a_node_says_which_replica_cannot_fence_it(cli: Cli, api: FakeApi) -> None:
    fault = {"replica": "r2", "why": "wrong password"}
    power = node(faults=[fault])["power"]
    api.on("GET", "nodes/n1/power", power)
    api.on("GET", "nodes/n1", node(faults=[fault]))
    for command in (("node", "power", "show", "n1"), ("node", "show", "n1")):
        assert cli.run(*command) == 0
        assert "not by r2: wrong password" in cli.stdout
        assert "mapping not verified" in cli.stdout


@pytest.mark.parametrize(
    ("says_on", "word", "detail"),
    [
        (False, "no", "no: fence_ipmilan at 10.0.0.11 reports that the node is off"),
        (None, "not yet", 'has not reported "on" while the node was connected'),
        (True, "yes", "yes"),
    ],
)
def test_a_node_can_be_fenced_once_its_device_has_said_on(
    cli: Cli, api: FakeApi, says_on: bool | None, word: str, detail: str
) -> None:
    power = {"devices": [{**DEVICE, "says_on": says_on}]}
    api.on("GET", "nodes/n1/power", power)
    assert cli.run("node", "power", "show", "n1") == 0
    assert detail in cli.stdout
    row = {"id": "node-1", "name": "n1", "has_power": True, "power_says_on": says_on}
    api.on("GET", "nodes?view=row", {"items": [row]})
    assert cli.run("node", "ls") == 0
    assert f" {word} " in cli.stdout


def test_devices_are_removed(cli: Cli, api: FakeApi) -> None:
    api.on("DELETE", "nodes/n1/power", {"id": "node-1", "name": "n1"})
    assert cli.run("node", "power", "rm", "n1", "--yes") == 0
    assert cli.stdout == "power devices of n1 removed\n"


def test_a_test_of_the_devices_has_to_be_asked_for_by_off(cli: Cli, api: FakeApi) -> None:
    api.on("POST", "nodes/n1/actions/test-power", an_operation(kind="node.power_test"))
    api.on("GET", "operations/op-1", an_operation("succeeded", "", kind="node.power_test"))
    assert cli.run("node", "power", "test", "n1") == 2
    assert api.requests == []
    assert cli.run("node", "power", "test", "n1", "--off") == 0
    assert cli.stdout == "power devices of n1 verified; the node is booting\n"
