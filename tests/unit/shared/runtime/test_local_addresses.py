"""Tests the list of the machine's addresses, in a network namespace of the test's own."""

from __future__ import annotations

import os
from ipaddress import ip_address
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.libvirt.node import facts
from shared.runtime import local_addresses
from shared.runtime.local_addresses import device_with, local_ipv4_addresses, local_ipv6_addresses
from tests.lab.commands import run
from tests.lab.own_network import own_network


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
def test_lists_own_addresses_except_loopback_and_skipped_devices() -> None:
    with own_network():
        run("ip", "link", "add", "eth0", "type", "veth", "peer", "name", "nc-0a1b")
        run("ip", "address", "add", "192.0.2.10/24", "dev", "eth0")
        run("ip", "address", "add", "192.0.2.9", "peer", "192.0.2.200", "dev", "eth0")
        run("ip", "address", "add", "198.51.100.1/32", "dev", "lo")
        run("ip", "address", "add", "10.7.0.1/24", "dev", "nc-0a1b")
        assert local_ipv4_addresses(("nc-",)) == ("192.0.2.9", "192.0.2.10", "198.51.100.1")
        assert "10.7.0.1" in local_ipv4_addresses()
        assert device_with(ip_address("192.0.2.9")) == "eth0"
        assert device_with(ip_address("192.0.2.200")) is None
        for address, device in (
            ("2001:DB8:0::1", "eth0"),
            ("fe80::1", "eth0"),
            ("fd07::1", "nc-0a1b"),
        ):
            run("ip", "address", "add", f"{address}/64", "dev", device, "nodad")
        Path("/proc/sys/net/ipv6/conf/eth0/use_tempaddr").write_text("2")
        run("ip", "link", "set", "eth0", "up")
        run("ip", "link", "set", "nc-0a1b", "up")
        run("ip", "address", "add", "fd08::1/64", "dev", "eth0", "nodad", "mngtmpaddr")
        assert "temporary" in run("ip", "address", "show", "eth0")
        assert local_ipv6_addresses(("nc-",)) == ("2001:db8::1", "fd08::1")


def test_interrupted_dump_is_repeated_and_a_failed_family_spares_the_other(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    dumps = [InterruptedError(), [(ip_address("192.0.2.9"), 1)], *[InterruptedError()] * 4]
    monkeypatch.setattr(local_addresses, "_dump", Mock(side_effect=dumps))
    assert facts.FactsReader(Mock())._read_addresses() == [("192.0.2.9",), ()]
