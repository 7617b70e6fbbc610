"""Tests which packets the filter of a NIC with security groups passes, with libvirt's nwfilter."""

from __future__ import annotations

import contextlib
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import libvirt
import pytest
from msgspec.structs import replace

from agent.libvirt.node import nic_filters
from agent.libvirt.node.networks import ensure_filters
from agent.libvirt.xml.nic_filter import nic_filter_xml
from agent.libvirt.xml.nwfilter import BY_IPV4, BY_IPV6
from shared.parts.attachments import Port
from shared.parts.firewall import VRRP_GROUPS, FirewallRule, IpProtocol, NicFirewall, parse_rule
from tests.contract.libvirt_process import BRIDGE, LibvirtProcess, libvirt_process
from tests.contract.networks import frames, probes
from tests.contract.networks.probes import Host, answers_bare_syn, connect, passes, ping, tcp, udp
from tests.lab.commands import run
from tests.lab.link import wait_until
from tests.lab.own_network import network_of
from tests.lab.start_guard import script
from tests.source_tree import ROOT

pytestmark = pytest.mark.libvirt

VERSIONS = (4, 6)
VRRP, ESP, GRE = 112, 50, 47
VIRTUAL = {4: "192.0.2.150", 6: "2001:db8::150"}
FOREIGN = {4: "192.0.2.151", 6: "2001:db8::151"}
NAT = """
<network><name>{0}</name><forward mode='nat'/><bridge name='{0}' stp='off'/>
  <ip address='{1}.1' prefix='24'/></network>
"""


class Lan:
    """A node with the bridge firewall on; ``guest`` is filtered by ``allow``, ``peer`` is not."""

    def __init__(self, node: LibvirtProcess, stack: contextlib.ExitStack) -> None:
        self.node, self.stack = node, stack
        self.connection = stack.enter_context(contextlib.closing(libvirt.open(node.uri)))
        ensure_filters(self.connection)
        self.guest, self.peer = self.host(10), self.host(20)
        self._bound: set[str] = set()

    def host(self, number: int, bridge: str = BRIDGE, subnet: str = "192.0.2") -> Host:
        return self.stack.enter_context(probes.host(self.node, bridge, number, subnet))

    def filter_bridges(self) -> None:
        command = (sys.executable, "-m", "agent", "filter-bridges")
        run(*self.node.inside, "env", f"PYTHONPATH={ROOT}", *command)

    def call_iptables(self, value: int) -> None:
        for name in ("iptables", "ip6tables"):
            path = f"/proc/sys/net/bridge/bridge-nf-call-{name}"
            run(*self.node.inside, "sh", "-c", f"echo {value} >{path}")

    def allow(
        self,
        inbound: Sequence[str | FirewallRule],
        outbound: Sequence[str] = (),
        *,
        host: Host | None = None,
        moved: bool = False,
        guarded: bool = False,
    ) -> None:
        host = host or self.guest
        firewall = NicFirewall(
            mac=host.mac,
            inbound=tuple(parse_rule(rule) if isinstance(rule, str) else rule for rule in inbound),
            outbound=tuple(map(parse_rule, outbound)),
            moved=moved,
        )
        port = Port(network="lan", mac=host.mac, guarded=guarded, address=host.addresses[4])
        self.connection.nwfilterDefineXML(nic_filter_xml(host.port, port, firewall))
        if host.port not in self._bound:
            self._bound.add(host.port)
            binding = probes.BINDING.format(port=host.port, mac=host.mac, name=host.port)
            self.connection.nwfilterBindingCreateXML(binding)


@contextlib.contextmanager
def new_lan(debian_root: Path | None) -> Iterator[Lan]:
    with libvirt_process(debian_root, disk_leases=False) as node, contextlib.ExitStack() as stack:
        yield Lan(node, stack)


@pytest.fixture(scope="module")
def lan(debian_root: Path | None) -> Iterator[Lan]:
    with new_lan(debian_root) as made:
        made.filter_bridges()
        yield made


@pytest.fixture
def own_lan(debian_root: Path | None) -> Iterator[Lan]:
    """For tests that need no hosts, filters or neighbours of earlier ones."""
    with new_lan(debian_root) as made:
        made.filter_bridges()
        yield made


