"""Tests `novacron vm nic` and `novacron network create --overlay`."""

from __future__ import annotations

from typing import Any

import pytest

from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

APP = {
    "network": "app",
    "overlay": True,
    "mac": "52:00:00:00:00:01",
    "address": "10.200.0.3/24",
    "gateway": "10.200.0.1",
    "dhcp": True,
}
LAN = {"network": "lan", "mac": "52:00:00:00:00:02", "dhcp": True}
FIXED = {"address": "10.0.4.2/24", "gateway": "10.0.4.1", "dhcp": False}


def test_overlay_network_is_created_without_a_word_on_bridges(cli: Cli, api: FakeApi) -> None:
    made = {"name": "app", "overlay": True, "first": "10.200.0.3", "last": "10.200.0.254"}
    api.on("POST", "networks", made | {"id": "network-1"})

    assert cli.run("network", "create", "app", "--overlay", "--mtu", "1400") == 0

    assert (cli.stdout, cli.stderr) == ("app created: overlay, 10.200.0.3 to 10.200.0.254\n", "")
    assert api.sent("POST")[0].json().items() >= {"overlay": True, "mtu": 1400}.items()


def test_nics_are_listed(cli: Cli, api: FakeApi) -> None:
    api.on("GET", "vms/web-1/nics", {"items": [APP, LAN]})

    assert cli.run("vm", "nic", "ls", "web-1") == 0

    assert cli.stdout.splitlines()[1:] == [
        "app       52:00:00:00:00:01   10.200.0.3/24   10.200.0.1",
        "lan       52:00:00:00:00:02   by DHCP         -",
    ]


@pytest.mark.parametrize(
    ("new", "advice"),
    [(LAN, "turn on DHCP"), (LAN | FIXED, "the address 10.0.4.2/24 and the gateway 10.0.4.1")],
)
def test_added_nic_comes_with_what_to_do_in_the_guest(
    cli: Cli, api: FakeApi, new: dict[str, Any], advice: str
) -> None:
    api.on("GET", "vms/web-1/nics", {"items": [APP]}, {"items": [APP | {"gateway": None}, new]})
    api.on("POST", "vms/web-1/nics", a_vm(nics=[APP, LAN]))

    assert cli.run("vm", "nic", "add", "web-1", "lan@ens18") == 0

    assert api.sent("POST")[0].json() == {"network": "lan", "slot": 18}
    assert cli.stdout == "web-1 has a NIC in lan (52:00:00:00:00:02)\n"
    assert advice in cli.stderr
    assert "via 10.200.0.1 in app, remove it" in cli.stderr
