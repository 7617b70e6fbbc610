"""Tests what the role ``agent`` makes of ``agent_migration_address``."""

from __future__ import annotations

import os
import tomllib
from pathlib import Path

import pytest

from shared.version import VERSION
from tests.ansible_play import COLLECTION, ON_THIS_MACHINE, run_playbook
from tests.lab.commands import run
from tests.lab.own_network import own_network

ROLE = COLLECTION / "roles/agent"
ADDRESSES = {
    "ipv4": "198.51.100.1",
    "ipv6": "FD40:0::1",
    "previous": "198.51.100.2",
    "prefix": "198.51.100.1/24",
    "absent": "198.51.100.9",
    "twin": "198.51.100.9",
}


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="builds a network namespace")
def test_address_is_checked_configured_and_admitted(tmp_path: Path) -> None:
    def play(hosts: dict[str, dict[str, str]]) -> str:
        options = {"name": "novacron.cluster.agent", "tasks_from": "migration_check"}
        role = {"ansible.builtin.import_role": {**options, "rolespec_validate": False}}
        templates = (
            {
                "src": f"{ROLE}/templates/{name}.j2",
                "dest": f"{tmp_path}/{{{{ agent_node_name }}}}.{name}",
            }
            for name in ("agent.toml", "firewall.nft")
        )
        tasks = [
            {**role, "when": "agent_migration_address is truthy"},
            *({"ansible.builtin.template": template} for template in templates),
        ]
        groups = {"novacron_agents": {"hosts": hosts}, "novacron_controlplane": {"hosts": {}}}
        common = {"novacron_version": VERSION, "novacron_address": "192.0.2.1", **ON_THIS_MACHINE}
        book = [{"hosts": "all", "gather_facts": False, "tasks": tasks}]
        return run_playbook(tmp_path, book, {"all": {"children": groups, "vars": common}}).stdout

    hosts = {name: {"agent_migration_address": address} for name, address in ADDRESSES.items()}
    hosts["previous"]["novacron_version"] = "0.7.0"
    with own_network():
        for name in ("ipv4", "ipv6", "previous"):
            run("ip", "address", "add", ADDRESSES[name], "dev", "lo")
        printed = play({**hosts, "none": {}})
        run("nft", "-f", tmp_path / "none.firewall.nft")
        admitted = run("nft", "list", "ruleset")

    assert "of prefix is not an IP address" in printed
    assert "of absent is on no interface" in printed
    assert "; it is also that of twin" in printed
    configured = {
        file.name.partition(".")[0]: tomllib.loads(file.read_text()).get("migration_address")
        for file in tmp_path.glob("*.agent.toml")
    }
    assert configured == {
        "ipv4": "198.51.100.1",
        "ipv6": "FD40:0::1",
        "previous": None,
        "none": None,
    }
    assert all(address in admitted for address in ("192.0.2.1", "198.51.100.1", "fd40::1"))
