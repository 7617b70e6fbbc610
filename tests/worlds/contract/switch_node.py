"""A node of network namespaces, with a real Open vSwitch and a Linux bridge that is in use.

    outside -- eth0 -- br0 -- vnet0 -- guest

The bridge has the node's address, and neither its MAC nor its MTU was set.
"""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from agent.hypervisor.network_names import uplink_port
from agent.uplink_host import read_uplink
from tests.lab.commands import attempt, run
from tests.lab.link import wait_until
from tests.lab.outside_host import network_namespace
from tests.lab.ovn_node import ROLE_PROGRAMS
from tests.lab.own_network import network_of

JUMBO = 9000
# Higher than nearly all random MACs, one of which the bridge would otherwise adopt.
CARD_MAC = "fe:ff:00:00:00:01"
UPLINKS = (sys.executable, "-I", "-S", str(ROLE_PROGRAMS / "ovn_uplinks.py"))
_DATABASE = "/run/openvswitch/conf.db"
_DAEMONS = {
    "ovsdb-server": (_DATABASE, "--remote=punix:/run/openvswitch/db.sock"),
    "ovs-vswitchd": (),
}
_ANSWER_LIMIT_S = 2.0


class Host:
    """An address in the network namespace of a process."""

    def __init__(self, pid: int, address: str) -> None:
        self.address = address
        self.pid = pid
        self.inside = ("nsenter", f"--target={self.pid}", "--net", "--mount", "--")
        self.devices = Path(f"/proc/{self.pid}/root/sys/class/net")

    def sh(self, script: str) -> str:
        return run(*self.inside, "sh", "-ec", script)

    def socket(self, kind: socket.SocketKind = socket.SOCK_DGRAM) -> socket.socket:
        """Return a socket on a free port of the host's address."""
        with network_of(self.pid):
            created = socket.socket(socket.AF_INET, kind)
        created.settimeout(_ANSWER_LIMIT_S)
        created.bind((self.address, 0))
        return created


class SwitchNode(Host):
    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack.enter_context(network_namespace()), "192.0.2.1")
        self._stack = stack
        self._programs: dict[str, subprocess.Popen[bytes]] = {}
        stack.callback(self._kill_all)
        self.outside, self.guest = self.connect("eth0", 2), self.connect("vnet0", 3)
        self.sh(
            f"ip link set eth0 address {CARD_MAC}; ip link set vnet0 address fe:ff:00:00:00:02; "
            f"mkdir /run/openvswitch; ovsdb-tool create {_DATABASE}"
        )
        self.create_bridge()

    def connect(self, port: str, number: int) -> Host:
        """Return a new host behind a port of the node."""
        host = Host(self._stack.enter_context(network_namespace()), f"192.0.2.{number}")
        self.sh(
            f"ip link add {port} mtu {JUMBO} up type veth peer eth0 mtu {JUMBO} netns {host.pid}"
        )
        host.sh(f"ip address add {host.address}/24 dev eth0; ip link set eth0 up")
        return host

    def connect_to_switch(self, switch: str, number: int, settings: str = "") -> Host:
        """Return a new host on a bridge of Open vSwitch."""
        port = f"port{number}"
        host = self.connect(port, number)
        host.sh("ethtool -K eth0 tx off")
        self.sh(f"ip link set {port} arp off; ovs-vsctl add-port {switch} {port} {settings}")
        return host

    def create_bridge(self) -> None:
        self.sh(
            "ip link add br0 up type bridge; ip link set eth0 master br0; "
            f"ip link set vnet0 master br0; ip address add {self.address}/24 dev br0"
        )

    def bridge_identity(self) -> list[str]:
        return [(self.devices / "br0" / name).read_text().strip() for name in ("address", "mtu")]

    def start_switch(self) -> None:
        """Start those of Open vSwitch's daemons that do not run."""
        for daemon, arguments in _DAEMONS.items():
            if daemon not in self._programs:
                self.start(daemon, daemon, *arguments, "--pidfile", "-vconsole:off", "-vsyslog:off")
        setting = "external_ids:ovn-bridge-datapath-type=netdev"
        command = ("ovs-vsctl", "--timeout=30", "init", "--", "set", "Open_vSwitch", ".", setting)
        wait_until(lambda: attempt(*self.inside, *command).returncode == 0, "Open vSwitch")

    def start(self, name: str, *command: str) -> None:
        self._programs[name] = subprocess.Popen((*self.inside, *command))

    def kill(self, name: str) -> None:
        program = self._programs.pop(name)
        program.kill()
        program.wait()

    def _kill_all(self) -> None:
        for name in list(self._programs):
            self.kill(name)

    def signal(self, name: str, number: int) -> None:
        os.kill(self._programs[name].pid, number)

    def fault(self, uplink: str = "wan", bridge: str = "br0") -> str:
        """Return what the agent would report."""
        return read_uplink(uplink, bridge, self.devices).fault

    def wait_for_uplink(self, uplink: str = "wan", bridge: str = "br0") -> str:
        """Return the uplink's bridge in Open vSwitch, once the agent would report no fault."""
        wait_until(lambda: not self.fault(uplink, bridge), f"uplink {uplink}")
        return uplink_port(uplink).replace("ncup", "ncbr")


def exchange(asker: socket.socket, answerer: socket.socket, size: int = 8) -> bool:
    """Return whether a datagram and its answer arrive."""
    try:
        asker.sendto(bytes(size), answerer.getsockname())
        answerer.sendto(*answerer.recvfrom(JUMBO))
        return len(asker.recv(JUMBO)) == size
    except TimeoutError:
        return False


def reaches(asker: Host, answerer: Host, size: int = 8) -> bool:
    with asker.socket() as one, answerer.socket() as other:
        return exchange(one, other, size)


@contextmanager
def losing_nothing(*pairs: tuple[Host, Host]) -> Iterator[None]:
    """Exchange large datagrams between each pair about every millisecond; none may be lost."""
    results: list[bool] = []
    ended = threading.Event()
    with ExitStack() as stack:
        sockets = [[stack.enter_context(host.socket()) for host in pair] for pair in pairs]

        def ask_all() -> None:
            results.extend(exchange(one, other, JUMBO - 28) for one, other in sockets)

        def keep_asking() -> None:
            while not ended.is_set():
                ask_all()
                time.sleep(0.001)

        ask_all()
        thread = threading.Thread(target=keep_asking)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
        ask_all()
    print(f"{results.count(False)} of {len(results)} exchanges were lost")
    assert all(results)