def test_rules_allow_their_connections_and_nothing_else(lan: Lan) -> None:
    guest, peer = lan.guest, lan.peer
    inexpressible = (parse_rule("any@web"), FirewallRule(protocol=IpProtocol.UNKNOWN))
    near = ("tcp:22@192.0.2.0/24", "tcp:23@2001:db8::/64", "tcp:24@198.51.100.0/24")
    lan.allow(["tcp:80-81", "udp:53", "ping", *near, *inexpressible], ["tcp:443@192.0.2.20"])
    for version in VERSIONS:
        reached = {port for port in (22, 23, 24, 80, 81, 82) if tcp(peer, guest, port, version)}
        assert reached == {80, 81, 22 if version == 4 else 23}
        assert (udp(peer, guest, 53, version), udp(peer, guest, 80, version)) == (True, False)
        assert (ping(peer, guest, version), ping(guest, peer, version)) == (True, False)
        assert tcp(guest, peer, 443, version) is (version == 4)
        assert not tcp(guest, peer, 80, version)
    assert udp(guest, peer, 67, source=68), "DHCP"
    assert udp(guest, peer, 547, 6, source=546), "DHCPv6"


def test_change_of_rules_opens_no_port_and_ends_only_removed_connections(lan: Lan) -> None:
    guest, peer = lan.guest, lan.peer
    lan.allow(["tcp:80", "tcp:81", "udp:53"], ["udp:123"])
    kept, removed = connect(peer, guest, 80), connect(peer, guest, 81)
    assert kept is not None
    assert removed is not None
    with (
        probes.datagram_stream(peer, guest, 53) as allowed,
        probes.datagram_stream(peer, guest, 54) as inbound,
        probes.datagram_stream(guest, peer, 54) as outbound,
    ):
        lan.allow(["tcp:80", "udp:53"], ["udp:123"], guarded=True)
    assert allowed[0] == allowed[1] > 100
    assert (inbound[1], outbound[1]) == (0, 0)
    with kept[0], kept[1], removed[0], removed[1]:
        assert (passes(*kept), passes(*removed)) == (True, False)

    with guest.socket(4, socket.SOCK_DGRAM) as asking:
        asking.connect((peer.addresses[4], 123))
        asking.send(b"x")
        with pytest.raises(ConnectionRefusedError):  # by a related ICMP error
            asking.recv(9)
    assert guest.run("ip address add 192.0.2.11/24 dev eth0").returncode == 0
    assert udp(guest, peer, 123)
    assert not udp(Host(guest.pid, "", "", {4: "192.0.2.11"}), peer, 123), "anti-spoofing"


def test_moved_guest_keeps_untracked_connections_and_gets_no_new_ones(lan: Lan) -> None:
    guest, peer = lan.guest, lan.peer
    lan.allow(["tcp:80"], ["any"], moved=True)
    with contextlib.ExitStack() as stack:
        stack.callback(lan.call_iptables, 1)
        lan.call_iptables(0)  # as if they were opened on another node
        directions = []
        for version in VERSIONS:
            for client, server, port in ((peer, guest, 80), (guest, peer, 443)) * 2:
                ends = connect(client, server, port, version, limit_s=5)
                assert ends is not None
                opened = [stack.enter_context(end) for end in ends]
                directions.append(opened[::-1] if len(directions) % 4 < 2 else opened)
        lan.call_iptables(1)
        assert [passes(*ends) and passes(*ends[::-1]) for ends in directions] == [True] * 8
        lan.call_iptables(0)  # the guest leaves, and comes back to stale entries
        for sender, receiver in directions:
            receiver.settimeout(None)
            for _ in range(1000):
                sender.sendall(bytes(10_000))
                receiver.recv(10_000, socket.MSG_WAITALL)
        lan.call_iptables(1)
        assert [passes(*ends[::-1]) and passes(*ends) for ends in directions] == [True] * 8
    for version in VERSIONS:
        assert (tcp(peer, guest, 80, version), tcp(peer, guest, 22, version)) == (True, False)
        assert not answers_bare_syn(peer, guest, 22, version)
        assert answers_bare_syn(peer, guest, 80, version)


@pytest.mark.long
def test_two_filtered_guests_on_one_node_need_both_their_rules(lan: Lan) -> None:
    other = lan.host(30)
    lan.allow([], ["tcp:80-81"])
    lan.allow(["tcp:81-82"], host=other)
    assert {port for port in (80, 81, 82) if tcp(lan.guest, other, port)} == {81}


