"""Tests uplinks, routers and security groups with the kernel's Open vSwitch and netfilter.

Each node's uplink is a VLAN-aware bridge over a bond. The outside host is on its LAN.
"""

from __future__ import annotations

import http.client
import json
import re
import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import pytest

from tests.lab.layout import GUEST_BRIDGE, UPLINK
from tests.lab.outside_host import outside_host
from tests.lab.own_network import network_of
from tests.lab.scenarios.open_flows import GUESTS, OpenFlows
from tests.machines.cluster import Cluster
from tests.machines.emulator import M1, M2, NODES, UPLINK_SUBNET, Machine, wait_for
from tests.machines.guests import Guest, tiny_guest
from tests.machines.installation import UPLINK_VLAN

pytestmark = pytest.mark.machines

OUTSIDE = f"{UPLINK_SUBNET}.2"
# Many full-sized packets, with the offloads of the kernel.
PAGE_BYTES = 200_000
CONNECT_LIMIT_S = 10.0
TABLE_SIZE = "/proc/sys/net/netfilter/nf_conntrack_max"
SMALL_TABLE = 1_000
# In a slow boot, networkd times out while it creates the bond, and never adds the card.
COMPLETE_BOND = (
    "grep -qs en /sys/class/net/bond1/bonding/slaves || systemctl restart systemd-networkd"
)


class Outside:
    """The outside host. Its web server answers with the client's address."""

    def __init__(self, stack: ExitStack) -> None:
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(200)
                self.end_headers()
                self.wfile.write(self.client_address[0].encode().ljust(PAGE_BYTES))

        self.pid = stack.enter_context(outside_host(OUTSIDE))
        with network_of(self.pid):
            server = stack.enter_context(HTTPServer((OUTSIDE, 80), Handler))
        threading.Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)

    def connects(self, address: str, port: int) -> bool:
        with network_of(self.pid), socket.socket() as client:
            client.settimeout(CONNECT_LIMIT_S)
            return client.connect_ex((address, port)) == 0

    def fetch(self, address: str, port: int = 80) -> str:
        """Return the name of the guest that answers; empty if the connection times out."""
        connection = http.client.HTTPConnection(address, port, timeout=CONNECT_LIMIT_S)
        with network_of(self.pid), closing(connection):
            try:
                connection.connect()
            except OSError:
                return ""
            connection.sock.settimeout(6 * CONNECT_LIMIT_S)
            connection.request("GET", "/")
            page = connection.getresponse().read()
        assert len(page) > PAGE_BYTES
        return page.split()[0].decode()


@pytest.fixture
def outside(cluster: Cluster) -> Iterator[Outside]:
    for machine in NODES:
        machine.run(COMPLETE_BOND)
    for machine in NODES:
        wait_for_uplink(cluster, machine)
    with ExitStack() as stack:
        yield Outside(stack)


def test_router_leads_out_and_in_through_groups_and_a_balancer(
    cluster: Cluster, outside: Outside
) -> None:
    public = f"--subnet {UPLINK_SUBNET}.0/24 --first {UPLINK_SUBNET}.100 --last {UPLINK_SUBNET}.120"
    cluster.novacron(f"network create public --uplink {UPLINK} {public} --gateway {OUTSIDE}")
    router = shown(cluster, "router create edge --outside public")
    cluster.novacron("network create app --overlay --subnet 10.0.0.0/24 --router edge")
    cluster.novacron("security-group create web --allow tcp:80 --allow udp:9")
    names = {"web-1": M1, "web-2": M2}
    for name, machine in names.items():
        options = f"{tiny_guest('nova.talk=5 nova.dhcp=eth0')} --nic app --label app=web"
        cluster.create_vm(name, machine, f"{options} --group web")
    guests = [cluster.guest(name) for name in names]
    for guest in guests:
        guest.run("until ip route add default via 10.0.0.1; do sleep 1; done")
        serve(guest)
        # One of them is on the gateway, and the other behind a tunnel.
        assert guest.run(f"timeout 120 wget -qO- http://{OUTSIDE}/").strip() == router["address"]
    pings = f"for to in {OUTSIDE} {M1.uplink_address}; do ping -c 2 -W 5 $to || true; done"
    assert re.findall(r"(\d) packets received", guests[0].run(pings)) == ["2", "0"]

    floating = shown(cluster, "floating-ip create public --vm web-1")["address"]
    assert wait_for(lambda: outside.fetch(floating), "the floating IP") == "web-1"
    assert outside.fetch(floating, 81) == ""

    balanced = shown(cluster, "floating-ip create public")["address"]
    cluster.novacron(f"load-balancer create web --on {balanced} --port 80 --to app=web --check 5s")
    answers: set[str] = set()

    def have_both_answered() -> bool:
        answers.add(outside.fetch(balanced))
        return answers >= set(names)

    wait_for(have_both_answered, "both backends")
    guests[1].run("killall httpd")

    def backends() -> dict[str, str]:
        listed = shown(cluster, "load-balancer show web")["backends"]
        return {backend["vm_name"]: backend["state"] for backend in listed}

    wait_for(lambda: backends() == {"web-1": "healthy", "web-2": "failing"}, "the health check")
    assert {outside.fetch(balanced) for _ in range(8)} == {"web-1"}

    gateway = next(node for node in NODES if node.name == gateway_of(cluster))
    gateway.set_uplink_cable(up=False)
    wait_for_uplink(cluster, gateway, "has no link on en")
    wait_for(lambda: gateway_of(cluster) != gateway.name, "another gateway")
    wait_for(lambda: outside.fetch(floating), "the floating IP at the other gateway")
    gateway.set_uplink_cable(up=True)
    wait_for_uplink(cluster, gateway)

    (gateway,) = set(NODES) - {gateway}
    flood_zone(gateway, outside, floating)

    # The closed port has had a server all along.
    cluster.novacron("security-group set web --allow tcp:81")
    wait_for(lambda: outside.fetch(floating, 81), "the new rule")
    cluster.defer("load-balancer rm web --yes")
    for resource in (f"floating-ip rm {floating}", f"floating-ip rm {balanced}", "network rm app"):
        cluster.defer(f"{resource} --yes")
    for resource in ("router rm edge", "network rm public", "security-group rm web"):
        cluster.defer(f"{resource} --yes")


