"""A lab with a router, guests behind it, and an outside host on the bridge of the uplink.

The guests are web-1 (on n1 or n2) and web-2 (on n3) in the network app, and db (on n2) in the
network data. On port 80 each sends its name and then echoes; on port 81 it sends what ``announce``
writes. The outside host is also the router's next hop.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

from msgspec.structs import replace

from controlplane.cli.vm.state import node_of
from tests.contract.agent_guest import AGENT_CMDLINE, download_agent_guest
from tests.lab.cluster import Lab, LabPlan
from tests.lab.commands import run
from tests.lab.guests.obeying_guest import ObeyingGuest
from tests.lab.guests.talking_guest import talking
from tests.lab.layout import GUEST_SUBNET, UPLINK
from tests.lab.link import wait_until
from tests.lab.outside_host import OUTSIDE_ADDRESS, outside_host
from tests.lab.own_network import network_of, own_network
from tests.lab.scenarios.ovn_cell import PLAN, OvnCell, guest

ROUTER, WEB_1, WEB_2, BALANCED = (f"{GUEST_SUBNET}.{number}" for number in range(200, 204))
INSIDE = {"web-1": "10.0.0.11", "web-2": "10.0.0.12", "db": "10.0.1.13"}
ECHO, NEWS, CLOSED = 80, 81, 82
OUTSIDE_PORT = 9000
# Open vSwitch in user space translates no ping with the identifier 0.
PING = struct.pack("!BBHHH", 8, 0, 0xF7FE, 1, 0)
LIMIT_S = 60.0
# A packet that passes is answered within milliseconds, and within this on a busy machine.
DROPPED_AFTER_S = 2.0

_SERVE = f"""
until ip route add default via "$1"; do sleep 0.2; done
printf '#!/bin/sh\\necho %s\\nexec cat\\n' "$2" >/greet
printf '#!/bin/sh\\nexec tail -n 0 -f /news\\n' >/follow
chmod +x /greet /follow
touch /news
nc -ll -p {NEWS} -e /follow </dev/null >/dev/null 2>&1 &
nc -ll -p {CLOSED} -e /greet </dev/null >/dev/null 2>&1 &
"""


class RouterCluster(OvnCell):
    def __init__(self, lab: Lab, outside_pid: int) -> None:
        super().__init__(lab)
        self.outside_pid = outside_pid

    def call(self, request: str, body: object = None) -> Any:
        """Send a request such as ``GET routers/edge``. Raises CliError."""
        method, path = request.split()
        client, path = self.api.client, f"/api/v1/{path}"
        arguments = (path,) if method in ("GET", "DELETE") else (path, body)
        return json.loads(getattr(client, method.lower())(*arguments).body)

    def guest(self, name: str) -> ObeyingGuest:
        vm = self.vm(name)
        return ObeyingGuest(self.lab.node(node_of(vm)), vm.id)

    def prepare(self, name: str) -> None:
        """Give a guest that boots its route and its servers."""
        self.guest(name).wait_for_agent()
        lease = self.report(name, lambda said: said.lease).lease
        self.guest(name).run(f"set -- {lease.router} {name}\n{_SERVE}")
        self.start_server(name)

    def start_server(self, name: str) -> None:
        self.guest(name).run(
            f"nc -ll -p {ECHO} -e /greet </dev/null >/dev/null 2>&1 & echo $! >/server"
        )

    def kill_server(self, name: str) -> None:
        self.guest(name).run("kill $(cat /server)")

    def announce(self, name: str) -> None:
        self.guest(name).run("echo news >>/news")

    def outside_socket(
        self, kind: int = socket.SOCK_STREAM, protocol: int = 0, family: int = socket.AF_INET
    ) -> socket.socket:
        with network_of(self.outside_pid):
            made = socket.socket(family, kind, protocol)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.settimeout(LIMIT_S)
        return made

    def on_outside_host(self, *command: str) -> None:
        run("nsenter", "--target", self.outside_pid, "--net", *command)

    def greeting(self, address: str, port: int = ECHO) -> str:
        """Return the name of the guest that answers the outside host; empty if none does."""
        with self.outside_socket() as client:
            return greeting_on(client, address, port)

    def greeting_for(self, name: str, address: str, port: int = ECHO) -> str:
        """Return the first line that a guest gets from an address; empty if it gets none."""
        wait_s = round(DROPPED_AFTER_S)
        command = f"sleep {wait_s} | timeout {wait_s} nc {address} {port} 2>/dev/null | head -n 1"
        return self.guest(name).run(command).strip()

    def gateways(self) -> list[str]:
        return list(
            self.eventually(lambda: self.call("GET routers/edge"), "the router")["gateways"]
        )

    def use_gateway(self, node: str) -> None:
        """Make a node the active gateway, once all three are gateways."""
        until(lambda: len(self.gateways()) == 3, "three gateways")
        self.call("PATCH routers/edge", {"gateway": node})
        # A gateway stands by only once its BFD sessions are up.
        time.sleep(3)
        until(lambda: self.greeting(WEB_2) == "web-2", "the floating IP")
        assert self.gateways()[0] == node

    @contextlib.contextmanager
    def pinging(self, address: str) -> Iterator[Callable[[], float]]:
        """Ping from outside. The function waits for answers, and returns the longest gap."""
        times: list[float] = []
        with self.outside_socket(socket.SOCK_RAW, socket.IPPROTO_ICMP) as pinger:
            pinger.settimeout(0.05)
            pinger.connect((address, 0))

            def ping() -> None:
                with contextlib.suppress(OSError):
                    pinger.send(PING)
                    if pinger.recv(99)[20] == 0:
                        times.append(time.monotonic())
                        time.sleep(0.05)

            def longest_gap_s() -> float:
                count = len(times)
                until(lambda: len(times) > count + 10, f"answers of {address}")
                return max((b - a for a, b in itertools.pairwise(times)), default=0.0)

            with repeating(ping):
                longest_gap_s()
                yield longest_gap_s


def greeting_on(client: socket.socket, address: str, port: int = ECHO) -> str:
    client.settimeout(DROPPED_AFTER_S)
    try:
        client.connect((address, port))
        client.settimeout(LIMIT_S / 4)
        return client.recv(99).decode().strip()
    except OSError:
        return ""


def until(holds: Callable[[], object], what: str) -> None:
    wait_until(lambda: bool(holds()), what, limit_s=LIMIT_S)


@contextlib.contextmanager
def repeating(action: Callable[[], None]) -> Iterator[None]:
    """Repeat an action in a thread, and raise its error at the end of the block."""
    done = threading.Event()
    errors: list[Exception] = []

    def repeat() -> None:
        try:
            while not done.is_set():
                action()
        except (OSError, AssertionError) as error:
            errors.append(error)

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    if errors:
        raise errors[0]


@contextlib.contextmanager
def empty_router_cluster(plan: LabPlan) -> Iterator[RouterCluster]:
    """Yield the cluster with its router, networks and security groups, but without guests."""
    with ExitStack() as stack:
        stack.enter_context(own_network())
        lab = stack.enter_context(Lab(plan))
        outside_pid = stack.enter_context(outside_host())
        cluster = stack.enter_context(closing(RouterCluster(lab, outside_pid)))
        _create_networks(cluster)
        yield cluster


@contextlib.contextmanager
def router_cluster(replicas: int) -> Iterator[RouterCluster]:
    download_agent_guest()
    with empty_router_cluster(replace(PLAN, replicas=replicas, guest_agent=True)) as cluster:
        _create_guests(cluster)
        until(lambda: cluster.greeting(WEB_1) and cluster.greeting(WEB_2), "the floating IPs")
        yield cluster


def _create_networks(cluster: RouterCluster) -> None:
    public = {"name": "public", "uplink": UPLINK, "subnet": f"{GUEST_SUBNET}.0/24"}
    public |= {"gateway": OUTSIDE_ADDRESS, "first": ROUTER, "last": f"{GUEST_SUBNET}.220"}
    cluster.eventually(lambda: cluster.call("POST networks", public), "the uplink")
    cluster.call("POST routers", {"name": "edge", "outside": "public"})
    for name, subnet in (("app", "10.0.0.0/24"), ("data", "10.0.1.0/24")):
        overlay = {"name": name, "overlay": True, "subnet": subnet, "router": "edge"}
        cluster.call("POST networks", overlay)
    # With outbound rules, replies in both directions depend on connection tracking.
    allow_out = [
        f"tcp:{OUTSIDE_PORT}",
        *(f"tcp:{ECHO}@{to}" for to in ("10.0.0.0/8", WEB_1)),
    ]
    web = {"name": "web", "allow": [f"tcp:{ECHO}-{NEWS}", "ping"], "allow_out": allow_out}
    cluster.call("POST security-groups", web)
    cluster.call("POST security-groups", {"name": "db", "allow": [f"tcp:{ECHO}@web"]})


def _create_guests(cluster: RouterCluster) -> None:
    bodies = []
    for name, zones in (("web-1", "ab"), ("web-2", "c"), ("db", "b")):
        role, network = ("db", "data") if name == "db" else ("web", "app")
        cmdline = f"{talking(dhcp='eth0')} {AGENT_CMDLINE}"
        body = guest(name, zones, cmdline, f"{network}={INSIDE[name]}")
        nics = (replace(body.spec.nics[0], groups=(role,)),)
        spec = replace(body.spec, nics=nics, memory_mib=192)
        bodies.append(replace(body, spec=spec, labels={"app": role}))
    cluster.create(*bodies)
    for name in INSIDE:
        cluster.prepare(name)
    for name in ("web-1", "web-2"):
        cluster.call("POST floating-ips", {"network": "public", "vm": name})
    cluster.call("POST floating-ips", {"network": "public"})
    balancer = {"name": "web", "floating_ip": BALANCED, "port": ECHO, "selector": {"app": "web"}}
    cluster.call("POST load-balancers", balancer | {"check_s": 1})
