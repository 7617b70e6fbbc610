"""Tests security groups, a router, floating IPs and a load balancer with real guests."""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from agent.uplink_host import GATEWAY_STATUS
from tests.lab.faults.ovn_faults import kill
from tests.lab.layout import API_PORT, GUEST_SUBNET, MACHINE_ON_GUEST_LAN, UPLINK, LabError
from tests.lab.outside_host import OUTSIDE_ADDRESS
from tests.lab.scenarios.open_flows import OpenFlows
from tests.lab.scenarios.ovn_cell import MIGRATION_TRIES_MAX
from tests.lab.scenarios.router_cluster import (
    BALANCED,
    CLOSED,
    DROPPED_AFTER_S,
    ECHO,
    INSIDE,
    LIMIT_S,
    NEWS,
    OUTSIDE_PORT,
    PING,
    ROUTER,
    WEB_1,
    WEB_2,
    RouterCluster,
    greeting_on,
    repeating,
    router_cluster,
    until,
)
from tests.lab.state import OVN_GATEWAY, ovn_program

pytestmark = pytest.mark.lab

# Of Linux.
IP_MTU, ALL_FRAMES, SOL_PACKET, PACKET_AUXDATA = 14, 3, 263, 8


@pytest.fixture(scope="module")
def cluster() -> Iterator[RouterCluster]:
    with router_cluster(replicas=1) as cluster:
        yield cluster


@contextlib.contextmanager
def greeter(listener: socket.socket, address: str, port: int) -> Iterator[None]:
    """Send each client the address that it comes from."""

    def greet() -> None:
        with contextlib.suppress(TimeoutError):
            client, (source, _) = listener.accept()
            with client:
                client.sendall(f"{source}\n".encode())

    with listener:
        listener.bind((address, port))
        listener.listen()
        listener.settimeout(0.1)
        with repeating(greet):
            yield


def echoes(connection: socket.socket, limit_s: float = LIMIT_S) -> bool:
    connection.settimeout(limit_s)
    connection.sendall(b"x")
    with contextlib.suppress(TimeoutError):
        return connection.recv(1) == b"x"
    return False


def test_only_what_a_rule_allows_passes(cluster: RouterCluster) -> None:
    assert cluster.greeting(WEB_1) == "web-1"
    assert cluster.greeting(WEB_1, CLOSED) == ""
    assert cluster.greeting_for("web-2", INSIDE["db"]) == "db"
    assert cluster.greeting_for("db", INSIDE["web-2"], CLOSED) == ""


def test_guests_get_out_from_the_router_or_their_floating_ip(cluster: RouterCluster) -> None:
    with greeter(cluster.outside_socket(), OUTSIDE_ADDRESS, OUTSIDE_PORT):
        assert cluster.greeting_for("db", OUTSIDE_ADDRESS, OUTSIDE_PORT) == ROUTER
        assert cluster.greeting_for("web-2", OUTSIDE_ADDRESS, OUTSIDE_PORT) == WEB_2
    with greeter(cluster.outside_socket(), OUTSIDE_ADDRESS, CLOSED):
        assert cluster.greeting_for("web-2", OUTSIDE_ADDRESS, CLOSED) == ""


def test_guests_do_not_reach_a_closed_subnet(cluster: RouterCluster) -> None:
    def greeting() -> str:
        return cluster.greeting_for("db", OUTSIDE_ADDRESS, OUTSIDE_PORT)

    with greeter(cluster.outside_socket(), OUTSIDE_ADDRESS, OUTSIDE_PORT):
        assert greeting() == ROUTER
        cluster.call("PATCH networks/public", {"closed": ["198.51.100.0/24", OUTSIDE_ADDRESS]})
        try:
            until(lambda: not greeting(), "the host to be closed")
            assert cluster.greeting(WEB_1) == "web-1"
        finally:
            cluster.call("PATCH networks/public", {"closed": []})
        until(greeting, "the host to be open again")