@pytest.mark.long
def test_vlan_tags_hide_no_packet_from_the_rules(lan: Lan) -> None:
    lan.allow(["udp:53"])
    datagram = frames.udp4("192.0.2.20", 1000, 54)
    sent = {
        "allowed": frames.udp4("192.0.2.20", 1000, 53),
        "plain": datagram,
        "one tag": frames.tagged(frames.udp4("192.0.2.20", 1001, 54)),
        "service tag": frames.tagged(frames.udp4("192.0.2.20", 1002, 54), service=True),
        "two tags": frames.tagged(frames.tagged(frames.udp4("192.0.2.20", 1003, 54))),
    }
    lan.node.ip("link", "add", "other-port", "type", "veth", "peer", "name", "neighbour")
    lan.node.ip("link", "set", "other-port", "master", BRIDGE, "up")
    lan.node.ip("link", "set", "neighbour", "up")
    assert frames.arrived(lan.node.inside, "neighbour", lan.guest.port, sent) == {"allowed"}


@pytest.mark.long
def test_nat_networks_stay_apart_and_their_node_obeys_the_rules(debian_root: Path | None) -> None:
    with new_lan(debian_root) as lan:
        lan.filter_bridges()
        hosts = []
        for number, subnet in ((40, "198.51.100"), (50, "203.0.113")):
            lan.connection.networkCreateXML(NAT.format(f"nat{number}", subnet))
            hosts.append(lan.host(number, f"nat{number}", subnet))
        guest, stranger = hosts
        lan.node.ip("address", "add", "192.0.2.1/24", "dev", BRIDGE)
        node = Host(lan.node.pid, "", "", {4: "198.51.100.1"})
        lan.allow(["tcp:22"], ["tcp:80"], host=guest)
        assert (tcp(guest, lan.peer, 80), tcp(guest, lan.peer, 81)) == (True, False)
        assert not tcp(guest, stranger, 80)
        assert (tcp(node, guest, 22), tcp(node, guest, 23)) == (True, False)
        assert (tcp(guest, node, 80), tcp(guest, node, 81)) == (True, False)


@pytest.mark.long
def test_unfiltered_hosts_lose_nothing_under_a_policy_of_drop(debian_root: Path | None) -> None:
    with new_lan(debian_root) as lan:
        lan.call_iptables(0)
        run(*lan.node.inside, "iptables", "-P", "FORWARD", "DROP")
        idle = connect(lan.guest, lan.peer, 80, limit_s=5)
        assert idle is not None
        with idle[0], idle[1], probes.datagram_stream(lan.peer, lan.guest, 53) as counts:
            lan.filter_bridges()
            rules = run(*lan.node.inside, "iptables", "-S")
            lan.filter_bridges()
            assert run(*lan.node.inside, "iptables", "-S") == rules
            assert passes(*reversed(idle))
        assert counts[0] == counts[1] > 100


@pytest.mark.long
def test_unit_notices_a_flush_and_its_restart_restores_the_filters(
    debian_root: Path | None,
) -> None:
    def check() -> tuple[bool, str]:
        """Run one pass of the unit's loop; return whether it goes on, and the sysctls."""
        once = 'sleep() { [ -z "$ran" ] && ran=1; }; ' + script("novacron-bridge-firewall")
        done = subprocess.run((*lan.node.inside, "sh", "-c", once), check=False)
        sysctls = (f"/proc/sys/net/bridge/bridge-nf-call-{name}tables" for name in ("ip", "ip6"))
        return done.returncode == 0, "".join(run(*lan.node.inside, "cat", *sysctls).split())

    def is_filtered() -> bool:
        return not any(tcp(lan.peer, lan.guest, 81, version) for version in VERSIONS)

    flushes = {"iptables -F": "01", "ip6tables -F": "10", "nft flush ruleset": "01"}
    with new_lan(debian_root) as lan:
        lan.filter_bridges()
        lan.allow(["tcp:80"])
        for flush, sysctls in (flushes | {"iptables -F INPUT": "11"}).items():
            assert check() == (True, "11")
            run(*lan.node.inside, *flush.split())
            assert is_filtered() is (flush not in flushes)
            assert check() == (False, sysctls)
            lan.filter_bridges()
            lan.node.signal_libvirtd(signal.SIGHUP)
            wait_until(is_filtered, f"the filter to be back after {flush}")
            # Waits until libvirt has finished.
            lan.allow(["tcp:80"])
            assert tcp(lan.peer, lan.guest, 80)


