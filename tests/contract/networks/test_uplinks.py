"""Tests the role's programs for uplinks and connection tracking against a real Open vSwitch."""

from __future__ import annotations

import os
import select
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from agent.hypervisor.network_names import uplink_port
from tests.lab.commands import run
from tests.lab.link import wait_until
from tests.lab.ovn_node import ROLE_PROGRAMS
from tests.lab.own_network import network_of
from tests.worlds.contract.switch_node import (
    CARD_MAC,
    JUMBO,
    UPLINKS,
    Host,
    SwitchNode,
    exchange,
    losing_nothing,
    reaches,
)

pytestmark = [pytest.mark.lab, pytest.mark.skipif(os.geteuid() != 0, reason="needs namespaces")]

PORT = uplink_port("wan")
MAPPINGS = "ovs-vsctl --if-exists get Open_vSwitch . external_ids:ovn-bridge-mappings"
NOT_CONNECTED = "bridge br0 is not connected to Open vSwitch"
RTMGRP_LINK = 1


@pytest.fixture
def node() -> Iterator[SwitchNode]:
    with ExitStack() as stack:
        yield SwitchNode(stack)


def connect(node: SwitchNode) -> str:
    node.start_switch()
    node.start("uplinks", *UPLINKS, "wan=br0")
    return node.wait_for_uplink()


def test_node_and_guest_lose_nothing_while_an_uplink_comes_fails_and_goes(node: SwitchNode) -> None:
    devices = sorted(node.devices.glob("br0/brif/*"))
    with losing_nothing((node.outside, node), (node.outside, node.guest), (node.guest, node)):
        # As at a boot at which Open vSwitch fails.
        node.start("uplinks", *UPLINKS, "wan=br0")
        time.sleep(0.5)
        assert node.fault() == NOT_CONNECTED
        node.start_switch()
        router = node.connect_to_switch(node.wait_for_uplink(), 9)
        assert node.bridge_identity() == [CARD_MAC, str(JUMBO)]
        assert reaches(router, node.outside, JUMBO - 28)

        node.signal("ovs-vswitchd", signal.SIGSTOP)
        assert not reaches(router, node.outside)
        for program in ("ovs-vswitchd", "ovsdb-server", "uplinks"):
            node.kill(program)
        node.start_switch()
        wait_until(lambda: reaches(router, node.outside), "the uplink without its program")

        run(*node.inside, *UPLINKS, "--once")
    assert node.bridge_identity() == [CARD_MAC, str(JUMBO)]
    assert sorted(node.devices.glob("br0/brif/*")) == devices
    assert (list(node.devices.glob("nc*")), node.sh(f"{MAPPINGS}; ovs-vsctl list-br")) == ([], "\n")


def test_uplink_is_repaired_after_its_parts_were_removed(node: SwitchNode) -> None:
    switch = connect(node)
    for damage in (
        f"ip link set {PORT} nomaster",  # as ifreload does with ports that it does not know
        f"ip link set {PORT} down",
        f"ip link delete {PORT}",
    ):
        node.signal("uplinks", signal.SIGSTOP)
        node.sh(damage)
        assert node.fault() == NOT_CONNECTED
        node.signal("uplinks", signal.SIGCONT)
        node.wait_for_uplink()
    node.sh(f"ovs-vsctl del-br {switch}")
    wait_until(lambda: PORT[4:] in node.sh(f"ovs-vsctl list-ports {switch} || true"), switch)

    node.sh("ip link delete br0")
    assert node.fault() == "there is no Linux bridge br0"
    node.sh("ip link add br0 up type bridge")
    empty = node.bridge_identity()
    time.sleep(1.5)
    assert node.bridge_identity() == empty, "an empty bridge adopts its first port's MAC and MTU"
    node.sh("ip link delete br0")
    node.create_bridge()
    router = node.connect_to_switch(node.wait_for_uplink(), 9)
    assert reaches(router, node.outside)

    # The uplink's port does not hold the bridge's MTU down.
    node.sh("ip link set eth0 mtu 9216; ip link set vnet0 mtu 9216")
    assert node.bridge_identity() == [CARD_MAC, "9216"]