def test_floating_ip_and_balancer_work_from_inside(cluster: RouterCluster) -> None:
    for client in ("db", "web-2", "web-1"):
        assert cluster.greeting_for(client, WEB_1) == "web-1", client
    assert cluster.greeting_for("db", BALANCED).startswith("web-")
    assert cluster.greeting_for("web-2", BALANCED).startswith("web-")


def test_a_replica_is_reachable_only_at_the_api_port(cluster: RouterCluster) -> None:
    for port, expected in ((API_PORT, ROUTER), (OUTSIDE_PORT, "")):
        with greeter(socket.socket(), MACHINE_ON_GUEST_LAN, port):
            assert cluster.greeting_for("db", MACHINE_ON_GUEST_LAN, port) == expected
    with socket.socket() as client:
        assert greeting_on(client, WEB_2) == "web-2"
    with socket.socket() as client:
        assert greeting_on(client, BALANCED).startswith("web-")


def test_removed_rule_ends_its_connections_at_once(cluster: RouterCluster) -> None:
    cluster.call("PATCH security-groups/web", {"add": [f"tcp:{CLOSED}@{GUEST_SUBNET}.0/24"]})
    until(lambda: cluster.greeting(WEB_2, CLOSED), "the port to open")
    with cluster.outside_socket() as connection:
        assert greeting_on(connection, WEB_2, CLOSED) == "web-2"
        cluster.call("PATCH security-groups/web", {"remove": [f"tcp:{CLOSED}@{GUEST_SUBNET}.0/24"]})
        until(lambda: not echoes(connection, DROPPED_AFTER_S), "the connection to end")


def test_running_vm_changes_its_groups_at_once(cluster: RouterCluster) -> None:
    cluster.call("PATCH vms/web-2/nics/app", {"unfiltered": True})
    until(lambda: cluster.greeting(WEB_2, CLOSED), "the port to open")
    assert cluster.greeting_for("web-2", INSIDE["db"]) == "", "it is no member of web now"
    cluster.call("PATCH vms/web-2/nics/app", {"groups": ["web"]})
    until(lambda: not cluster.greeting(WEB_2, CLOSED), "the port to close")


@pytest.mark.parametrize("address", [WEB_2, BALANCED])
def test_packets_of_full_size_pass(cluster: RouterCluster, address: str) -> None:
    with cluster.outside_socket() as connection:
        assert greeting_on(connection, address)
        sent = bytes(range(256)) * 200
        connection.sendall(sent)
        with connection.makefile("rb") as echo:
            assert echo.read(len(sent)) == sent


def test_sender_of_a_larger_packet_learns_the_mtu(cluster: RouterCluster) -> None:
    with cluster.outside_socket(socket.SOCK_DGRAM) as sender:
        sender.connect((WEB_2, ECHO))
        sender.send(bytes(1472))
        until(lambda: sender.getsockopt(socket.IPPROTO_IP, IP_MTU) == 1442, "the path's MTU")


def test_private_addresses_are_unreachable_from_outside(cluster: RouterCluster) -> None:
    cluster.on_outside_host("ip", "route", "replace", "10.0.0.0/24", "via", ROUTER)
    count = "awk '/^Icmp: [0-9]/ { print $2 }' /proc/net/snmp"
    before = cluster.guest("web-2").run(count)
    with cluster.outside_socket(socket.SOCK_RAW, socket.IPPROTO_ICMP) as pinger:
        for address in (INSIDE["web-2"], INSIDE["web-2"], WEB_2):
            pinger.sendto(PING, (address, 0))
        pinger.recv(99)
    assert int(cluster.guest("web-2").run(count)) == int(before) + 1


