"""Addresses of machines: one rule wherever one is asked for, and how IPv6 is written."""

from __future__ import annotations

from pathlib import Path

import pytest

from agent.__main__ import _load
from shared.errors import ConfigInvalid
from shared.text.machine_addresses import (
    address_fault,
    dialled,
    in_url,
    listening_at,
    reachable_at,
    without_port,
)
from tests.worlds.cli.fake_api import Cli
from tests.worlds.cli.fixtures import api, cell, cli
from tests.worlds.shared.daemon import AGENT
from tests.worlds.shared.machine_addresses import BAD, GOOD

__all__ = ["api", "cell", "cli"]


@pytest.mark.parametrize("address", GOOD)
def test_valid_machine_address_is_accepted_by_configuration_and_init(
    cli: Cli, tmp_path: Path, address: str
) -> None:
    assert address_fault(address) is None
    config = tmp_path / "agent.toml"
    config.write_text(AGENT.replace("10.88.0.11", address))
    assert _load(config).address == address
    assert cli.run("init", "--dir", str(tmp_path / "c"), "--dry-run", "--node", f"n={address}") == 0


@pytest.mark.parametrize("address", BAD)
def test_invalid_machine_address_is_refused_by_configuration_and_init(
    cli: Cli, tmp_path: Path, address: str
) -> None:
    assert BAD[address] in str(address_fault(address))
    config = tmp_path / "agent.toml"
    config.write_text(AGENT.replace("10.88.0.11", address))
    if without_port(address) == address:
        with pytest.raises(ConfigInvalid, match="/address"):
            _load(config)
    assert cli.run("init", "--dir", str(tmp_path / "c"), "--dry-run", "--node", f"n={address}") == 2
    assert BAD[address] in cli.stderr


def test_invalid_node_name_and_address_are_reported_together(tmp_path: Path) -> None:
    config = tmp_path / "agent.toml"
    config.write_text(AGENT.replace("10.88.0.11", "[fd00::11]").replace('"n1"', '"KVM_01"'))
    with pytest.raises(ConfigInvalid) as caught:
        _load(config)
    assert [fault.pointer for fault in caught.value.errors] == ["/node_name", "/address"]


def test_ipv6_stands_in_brackets_before_a_port() -> None:
    assert [in_url(each) for each in ("10.0.0.1", "kvm1", "FD00:0::11")] == [
        *("10.0.0.1", "kvm1", "[fd00::11]"),
    ]
    assert dialled("[FD00:0:0:0:0:0:0:11]:8444") == "[fd00::11]:8444"
    assert dialled("kvm1:8444") == "kvm1:8444"


def test_machine_with_an_ipv6_address_listens_on_ipv6() -> None:
    assert listening_at("0.0.0.0:8443", "fd00::11") == "[::]:8443"
    assert listening_at("0.0.0.0:8443", "10.0.0.1") == "0.0.0.0:8443"
    assert listening_at("10.0.0.1:8443", "fd00::11") == "10.0.0.1:8443"


def test_port_in_an_agents_address_of_release_0_4_is_dropped(tmp_path: Path) -> None:
    config = tmp_path / "agent.toml"
    config.write_text(AGENT.replace("10.88.0.11", "kvm1:8445"))
    assert _load(config).address == "kvm1"
    assert without_port("fd00::1") == "fd00::1"


@pytest.mark.parametrize(
    ("listen", "address", "expected"),
    [
        ("127.0.0.1:9177", "10.0.0.1", ""),
        ("[::1]:9177", "10.0.0.1", ""),
        ("localhost:9177", "10.0.0.1", ""),
        ("0.0.0.0:9177", "10.0.0.1", "10.0.0.1:9177"),
        ("0.0.0.0:9177", "n1.example", "n1.example:9177"),
        ("[::]:9177", "fd00::0011", "[fd00::11]:9177"),
        ("10.9.0.1:9177", "10.0.0.1", "10.9.0.1:9177"),
    ],
)
def test_address_for_other_machines_follows_from_the_listening_one(
    listen: str, address: str, expected: str
) -> None:
    assert reachable_at(listen, address) == expected