def test_check_of_intact_uplinks_causes_no_link_event(node: SwitchNode) -> None:
    check = (*node.inside, *UPLINKS, "--once", "wan=br0", "gone=br9")
    node.start_switch()
    run(*check)
    node.wait_for_uplink()
    with network_of(node.pid):
        events = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    with events:
        events.bind((0, RTMGRP_LINK))
        # The kernel reports a carrier up to a second late.
        while select.select([events], [], [], 1.2)[0]:
            events.recv(65536)
        run(*check)
        assert not select.select([events], [], [], 0)[0]


def test_uplinks_stay_apart_and_leave_other_mappings_alone(node: SwitchNode) -> None:
    node.start_switch()
    far = node.connect("eth1", 4)
    node.sh(
        "ip link add br1 up type bridge; ip link set eth1 master br1; "
        "ovs-vsctl set Open_vSwitch . external_ids:ovn-bridge-mappings=theirs:br-ex"
    )
    run(*node.inside, *UPLINKS, "--once", "wan=br0", "gone=br9", "dmz=br1")
    wan, dmz = node.wait_for_uplink(), node.wait_for_uplink("dmz", "br1")
    assert f"theirs:br-ex,wan:{wan}," in node.sh(MAPPINGS)
    router = node.connect_to_switch(dmz, 9)
    assert (reaches(router, far), reaches(node.outside, far)) == (True, False)

    run(*node.inside, *UPLINKS, "--once", "dmz=br0")
    assert node.sh(MAPPINGS) == f'"theirs:br-ex,dmz:{dmz}"\n'
    assert node.sh("ovs-vsctl list-br") == f"{dmz}\n"
    assert reaches(router, node.outside)


def test_broadcast_arrives_once_and_never_through_the_uplink_s_devices(node: SwitchNode) -> None:
    switch = connect(node)
    node.sh(f"ip link set {switch} up")
    assert "nc" not in node.sh("ip -oneline address")
    node.address = "0.0.0.0"
    with node.socket() as listener, node.guest.socket() as sender:
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sender.sendto(b"who is there", ("255.255.255.255", listener.getsockname()[1]))
        listener.recv(100)
        listener.settimeout(0.5)
        with pytest.raises(TimeoutError):
            listener.recv(100)


def test_full_zone_refuses_connections_and_another_does_not(node: SwitchNode) -> None:
    switch = connect(node)
    greedy, modest = (node.connect_to_switch(switch, number) for number in (8, 9))
    # As a security group does, these flows let in only answers.
    flows = ["table=1,ct_state=+trk+est,actions=normal"]
    for zone in (8, 9):
        flows.append(f"priority=2,ip,in_port=port{zone},actions=ct(commit,zone={zone}),normal")
        flows.append(f"priority=1,ip,nw_dst=192.0.2.{zone},actions=ct(zone={zone},table=1)")
    node.sh("; ".join(f"ovs-ofctl add-flow {switch} '{flow}'" for flow in flows))
    program = f"__import__('runpy').run_path('{ROLE_PROGRAMS}/ovn_conntrack.py')"
    limit = f"{program}['limit_zones']('netdev@ovs-netdev', list(range(1, 251)), 5000)"

    with ExitStack() as stack:
        server = stack.enter_context(node.outside.socket())

        def opens(host: Host) -> bool:
            return exchange(stack.enter_context(host.socket()), server)

        run(*node.inside, sys.executable, "-c", limit)
        assert [opens(greedy) for _ in range(11)] == [True] * 10 + [False]
        assert opens(modest)

        # A busy zone gets what the idle ones leave.
        run(*node.inside, sys.executable, "-c", limit)
        assert all(opens(greedy) for _ in range(30))