def test_open_flows_follow_floating_ips_backends_and_the_next_hop(
    cluster: Cluster, outside: Outside
) -> None:
    public = f"--subnet {UPLINK_SUBNET}.0/24 --first {UPLINK_SUBNET}.100 --last {UPLINK_SUBNET}.120"
    cluster.novacron(f"network create public --uplink {UPLINK} {public} --gateway {OUTSIDE}")
    cluster.novacron("router create edge --outside public")
    cluster.novacron("network create app --overlay --subnet 10.0.0.0/24 --router edge")
    cluster.novacron("security-group create web --allow tcp:80 --allow udp")
    for name, machine in zip(GUESTS, NODES, strict=True):
        options = f"{tiny_guest('nova.talk=5 nova.dhcp=eth0')} --nic app --label app=web"
        cluster.create_vm(name, machine, f"{options} --group web")
    guests = {name: cluster.guest(name) for name in GUESTS}
    for name, guest in guests.items():
        guest.run(
            "until ip route add default via 10.0.0.1; do sleep 1; done; "
            f"printf '#!/bin/sh\\necho {name}\\nexec cat\\n' >/greet; chmod +x /greet; "
            "nc -ll -p 80 -e /greet </dev/null >/dev/null 2>&1 &"
        )
    floating = shown(cluster, "floating-ip create public --vm web-1")["address"]
    balanced = shown(cluster, "floating-ip create public")["address"]
    cluster.novacron(f"load-balancer create web --on {balanced} --port 80 --to app=web")
    flows = OpenFlows(
        cluster.api, outside.pid, OUTSIDE, lambda name, command: guests[name].run(command), wait_for
    )

    def problem() -> str:
        return str(shown(cluster, "router show edge")["problem"])

    @contextmanager
    def without_gateway_service() -> Iterator[None]:
        (gateway,) = (node for node in NODES if node.name == gateway_of(cluster))
        gateway.run("systemctl stop novacron-ovn-gateway")
        yield
        wait_for(lambda: "is not running" in problem(), "the router's problem")
        gateway.run("systemctl start novacron-ovn-gateway")
        wait_for(lambda: not problem(), "the end of the problem")

    flows.check_replaced_upstream("web-2")
    flows.check_moved_floating_ip(floating, balanced, without_gateway_service)
    flows.check_removed_backend(balanced)

    cluster.defer("load-balancer rm web --yes")
    for resource in (f"floating-ip rm {floating}", f"floating-ip rm {balanced}", "network rm app"):
        cluster.defer(f"{resource} --yes")
    for resource in ("router rm edge", "network rm public", "security-group rm web"):
        cluster.defer(f"{resource} --yes")


def test_router_answers_in_a_vlan_of_the_bridge(cluster: Cluster, outside: Outside) -> None:
    addresses = "--subnet 10.87.20.0/24 --first 10.87.20.100 --last 10.87.20.120"
    cluster.novacron(f"network create tagged --uplink {UPLINK} --vlan {UPLINK_VLAN} {addresses}")
    address = shown(cluster, "router create edge --outside tagged")["address"]
    # OVN gets a router with its first network.
    cluster.novacron("network create app --overlay --subnet 10.0.0.0/24 --router edge")
    cluster.defer("router rm edge --yes")
    cluster.defer("network rm tagged --yes")
    # The kernel under the machines may lack VLANs, so the other node hosts the client.
    gateway = wait_for(lambda: gateway_of(cluster), "a gateway")
    (other,) = (node for node in NODES if node.name != gateway)
    other.run(
        f"set -e; bridge vlan add dev {GUEST_BRIDGE} vid {UPLINK_VLAN} self; ip netns add client; "
        f"ip link add link {GUEST_BRIDGE} name tagged netns client type vlan id {UPLINK_VLAN}; "
        "ip -n client address add 10.87.20.2/24 dev tagged; ip -n client link set tagged up"
    )
    ask = (
        f"ip neighbour flush all; echo >/dev/udp/{address}/9; sleep 5; ip neighbour show {address}"
    )

    def answers() -> bool:
        return "lladdr" in other.run(f"ip netns exec client bash -c '{ask}'")

    wait_for(answers, "its MAC")
    cluster.novacron("network rm app --yes")
    wait_for(lambda: not answers(), "the gateway to release the address")
    other.run("ip netns delete client")