def test_router_in_a_vlan_sends_tagged_frames(cluster: RouterCluster) -> None:
    dmz = {"name": "dmz", "uplink": UPLINK, "vlan": 20, "subnet": "192.0.2.0/24"}
    cluster.call("POST networks", dmz | {"first": "192.0.2.10", "last": "192.0.2.19"})
    cluster.call("POST routers", {"name": "tagged", "outside": "dmz"})
    with cluster.outside_socket(socket.SOCK_RAW, socket.htons(ALL_FRAMES), socket.AF_PACKET) as tap:
        tap.setsockopt(SOL_PACKET, PACKET_AUXDATA, 1)
        cluster.call("POST networks", {"name": "inner", "overlay": True, "router": "tagged"})
        while True:
            frame, ((_, _, details),), *_ = tap.recvmsg(2048, 64)
            if frame[28:32] == socket.inet_aton("192.0.2.10"):
                break
    assert struct.unpack("3I4H", details)[5] == 20


def backend_states(cluster: RouterCluster) -> dict[str, str]:
    backends = cluster.call("GET load-balancers/web")["backends"]
    return {backend["vm_name"]: backend["state"] for backend in backends}


def answering(cluster: RouterCluster) -> set[str]:
    return {cluster.greeting(BALANCED) for _ in range(20)}


def test_balancer_leaves_out_a_backend_that_fails(cluster: RouterCluster) -> None:
    healthy = {"web-1": "healthy", "web-2": "healthy"}
    until(lambda: backend_states(cluster) == healthy, "health checks")
    assert answering(cluster) == {"web-1", "web-2"}

    cluster.kill_server("web-1")
    until(lambda: backend_states(cluster)["web-1"] == "failing", "the failure")
    until(lambda: answering(cluster) == {"web-2"}, "the backend to be left out")
    assert {cluster.greeting_for("db", BALANCED) for _ in range(4)} == {"web-2"}

    cluster.start_server("web-1")
    until(lambda: backend_states(cluster) == healthy, "the recovery")
    until(lambda: answering(cluster) == {"web-1", "web-2"}, "the backend to return")


@pytest.fixture
def flows(cluster: RouterCluster) -> Iterator[OpenFlows]:
    def in_guest(name: str, command: str) -> str:
        return cluster.guest(name).run(command)

    cluster.call("PATCH security-groups/web", {"add": ["udp"], "add_out": ["udp"]})
    yield OpenFlows(cluster.api, cluster.outside_pid, OUTSIDE_ADDRESS, in_guest, until)
    cluster.call("PATCH security-groups/web", {"remove": ["udp"], "remove_out": ["udp"]})


@pytest.mark.parametrize("is_stopped", [False, pytest.param(True, marks=pytest.mark.long)])
def test_open_flows_follow_a_floating_ip(
    cluster: RouterCluster, flows: OpenFlows, is_stopped: bool
) -> None:
    def problem() -> str:
        return str(cluster.call("GET routers/edge")["problem"])

    @contextlib.contextmanager
    def without_gateway_service() -> Iterator[None]:
        gateway = cluster.lab.node(cluster.gateways()[0])
        with ExitStack() as undo:
            kill(cluster.lab, ovn_program(gateway.name, OVN_GATEWAY), undo)
            yield
            until(lambda: cluster.greeting(WEB_1) == "web-2", "the floating IP to move")
            # As systemd does with the runtime directory of a stopped unit.
            (gateway.directory / GATEWAY_STATUS.relative_to("/")).unlink()
            until(lambda: "is not running" in problem(), "the router's problem")
        until(lambda: not problem(), "the end of the problem")

    cluster.call(f"PATCH floating-ips/{WEB_2}", {"vm": None})
    try:
        during = without_gateway_service if is_stopped else contextlib.nullcontext
        flows.check_moved_floating_ip(WEB_1, BALANCED, during)
    finally:
        for address, name in ((WEB_1, "web-1"), (WEB_2, "web-2")):
            cluster.call(f"PATCH floating-ips/{address}", {"vm": name})
    until(lambda: cluster.greeting(WEB_1) == "web-1" and cluster.greeting(WEB_2), "both addresses")