def posing(host: Host, addresses: dict[int, str]) -> Host:
    host.run(f"ip address add {addresses[4]}/24 dev eth0")
    host.run(f"ip address add {addresses[6]}/64 dev eth0 nodad")
    return replace(host, addresses=addresses)


def arrives(sender: Host, receiver: Host, protocol: int, version: int, *, group: bool) -> bool:
    """Return whether a packet of an IP protocol arrives, sent to VRRP's group or to the host."""
    family = socket.AF_INET if version == 4 else socket.AF_INET6
    with network_of(sender.pid):
        sending = socket.socket(family, socket.SOCK_RAW, protocol)
    with network_of(receiver.pid):
        receiving = socket.socket(family, socket.SOCK_RAW, protocol)
        index = socket.if_nametoindex("eth0").to_bytes(4, "little")
        joined = socket.inet_pton(family, VRRP_GROUPS[version])
        if version == 4:
            receiving.setsockopt(socket.SOL_IP, socket.IP_ADD_MEMBERSHIP, joined + bytes(4) + index)
        else:
            receiving.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, joined + index)
    with sending, receiving, contextlib.suppress(TimeoutError):
        sending.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"eth0")
        sending.bind((sender.addresses[version], 0))
        receiving.settimeout(probes.DROPPED_AFTER_S)
        to = VRRP_GROUPS[version] if group else receiver.addresses[version]
        sending.sendto(bytes.fromhex("0400040000080000"), (to, 0))  # also a valid UDP header
        return bool(receiving.recv(99))
    return False


@pytest.mark.long
@pytest.mark.parametrize(("version", "number"), [(4, 30), (6, 40)])
def test_shared_filter_gets_a_virtual_ip_without_a_gap(
    own_lan: Lan, version: int, number: int
) -> None:
    lan = own_lan
    guest, stranger = lan.host(number), lan.host(number + 1)
    for host in (guest, stranger):
        binding = probes.BINDING.format(port=host.port, mac=host.mac, name="NAME")
        name, own = (BY_IPV4, BY_IPV6)[version == 6], host.addresses[version]
        reference = f"'{name}'><parameter name='IP' value='{own}'/></filterref>"
        lan.connection.nwfilterBindingCreateXML(binding.replace("'NAME'/>", reference))
    virtual, foreign = posing(guest, VIRTUAL), posing(guest, FOREIGN)
    wait_until(lambda: udp(guest, lan.peer, 53, version), "the neighbour")

    for wanted in ((VIRTUAL[version],), ()):
        with (
            probes.datagram_stream(guest, lan.peer, 54, version) as own_packets,
            probes.datagram_stream(foreign, lan.peer, 55, version) as forged,
        ):
            nic_filters._share(lan.connection, {guest.mac: wanted})
        assert (own_packets[0] == own_packets[1] > 10, forged[1]) == (True, 0)
        ensure_filters(lan.connection)  # as at an agent's start
        assert udp(virtual, lan.peer, 53, version) is bool(wanted)
        with probes.datagram_stream(posing(stranger, VIRTUAL), lan.peer, 56, version) as stolen:
            assert not udp(foreign, lan.peer, 53, version)
        assert stolen[1] == 0
        stranger.run(f"ip address flush dev eth0 to {VIRTUAL[version]}")
    guest.run("ip address flush dev eth0")


@pytest.mark.long
def test_vrrp_and_esp_pass_only_by_their_rules(own_lan: Lan) -> None:
    lan, guest, peer = own_lan, own_lan.guest, own_lan.peer
    packets = {"vrrp": (VRRP, True), "esp": (ESP, False), "gre": (GRE, False), "udp": (17, True)}

    def passing(sender: Host, receiver: Host, version: int) -> set[str]:
        return {
            name
            for name, (protocol, group) in packets.items()
            if arrives(sender, receiver, protocol, version, group=group)
        }

    for version in VERSIONS:
        udp(peer, guest, 53, version)  # finds the neighbour
    assert passing(peer, guest, 4) == passing(peer, guest, 6) == {*packets}
    lan.allow(["vrrp", "esp"])
    assert passing(peer, guest, 4) == passing(peer, guest, 6) == {"vrrp", "esp"}
    assert not arrives(guest, peer, VRRP, 4, group=True)
    lan.allow(["vrrp@192.0.2.99", "vrrp@2001:db8::20"], ["vrrp@192.0.2.20"])
    assert (passing(peer, guest, 4), passing(peer, guest, 6)) == (set(), {"vrrp"})
    assert passing(guest, peer, 4) == {"vrrp"}