def test_guest_on_the_uplink_s_bridge_is_filtered_and_needs_no_open_vswitch(
    cluster: Cluster, outside: Outside
) -> None:
    address = f"{UPLINK_SUBNET}.50"
    cluster.novacron(f"network create lan --bridge {GUEST_BRIDGE}")
    cluster.novacron("security-group create lan-web --allow tcp:80")
    cluster.defer("network rm lan --yes")
    cluster.defer("security-group rm lan-web --yes")
    guest = cluster.create_guest("web", M1, "--nic lan")
    guest.run(f"ip address add {address}/24 dev eth0; ip link set eth0 up")
    serve(guest)
    wait_for(lambda: outside.fetch(address, 81), "the unfiltered guest")

    cluster.novacron("vm nic set web lan --group lan-web")
    # Without a download, which the group would cut off halfway.
    wait_for(lambda: not outside.connects(address, 81), "the group")
    assert outside.fetch(address) == "web"

    identity = f"cat /sys/class/net/{GUEST_BRIDGE}/{{address,mtu}}"
    before = M1.run(identity)
    pinging = guest.start(f"echo $$ >/ping.pid; exec ping -q -i 0.2 {OUTSIDE}")
    M1.run(
        "set -e; systemctl stop novacron-ovn-uplinks; "
        "python3 /usr/local/lib/novacron/ovn_uplinks.py --once"
    )
    wait_for_uplink(cluster, M1, "is not connected")
    M1.run("systemctl kill --signal=KILL ovs-vswitchd; systemctl start novacron-ovn-uplinks")
    wait_for_uplink(cluster, M1)
    guest.run("kill -INT $(cat /ping.pid)")
    sent, received = map(int, re.findall(r"(\d+) packets", guest.finish(pinging)))
    print(f"{received} of {sent} pings were answered")
    # The last one may have been on its way.
    assert received >= max(10, sent - 1)
    assert M1.run(identity) == before


def flood_zone(gateway: Machine, outside: Outside, address: str) -> None:
    """Open more connections than a small table allows a zone; the node must still accept some."""
    size = int(gateway.run(f"cat {TABLE_SIZE}"))
    assert size == 1_048_576
    gateway.run(f"echo {SMALL_TABLE} >{TABLE_SIZE}")
    zone_max = SMALL_TABLE // 8

    def zones() -> list[tuple[int, int]]:
        listed = gateway.run("ovs-appctl dpctl/ct-get-limits")
        return [(int(a), int(b)) for a, b in re.findall(r"limit=(\d+),count=(\d+)", listed)]

    wait_for(lambda: min(limit for limit, _ in zones()) < zone_max, "smaller limits")
    with ExitStack() as stack, network_of(outside.pid):
        senders = [
            stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(2 * zone_max)
        ]

        def is_full() -> bool:
            for sender in senders:
                sender.sendto(b"", (address, 9))
            return any(count >= limit > zone_max // 2 for limit, count in zones())

        wait_for(is_full, "a full zone")
        for _ in range(3):
            is_full()
        print("limits and counts:", found := zones())
        assert max(count for _, count in found) <= zone_max
        socket.create_connection((gateway.uplink_address, 22), CONNECT_LIMIT_S).close()
    gateway.run(f"echo {size} >{TABLE_SIZE}")


def serve(guest: Guest) -> None:
    """Have a guest answer at the ports 80 and 81 with a page that begins with its name."""
    guest.run(
        f"mkdir /www; {{ echo {guest.vm.name}; head -c {PAGE_BYTES} /dev/zero; }} >/www/index.html;"
        "for port in 80 81; do httpd -p $port -h /www >/dev/null 2>&1; done"
    )


def wait_for_uplink(cluster: Cluster, machine: Machine, fault: str = "") -> None:
    """Return once a node's uplink has a fault with these words, or none."""

    def is_reported() -> bool:
        ovn = cluster.inventory(machine).ovn
        faults = [uplink.fault for uplink in ovn.uplinks] if ovn and not ovn.fault else []
        return any(fault in found if fault else not found for found in faults)

    wait_for(is_reported, f"{machine.name}'s uplink to report {fault or 'no fault'}")


def gateway_of(cluster: Cluster) -> str:
    return str(next(iter(shown(cluster, "router show edge").get("gateways", ())), ""))


def shown(cluster: Cluster, command: str) -> Any:
    return json.loads(cluster.novacron(f"{command} -o json"))
