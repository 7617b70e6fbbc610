"""Checks where open flows go when a floating IP, a backend or the upstream router changes.

The lab and the full machines share these checks. They need the guests web-1 and web-2 behind a
router, with the label app=web, a group that passes UDP in both directions, and a TCP server on
port 80 that sends its name and then echoes. A TCP load balancer on port 80 leads to both.
"""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack

from controlplane.cli.core.client import path_of
from tests.lab.api import LabApi
from tests.lab.commands import run
from tests.lab.own_network import network_of
from tests.lab.scenarios.router_cluster import ECHO, repeating

GUESTS = ("web-1", "web-2")
_UDP_PORT, _DNS_PORT = 5000, 53
_SEND_PERIOD_S = 0.2
# No guest listens for UDP, so each datagram counts as one for a closed port.
_COUNT_DATAGRAMS = "awk '/^Udp: [0-9]/ { print $3 }' /proc/net/snmp"
_SAMPLE_S = 1.0
_ANSWER_LIMIT_S = 60.0


class OpenFlows:
    """``outside_pid`` is a process of the upstream router, whose address is ``outside``."""

    def __init__(
        self,
        api: LabApi,
        outside_pid: int,
        outside: str,
        in_guest: Callable[[str, str], str],
        until: Callable[[Callable[[], bool], str], object],
    ) -> None:
        self._client = api.client
        self._outside_pid = outside_pid
        self._outside = outside
        self._in_guest = in_guest
        self._until = until

    def check_moved_floating_ip(
        self,
        floating: str,
        balanced: str,
        during: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext,
    ) -> None:
        """Move web-1's floating IP to web-2, which has none, inside the context ``during``."""
        with ExitStack() as stack:
            old = self._connect(stack, floating, "web-1")
            bystanders = [self._connect(stack, balanced, name) for name in GUESTS]
            # One flow begins outside, and one in the guest.
            stack.enter_context(self._sending(self._socket(stack), (floating, _UDP_PORT)))
            server = self._socket(stack)
            server.bind((self._outside, _DNS_PORT))
            self._in_guest("web-1", f"timeout 3 nslookup name {self._outside} || true")
            source = server.recvfrom(512)[1]
            assert source[0] == floating
            stack.enter_context(self._sending(server, source))
            assert self._receivers() == ["web-1"]

            with during():
                self._client.patch(path_of("floating-ips", floating), {"vm": "web-2"})

            self._await_receiver("web-2")
            assert not _echoes(old)
            assert all(map(_echoes, bystanders))

    def check_removed_backend(self, balanced: str) -> None:
        """Take the backend of a UDP flow out of both balancers, and put it back."""
        balancer = {"name": "log", "floating_ip": balanced, "protocol": "udp", "port": _UDP_PORT}
        self._client.post(path_of("load-balancers"), balancer | {"selector": {"app": "web"}})
        with ExitStack() as stack:
            stack.callback(self._client.delete, path_of("load-balancers", "log"))
            connections = {name: self._connect(stack, balanced, name) for name in GUESTS}
            stack.enter_context(self._sending(self._socket(stack), (balanced, _UDP_PORT)))
            self._until(lambda: bool(self._receivers()), "the UDP balancer")
            (first,) = self._receivers()
            (other,) = set(GUESTS) - {first}

            self._client.patch(path_of("vms", first), {"labels": {"app": "old"}})
            stack.callback(self._client.patch, path_of("vms", first), {"labels": {"app": "web"}})

            self._await_receiver(other)
            assert _echoes(connections[other])

    def check_replaced_upstream(self, name: str) -> None:
        """Give the upstream router another MAC. The guest ``name`` has no floating IP."""
        ping = f"ping -c 1 -W 2 {self._outside} >/dev/null && echo answered || true"
        self._until(lambda: bool(self._in_guest(name, ping)), "the upstream router")
        # Its own ARP requests would tell the router of the new MAC.
        requests = "/proc/sys/net/ipv4/neigh/eth0/mcast_solicit"
        try:
            self._on_outside_host(f"echo 0 >{requests}; ip link set eth0 address 02:11:22:33:44:55")
            began_s = time.monotonic()
            self._until(lambda: bool(self._in_guest(name, ping)), "the new MAC")
            print(f"the new MAC was used within {time.monotonic() - began_s:.0f} s")
        finally:
            self._on_outside_host(f"echo 3 >{requests}")

    def _await_receiver(self, name: str) -> None:
        began_s = time.monotonic()
        self._until(lambda: self._receivers() == [name], f"UDP to reach only {name}")
        print(f"UDP reached only {name} within {time.monotonic() - began_s:.0f} s")

    def _receivers(self) -> list[str]:
        """Return the guests at which datagrams arrive."""
        before = {name: self._in_guest(name, _COUNT_DATAGRAMS) for name in GUESTS}
        time.sleep(_SAMPLE_S)
        return [name for name in GUESTS if self._in_guest(name, _COUNT_DATAGRAMS) != before[name]]

    def _socket(self, stack: ExitStack, kind: int = socket.SOCK_DGRAM) -> socket.socket:
        with network_of(self._outside_pid):
            made = stack.enter_context(socket.socket(type=kind))
        made.settimeout(_ANSWER_LIMIT_S)
        return made

    def _connect(self, stack: ExitStack, address: str, name: str) -> socket.socket:
        """Return a connection to an address that a certain guest has accepted."""
        made: list[socket.socket] = []

        def is_accepted() -> bool:
            made.append(self._socket(stack, socket.SOCK_STREAM))
            with contextlib.suppress(OSError):
                made[-1].connect((address, ECHO))
                return made[-1].recv(99).decode().strip() == name
            return False

        self._until(is_accepted, f"{name} at {address}")
        return made[-1]

    @contextlib.contextmanager
    def _sending(self, sender: socket.socket, destination: tuple[str, int]) -> Iterator[None]:
        def send() -> None:
            sender.sendto(b"x", destination)
            time.sleep(_SEND_PERIOD_S)

        with repeating(send):
            yield

    def _on_outside_host(self, script: str) -> None:
        run("nsenter", "--target", self._outside_pid, "--net", "sh", "-ec", script)


def _echoes(connection: socket.socket) -> bool:
    with contextlib.suppress(OSError):
        connection.sendall(b"x")
        return connection.recv(1) == b"x"
    return False