def test_udp_flow_leaves_a_removed_backend(cluster: RouterCluster, flows: OpenFlows) -> None:
    flows.check_removed_backend(BALANCED)
    until(lambda: answering(cluster) == {"web-1", "web-2"}, "the backend to return")


def test_router_finds_the_new_mac_of_its_next_hop(flows: OpenFlows) -> None:
    flows.check_replaced_upstream("db")


def open_connections(cluster: RouterCluster, stack: ExitStack) -> dict[str, socket.socket]:
    """Open connections with web-1 from both sides: it echoes on some, and sends news on others."""
    listener = stack.enter_context(cluster.outside_socket())
    listener.bind((OUTSIDE_ADDRESS, OUTSIDE_PORT))
    listener.listen()
    connections = {}
    for kind, program, port in (
        ("idle", "/greet", ECHO),
        ("busy", "/greet", ECHO),
        ("news", "/follow", NEWS),
    ):
        inbound = connections[f"inbound {kind}"] = stack.enter_context(cluster.outside_socket())
        inbound.connect((WEB_1, port))
        cluster.guest("web-1").start(f"nc {OUTSIDE_ADDRESS} {OUTSIDE_PORT} -e {program}")
        connections[f"outbound {kind}"] = stack.enter_context(listener.accept()[0])
    # db relays this one, so it is between two guests, through the groups of both.
    relay = f"nc {OUTSIDE_ADDRESS} {OUTSIDE_PORT} -e /relay"
    script = f"printf '#!/bin/sh\\nexec nc {INSIDE['web-1']} {ECHO}\\n' >/relay; chmod +x /relay"
    cluster.guest("db").start(f"{script}; {relay}")
    connections["relayed idle"] = stack.enter_context(listener.accept()[0])
    for name, connection in connections.items():
        connection.settimeout(LIMIT_S)
        assert name.endswith("news") or connection.recv(99) == b"web-1\n"
    return connections


def migrate_with_connections(cluster: RouterCluster, count: int, calls: Counter[str]) -> None:
    """Migrate web-1 until ``calls`` has counted so many migrations; it also counts answers."""
    with ExitStack() as stack:
        connections = open_connections(cluster, stack)

        def keep_busy() -> None:
            for name in ("inbound busy", "outbound busy"):
                assert echoes(connections[name]), name
            time.sleep(0.1)

        def call_balancer() -> None:
            with cluster.outside_socket() as client:
                client.connect((BALANCED, ECHO))
                calls[client.recv(99).decode().strip()] += 1
            time.sleep(0.2)

        with repeating(keep_busy), repeating(call_balancer):
            while calls["migrations"] < count:
                cluster.act("web-1", "migrate")
                for name in ("inbound idle", "outbound idle", "relayed idle"):
                    assert echoes(connections[name]), (name, calls)
                cluster.announce("web-1")
                for name in ("inbound news", "outbound news"):
                    assert connections[name].recv(99) == b"news\n", (name, calls)
                calls["migrations"] += 1


@pytest.mark.parametrize("count", [2, pytest.param(20, marks=pytest.mark.long)])
def test_migrations_drop_no_connection(cluster: RouterCluster, count: int) -> None:
    calls: Counter[str] = Counter()
    while calls["migrations"] < count:
        boot = cluster.boot_id("web-1")
        try:
            migrate_with_connections(cluster, count, calls)
        except (AssertionError, OSError, LabError):
            # An emulated guest that crashes as it migrates says nothing about networks.
            has_crashed = cluster.revive_if_spoilt("web-1") or cluster.boot_id("web-1") != boot
            if not has_crashed or cluster.crashed_guests == MIGRATION_TRIES_MAX:
                raise
            cluster.crashed_guests += 1
            cluster.prepare("web-1")
    print(f"\n{dict(calls)}; crashed guests: {cluster.crashed_guests}")
    assert calls.keys() == {"migrations", "web-1", "web-2"}
    assert cluster.greeting(WEB_1, CLOSED) == ""
