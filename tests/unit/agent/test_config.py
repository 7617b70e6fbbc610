"""Tests the checks of agent.config that involve several fields."""

from __future__ import annotations

from pathlib import Path

import pytest

from agent.config import AgentConfig, DevicesConfig, HypervisorConfig, check_identity, check_pools
from shared.errors import ConfigInvalid, FieldError
from shared.runtime.config import load_config
from tests.worlds.agent.config import NODE


def test_a_shared_pool_has_to_be_one_of_the_nodes() -> None:
    check_pools(HypervisorConfig(pools=("default", "nfs"), shared_pools=("nfs",)))

    with pytest.raises(ConfigInvalid, match="nfs: not among pools"):
        check_pools(HypervisorConfig(pools=("default",), shared_pools=("nfs",)))


def test_devices_are_tables_by_their_names(tmp_path: Path) -> None:
    file, addresses = tmp_path / "agent.toml", ("0000:3b:00.0", "0000:5e:00.0")
    file.write_text(f"{NODE}[devices.gpu]\naddresses = {list(addresses)}\n")
    read = load_config(file, AgentConfig, {})
    assert read.devices == {"gpu": DevicesConfig(addresses=addresses)}


def test_every_fault_of_devices_is_told_at_once(tmp_path: Path) -> None:
    file = tmp_path / "agent.toml"
    file.write_text(
        f"{NODE}[devices]\nfpga = 1\n[devices.gpu]\naddresses = ['3b:00.0']\n[devices.nic]\n"
        "count = 2\n[devices.'A B']\naddresses = []\n"
    )
    with pytest.raises(ConfigInvalid) as refused:
        load_config(file, AgentConfig, {})
    assert [(fault.pointer, fault.code) for fault in refused.value.errors] == [
        ("/devices/fpga", "wrong_type"),
        ("/devices/gpu/addresses", "invalid"),
        ("/devices/nic/count", "unknown_field"),
        ("/devices/nic/addresses", "missing"),
        ("/devices/A B", "invalid"),
    ]
    assert "must be PCI addresses, such as 0000:3b:00.0" in str(refused.value)


@pytest.mark.parametrize(
    ("address", "listen", "pointers"),
    [
        ("fd40::1", "0.0.0.0:8445", []),
        ("10.0.40.1", "[::]:8445", []),
        ("fe80::1%eth0", "0.0.0.0:8445", ["/migration_address"]),
        ("n1.example", "0.0.0.0:8445", ["/migration_address"]),
        ("10.0.40.1/24", "10.0.0.1:8445", ["/migration_address", "/relay/listen"]),
    ],
)
def test_migration_address_is_an_ip_address_at_which_the_relay_listens(
    tmp_path: Path, address: str, listen: str, pointers: list[str]
) -> None:
    file = tmp_path / "agent.toml"
    file.write_text(f"migration_address = '{address}'\n{NODE}[relay]\nlisten = '{listen}'\n")
    errors: tuple[FieldError, ...] = ()
    try:
        check_identity(load_config(file, AgentConfig, {}))
    except ConfigInvalid as refused:
        errors = refused.errors
    assert [error.pointer for error in errors] == pointers
