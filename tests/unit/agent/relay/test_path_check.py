"""Tests the check of the migration network, between two network namespaces."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import subprocess
from collections.abc import Iterator

import pytest

from agent.relay.path_check import check_path
from shared.messages.queries import MigrationPath, PathTest
from shared.text.machine_addresses import in_url
from tests.lab.commands import run
from tests.lab.own_network import network_of, own_network

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")

IPV4, IPV6 = ("198.51.100.1", "198.51.100.2"), ("fd40::1", "fd40::2")
DROP = "nft add table inet t; add chain inet t c {{ type filter hook input priority 0; {} drop; }}"
ORDINARY_ROUTE = "ip route add default via 192.0.2.2"


@contextlib.contextmanager
def two_nodes() -> Iterator[int]:
    """Yield a process of the other node, which listens on port 8445; this thread is the first."""
    with own_network(), contextlib.ExitStack() as stack:
        with own_network():
            other = stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
            family = socket.AF_INET6
            stack.enter_context(
                socket.create_server(("::", 8445), family=family, dualstack_ipv6=True)
            )
        for name in ("eth0", "mig"):
            run("ip", "link", "add", name, "type", "veth", "peer", name, "netns", other.pid)
        for number, pid in ((1, os.getpid()), (2, other.pid)):
            commands = f"""address add 192.0.2.{number}/24 dev eth0
                address add 198.51.100.{number}/24 dev mig
                address add fd40::{number}/64 dev mig nodad
                link set eth0 up
                link set mig address 02:00:00:00:00:0{number} mtu 9000 up
                neighbour add fd40::{3 - number} lladdr 02:00:00:00:00:0{3 - number} dev mig
            """
            with network_of(pid):
                subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
        yield other.pid


@pytest.mark.parametrize(
    ("ends", "here", "there", "fault", "unchecked"),
    [
        (IPV4, (), (), "", ""),
        (IPV6, (), (), "", ""),
        ((IPV4[0], IPV6[1]), (), (), "is IPv4, and the other's IPv6", ""),
        (IPV4, ("ip link set mig down",), (), "no route", ""),
        # The other node would answer through the ordinary network.
        (IPV4, ("ip link set mig down", ORDINARY_ROUTE), (), "does not leave from", ""),
        (IPV4, (), (DROP.format("iifname mig"),), "only at its ordinary address", ""),
        (IPV4, (), (DROP.format(""),), "", "on either network"),
        (IPV4, (), ("ip link set mig mtu 1500",), "full MTU, 9000 bytes", ""),
        (IPV6, (), (DROP.format("meta length 9000"),), "full MTU, 9000 bytes", ""),
        (IPV4, (), (DROP.format("meta length 9000"),), "full MTU, 9000 bytes", ""),
        (IPV4, (), (DROP.format("udp dport 8445"),), "", "a firewall drops UDP"),
    ],
)
def test_path_check_tells_faults_from_what_it_cannot_know(
    monkeypatch: pytest.MonkeyPatch,
    ends: tuple[str, str],
    here: tuple[str, ...],
    there: tuple[str, ...],
    fault: str,
    unchecked: str,
) -> None:
    if "ordinary" in fault or "either" in unchecked:
        monkeypatch.setattr("agent.relay.reach.REACH_LIMIT_S", 0.1)
    if fault or unchecked:  # The kernel answers within the call that sends.
        monkeypatch.setattr("agent.relay.path_check.DATAGRAM_LIMIT_S", 0.01)
    relay = f"{in_url(ends[1])}:8445"
    path = MigrationPath(
        local=ends[0], remote=ends[1], relay=relay, ordinary_relay="192.0.2.2:8445"
    )
    with two_nodes() as other:
        for command in here:
            run(*command.split())
        with network_of(other):
            for command in there:
                run(*command.split())
        found = asyncio.run(check_path(path, PathTest.MTU))
    assert (bool(found.fault), bool(found.unchecked)) == (bool(fault), bool(unchecked)), found
    assert fault in found.fault
    assert unchecked in found.unchecked
