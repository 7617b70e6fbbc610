"""Hosts in network namespaces, and probes that tell which of their packets pass."""

from __future__ import annotations

import contextlib
import socket
import struct
import subprocess
import threading
from collections.abc import Iterator

from msgspec import Struct

from tests.contract.libvirt_process import LibvirtProcess
from tests.lab.commands import run
from tests.lab.outside_host import network_namespace
from tests.lab.own_network import network_of

# The kernel forwards a packet before the call that sends it returns.
DROPPED_AFTER_S = 0.15
ANY_PORT = 0

BINDING = """\
<filterbinding>
  <owner><name>{port}</name><uuid>7f3c9f0e-3c43-4f1f-8f5b-0d5a1f6f3c11</uuid></owner>
  <portdev name='{port}'/><mac address='{mac}'/><filterref filter='{name}'/>
</filterbinding>
"""


class Host(Struct, frozen=True):
    """``port`` is its cable's end on the node, ``addresses`` has one for each IP version."""

    pid: int
    port: str
    mac: str
    addresses: dict[int, str]

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        words = ("nsenter", "--target", str(self.pid), "--net", "sh", "-c", command)
        return subprocess.run(words, capture_output=True, text=True, check=False)

    def socket(self, version: int, kind: int, port: int = ANY_PORT) -> socket.socket:
        with network_of(self.pid):
            made = socket.socket(socket.AF_INET if version == 4 else socket.AF_INET6, kind)
        made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        made.settimeout(DROPPED_AFTER_S)
        made.bind((self.addresses[version], port))
        return made


@contextlib.contextmanager
def host(node: LibvirtProcess, bridge: str, number: int, subnet: str = "192.0.2") -> Iterator[Host]:
    """Yield a host on one of the node's bridges."""
    with network_namespace() as pid:
        addresses = {4: f"{subnet}.{number}", 6: f"2001:db8::{number}"}
        made = Host(pid, f"port{number}", f"52:54:00:00:00:{number:02}", addresses)
        # The node's own processes are in a pid namespace, which `node.ip` does not enter.
        peer = ("peer", "name", "eth0", "address", made.mac, "netns", str(pid))
        node.ip("link", "add", made.port, "type", "veth", *peer)
        node.ip("link", "set", made.port, "master", bridge, "up")
        inside = ("nsenter", "--target", pid, "--net", "ip")
        run(*inside, "link", "set", "eth0", "up")
        run(*inside, "address", "add", f"{addresses[4]}/24", "dev", "eth0")
        run(*inside, "address", "add", f"{addresses[6]}/64", "dev", "eth0", "nodad")
        run(*inside, "route", "add", "default", "via", f"{subnet}.1")
        try:
            yield made
        finally:
            node.ip("link", "delete", made.port)


def connect(
    client: Host, server: Host, port: int, version: int = 4, limit_s: float = DROPPED_AFTER_S
) -> tuple[socket.socket, socket.socket] | None:
    """Return the client's and the server's end of a new TCP connection; None if it is dropped."""
    with server.socket(version, socket.SOCK_STREAM, port) as listener:
        listener.listen()
        calling = client.socket(version, socket.SOCK_STREAM)
        calling.settimeout(limit_s)
        try:
            calling.connect(listener.getsockname())
            return calling, listener.accept()[0]
        except (TimeoutError, ConnectionRefusedError):
            calling.close()
            return None


def tcp(client: Host, server: Host, port: int, version: int = 4) -> bool:
    ends = connect(client, server, port, version)
    if ends is None:
        return False
    with ends[0], ends[1]:
        return passes(*ends) and passes(*reversed(ends))


def answers_bare_syn(client: Host, server: Host, port: int, version: int) -> bool:
    """Return whether a SYN without any TCP option gets an answer from a listening port."""
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    ends = b"".join(socket.inet_pton(family, end.addresses[version]) for end in (client, server))
    header = struct.pack("!HHIIHH", 999, port, 1, 0, 0x5002, 1024)
    words = ends + struct.pack("!HH", socket.IPPROTO_TCP, 20) + header
    checksum = ~(sum(struct.unpack(f"!{len(words) // 2}H", words)) % 0xFFFF) & 0xFFFF
    with network_of(client.pid):
        raw = socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_TCP)
    with raw, server.socket(version, socket.SOCK_STREAM, port) as listener:
        listener.listen()
        raw.settimeout(DROPPED_AFTER_S)
        raw.sendto(header + struct.pack("!HH", checksum, 0), (server.addresses[version], 0))
        with contextlib.suppress(TimeoutError):
            while struct.pack("!HH", port, 999) not in raw.recv(99):
                continue
            return True
    return False


def passes(sender: socket.socket, receiver: socket.socket) -> bool:
    receiver.settimeout(DROPPED_AFTER_S)
    sender.send(b"x")
    try:
        return receiver.recv(9) == b"x"
    except TimeoutError:
        return False


def udp(client: Host, server: Host, port: int, version: int = 4, source: int = ANY_PORT) -> bool:
    """Return whether a datagram and its answer pass."""
    with (
        server.socket(version, socket.SOCK_DGRAM, port) as answering,
        client.socket(version, socket.SOCK_DGRAM, source) as asking,
    ):
        asking.connect(answering.getsockname())
        answering.connect(asking.getsockname())
        return passes(asking, answering) and passes(answering, asking)


def ping(client: Host, server: Host, version: int = 4) -> bool:
    protocol, request = (socket.IPPROTO_ICMP, 8) if version == 4 else (socket.IPPROTO_ICMPV6, 128)
    client.run("echo 0 0 >/proc/sys/net/ipv4/ping_group_range")
    with network_of(client.pid):
        family = socket.AF_INET if version == 4 else socket.AF_INET6
        asking = socket.socket(family, socket.SOCK_DGRAM, protocol)
    with asking, contextlib.suppress(TimeoutError):
        asking.settimeout(DROPPED_AFTER_S)
        asking.sendto(bytes([request]) + bytes(15), (server.addresses[version], 0))
        return bool(asking.recv(99))
    return False


@contextlib.contextmanager
def datagram_stream(client: Host, server: Host, port: int, version: int = 4) -> Iterator[list[int]]:
    """Send a datagram each millisecond; then the list has the numbers of sent and received ones."""
    counts, done = [0, 0], threading.Event()
    with (
        server.socket(version, socket.SOCK_DGRAM, port) as receiver,
        client.socket(version, socket.SOCK_DGRAM) as sender,
    ):
        receiver.setblocking(False)

        def send() -> None:
            while not done.wait(0.001):
                counts[0] += 1
                # While a filter drops the request for the neighbour, datagrams fill the buffer.
                with contextlib.suppress(TimeoutError):
                    sender.sendto(b"x", receiver.getsockname())
                with contextlib.suppress(BlockingIOError):
                    counts[1] += len(receiver.recv(9))

        thread = threading.Thread(target=send)
        thread.start()
        try:
            yield counts
        finally:
            done.set()
            thread.join()
