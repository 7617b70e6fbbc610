"""An outside host pings a floating IP while gateways, uplinks, daemons and the leader fail.

The guest behind the address runs on n3, and the faults strike n1. Two guests without groups talk
over the uplink's bridge, between n1 and n3. Each test prints what it has measured.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.lab import network
from tests.lab.faults import ovn_faults
from tests.lab.guests.talking_guest import talking
from tests.lab.layout import GUEST_SUBNET
from tests.lab.scenarios.ovn_cell import guest
from tests.lab.scenarios.router_cluster import (
    BALANCED,
    CLOSED,
    WEB_2,
    RouterCluster,
    greeting_on,
    router_cluster,
    until,
)
from tests.lab.state import agent_program, ovn_program

pytestmark = [pytest.mark.lab, pytest.mark.long]

OLD, FAR = f"{GUEST_SUBNET}.21", f"{GUEST_SUBNET}.22"
NODE_LOSS_MAX_S = 2.0
UPLINK_LOSS_MAX_S = 10.0
# A busy machine delays answers.
DELAY_MAX_S = 1.0
# Longer than the leader keeps a gateway that it doubts.
HELD_S = 15.0


@pytest.fixture(scope="module")
def lab_cluster() -> Iterator[RouterCluster]:
    with router_cluster(replicas=3) as cluster:
        cluster.create(
            guest("old", "a", talking(address=f"{OLD}/24"), "lan"),
            guest("far", "c", talking(address=f"{FAR}/24", peers=[OLD]), "lan"),
        )
        yield cluster


@pytest.fixture
def cluster(lab_cluster: RouterCluster) -> RouterCluster:
    lab_cluster.settle()
    lab_cluster.use_gateway("n1")
    return lab_cluster


def assert_no_failback(cluster: RouterCluster) -> None:
    until(lambda: "n1" in cluster.gateways(), "n1 to stand by again")
    time.sleep(5)
    assert cluster.gateways()[0] != "n1"


@pytest.mark.parametrize("victim", ["leader", "agent"])
def test_traffic_goes_on_without_our_own_programs(cluster: RouterCluster, victim: str) -> None:
    program = cluster.settle() if victim == "leader" else agent_program("n1")
    talk = cluster.talk("far", OLD)
    mark = talk.mark()
    with cluster.pinging(WEB_2) as longest_gap_s, ExitStack() as undo:
        ovn_faults.kill(cluster.lab, program, undo)
        time.sleep(2 * HELD_S)
        assert cluster.greeting(BALANCED).startswith("web-")
        assert cluster.greeting(WEB_2, CLOSED) == ""
        print(f"\n{victim} killed: longest gap {(gap_s := longest_gap_s()):.2f} s")
        assert cluster.gateways()[0] == "n1"
    assert gap_s <= DELAY_MAX_S
    assert talk.since(mark).lost == 0


@pytest.mark.parametrize("daemon", ["ovn-controller", "ovs-vswitchd"])
def test_router_leaves_a_gateway_whose_daemon_is_dead(cluster: RouterCluster, daemon: str) -> None:
    talk = cluster.talk("far", OLD)
    mark = talk.mark()
    with cluster.pinging(WEB_2) as longest_gap_s:
        with ExitStack() as undo:
            ovn_faults.kill(cluster.lab, ovn_program("n1", daemon), undo)
            until(lambda: "n1" not in cluster.gateways(), "the router to leave n1")
            time.sleep(HELD_S)
            print(f"\n{daemon} killed: longest gap {(gap_s := longest_gap_s()):.2f} s")
        assert_no_failback(cluster)
        print(f"with its return: {(return_gap_s := longest_gap_s()):.2f} s")
    assert max(gap_s, return_gap_s) <= NODE_LOSS_MAX_S
    assert talk.since(mark).lost == 0


def test_router_leaves_a_gateway_whose_uplink_is_dead(cluster: RouterCluster) -> None:
    with cluster.pinging(WEB_2) as longest_gap_s, cluster.outside_socket() as connection:
        assert greeting_on(connection, WEB_2) == "web-2"
        network.set_uplink_cable("n1", up=False)
        try:
            until(lambda: "n1" not in cluster.gateways(), "the router to leave n1")
            print(f"\nuplink pulled: longest gap {(gap_s := longest_gap_s()):.2f} s")
        finally:
            network.set_uplink_cable("n1", up=True)
        assert_no_failback(cluster)
        connection.sendall(b"x")
        assert connection.recv(1) == b"x"
    assert gap_s <= UPLINK_LOSS_MAX_S


def test_drain_moves_the_gateway_and_its_plan_says_so(cluster: RouterCluster) -> None:
    cluster.use_gateway("n3")
    (note,) = cluster.api.plan_drain("n3").notes
    assert "The gateway of 1 router (edge) moves first" in note
    with cluster.pinging(WEB_2) as longest_gap_s:
        # Its guests are tied to it, so the drain fails once the gateway has moved.
        cluster.api.wait(cluster.api.drain("n3"))
        assert "n3" not in cluster.gateways()
        cluster.api.uncordon("n3")
        print(f"\ndrained: longest gap {(gap_s := longest_gap_s()):.2f} s")
    assert gap_s <= NODE_LOSS_MAX_S


def test_next_gateway_takes_over_from_a_dead_node(cluster: RouterCluster) -> None:
    if cluster.vm("web-1").status.node_name != "n1":
        cluster.act("web-1", "migrate")
    with cluster.pinging(WEB_2) as longest_gap_s:
        cluster.lab.pull_plug("n1")
        until(lambda: cluster.gateways()[0] != "n1", "the takeover to be recorded")
        print(f"\nnode killed: longest gap {(gap_s := longest_gap_s()):.2f} s")
        until(lambda: {cluster.greeting(BALANCED) for _ in range(10)} == {"web-2"}, "web-2 alone")
        cluster.lab.plug_in("n1")
        assert_no_failback(cluster)
        print(f"with its return: {(return_gap_s := longest_gap_s()):.2f} s")
    assert max(gap_s, return_gap_s) <= NODE_LOSS_MAX_S
