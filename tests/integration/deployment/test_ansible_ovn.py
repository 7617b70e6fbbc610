"""Tests the roles' parts for OVN that need no full node, unlike `test_site_ovn.py`."""

from __future__ import annotations

import ast
import contextlib
import ipaddress
import json
import os
import runpy
import select
import socket
import struct
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from agent.__main__ import _load as load_agent
from shared.version import VERSION
from tests.ansible_play import COLLECTION, ON_THIS_MACHINE, run_playbook
from tests.contract.networks import frames
from tests.lab.commands import run
from tests.lab.link import wait_until
from tests.lab.ovn_node import ROLE_SETTINGS
from tests.lab.own_network import network_of

ROLES = COLLECTION / "roles"
# The last release whose agent refuses the section [ovn].
WITHOUT_OVN = "0.5.0"
WITHOUT_UPLINKS = "0.6.0"
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="builds network namespaces")


def test_the_lab_has_the_settings_of_the_role() -> None:
    module = ast.parse((COLLECTION / "plugins/modules/ovn_node_info.py").read_text())
    numbers = {
        ast.unparse(node.targets[0]): node.value for node in module.body if type(node) is ast.Assign
    }
    (wanted,) = (it for it in module.body if getattr(it, "name", "") == "_wanted_settings")
    settings = {}
    for key, value in zip(wanted.body[-1].value.keys, wanted.body[-1].value.values, strict=True):
        constant = numbers.get(ast.unparse(value).removeprefix("str(").removesuffix(")"), value)
        if type(constant) is ast.Constant:
            settings[key.value] = str(constant.value)

    assert settings == ROLE_SETTINGS


def test_only_nodes_with_ovn_and_their_replicas_get_its_ports_and_settings(tmp_path: Path) -> None:
    tunnels: dict[str, Any] = {
        "agent_ovn": "yes",
        "agent_ovn_address": "fd00::2",
        "agent_ovn_tunnel": "fd00::2",
    }
    tunnels |= {"agent_uplinks": {"wan.1": "br0"}}
    machines: dict[str, dict[str, Any]] = {
        "replica": {"controlplane_settings": {"ovn": {"nodes_port": 16642}}},
        "with": tunnels,
        "rolled-back": tunnels | {"novacron_version": WITHOUT_OVN},
        "previous": tunnels | {"novacron_version": WITHOUT_UPLINKS},
        "without": {},
    }
    for number, variables in enumerate(machines.values(), 1):
        variables["novacron_address"] = f"192.0.2.{number}"
    groups = {"novacron_agents": machines, "novacron_controlplane": {"replica": {}}}
    children = {name: {"hosts": hosts} for name, hosts in groups.items()}
    shown = {
        name: f"{{{{ lookup('ansible.builtin.template', '{ROLES}/agent/templates/{name}.j2') }}}}"
        for name in ("agent.toml", "firewall.nft")
    } | {"databases": "{{ controlplane_ovn }}", "remotes": "{{ agent_ovn_replicas }}"}
    task = {"ansible.builtin.debug": {"msg": shown}}
    # Their tasks do not run, but their variables are there.
    options = {"tasks_from": "accepts", "rolespec_validate": False}
    imports = [
        {"ansible.builtin.import_role": {"name": name, **options}, "tags": "never"}
        for name in ("novacron.cluster.agent", "novacron.cluster.controlplane")
    ]
    book = [{"hosts": "all", "gather_facts": False, "tasks": [*imports, task]}]
    inventory = {"all": {"children": children, "vars": {"novacron_version": VERSION}}}

    done = run_playbook(tmp_path, book, inventory)

    assert done.returncode == 0, done.stdout
    found = {name: _message(done.stdout, name) for name in machines}
    addresses = {}
    for name, texts in found.items():
        (tmp_path / "agent.toml").write_text(texts["agent.toml"])
        ovn = load_agent(tmp_path / "agent.toml").ovn
        addresses[name] = ovn and (ovn.address, ovn.uplinks)
        if os.geteuid() == 0:
            subprocess.run(
                ("nft", "-c", "-f", "-"), input=texts["firewall.nft"].encode(), check=True
            )
    assert addresses == {
        "replica": None,
        "with": ("fd00::2", {"wan.1": "br0"}),
        "rolled-back": None,
        "previous": ("fd00::2", {}),
        "without": None,
    }
    assert found["replica"]["databases"] is True
    assert found["with"]["remotes"] == [{"name": "replica", "address": "192.0.2.1", "port": 16642}]
    nodes = "ip saddr { 192.0.2.1, 192.0.2.2, 192.0.2.3, 192.0.2.4, 192.0.2.5 } accept"
    assert _ovn_rules(found["without"]) == []
    if os.geteuid() == 0:
        assert _forwarded_ports(found["without"]["firewall.nft"]) == ["6082"]
    assert _ovn_rules(found["with"]) == [
        f"udp dport 6081 {rest}" for rest in (nodes, "ip6 saddr { fd00::2 } accept", "drop")
    ]
    assert _ovn_rules(found["replica"]) == [
        *(f"tcp dport 16642 {rest}" for rest in (nodes, "ip6 saddr { fd00::2 } accept", "drop")),
        *(f"tcp dport 6651 {rest}" for rest in ("ip saddr { 192.0.2.1 } accept", "drop")),
    ]


def _message(output: str, machine: str) -> Any:
    start = output.rindex(f"ok: [{machine}] => ") + len(f"ok: [{machine}] => ")
    return json.JSONDecoder().raw_decode(output, start)[0]["msg"]


def _ovn_rules(texts: dict[str, str]) -> list[str]:
    lines = (line.strip() for line in texts["firewall.nft"].split("chain forward")[0].splitlines())
    return [line for line in lines if "dport" in line and "8445" not in line]


# A node with a tap: a guest's packets for two ports of another node come in, and those that the
# node forwards come out again.
_FORWARDING = """
import fcntl, os, select, socket, struct, subprocess, sys
tun = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tun, 0x400454CA, struct.pack("16sH", b"guest", 0x1001))
open("/proc/sys/net/ipv4/ip_forward", "w").write("1")
for command in ("ip link set guest up", "ip route add default dev guest", "nft -f -"):
    subprocess.run(command.split(), check=True)
ends = socket.inet_aton("198.51.100.7") + socket.inet_aton("192.0.2.2")
head = struct.pack("!HHIBBH", 0x4500, 28, 0, 64, 17, 0) + ends
total = sum(struct.unpack("!10H", head))
head = head[:10] + struct.pack("!H", ~(total % 0xFFFF) & 0xFFFF) + ends
for port in (6081, 6082):
    os.write(tun, head + struct.pack("!4H", 4000, port, 8, 0))
while select.select([tun], [], [], 0.2)[0]:
    if (packet := os.read(tun, 1500))[12:20] == ends:
        print(int.from_bytes(packet[22:24]))
"""


def _forwarded_ports(rules: str) -> list[str]:
    command = ("unshare", "--net", sys.executable, "-c", _FORWARDING)
    return subprocess.run(
        command, input=rules, text=True, check=True, stdout=subprocess.PIPE
    ).stdout.split()


def test_the_upgrade_waits_for_copies_only_while_they_can_come(tmp_path: Path) -> None:
    def status(state: str | None, *copies: bool) -> dict[str, Any]:
        replicas = [{"name": "r", "has_ovn_copy": has_copy} for has_copy in copies]
        found = {"leader": {}, "members": [], "nodes": {"silent": 0}, "replicas": replicas}
        return found | {"ovn": state and {"state": state}}

    lacking, complete = status("serving", True, True, False), status("serving", True, True, True)
    old = status(None) | {"replicas": [{"name": "r"}]}
    del old["ovn"]
    # The answers of each cluster, of which the last one is repeated.
    clusters = {
        "late": [lacking, lacking, complete],
        "never": [lacking],
        "too-new": [status("too_new", False, False)],
        "alone": [status("serving", True)],
        "unused": [status(None, False, False)],
        "old": [old],
    }
    hosts = {}
    for name, answers in clusters.items():
        (tmp_path / name).write_text("".join(f"{json.dumps(each)}\n" for each in answers))
        asked = f"{tmp_path / name}.asked"
        script = f"echo >>{asked}; head -n $(wc -l <{asked}) {tmp_path / name} | tail -n 1"
        hosts[name] = {"novacron_address": "192.0.2.1", "fake": f"sh -c '{script}' --"}
    variables = {
        "controlplane_command": "{{ fake }}",
        "controlplane_needed": [],
        "controlplane_awaits_ovn_copies": True,
        "controlplane_ovn_copy_wait_s": 2,
        "controlplane_pki_dir": str(tmp_path),
    }
    included = {"name": "novacron.cluster.controlplane", "tasks_from": "health"}
    task = {"ansible.builtin.include_role": included, "vars": variables}
    children = {"novacron_controlplane": {"hosts": hosts}}
    inventory = {"all": {"children": children, "vars": ON_THIS_MACHINE}}

    done = run_playbook(
        tmp_path, [{"hosts": "all", "gather_facts": False, "tasks": [task]}], inventory
    )

    assert done.returncode == 0, done.stdout
    counts = {name: len((tmp_path / f"{name}.asked").read_text()) for name in clusters}
    assert counts.pop("never") > 2
    assert counts == {"late": 3, "too-new": 1, "alone": 1, "unused": 1, "old": 1}
    assert done.stdout.count("Not every follower has a copy") == 1
    assert "Not every follower has a copy" in _message(done.stdout, "never")


@pytest.mark.parametrize(("count", "most"), [(1, 0), (16, 15), (17, 10), (300, 18)])
def test_nodes_test_their_tunnels_with_few_others_and_both_ways(count: int, most: int) -> None:
    choose = runpy.run_path(str(COLLECTION / "plugins/filter/ring_neighbours.py"))[
        "ring_neighbours"
    ]
    names = [f"n{number}" for number in range(count)]

    pairs = {(name, other) for name in names for other in choose(names, name)}

    assert pairs == {(other, name) for name, other in pairs}
    assert most * count // 2 <= len(pairs) <= most * count


class Machine:
    """A network namespace in which the module `tunnel_probe` runs."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name, self._directory = name, directory
        self.process = subprocess.Popen(("unshare", "--net", "cat"), stdin=subprocess.PIPE)
        self.inside = ("nsenter", f"--target={self.process.pid}", "--net")
        own, its = (Path(f"/proc/{each}/ns/net") for each in ("self", self.process.pid))
        wait_until(lambda: its.readlink() != own.readlink(), "a namespace")

    def probe(self, step: str, address: str, **arguments: object) -> Any:
        given = {"step": step, "name": self.name, "address": address, **arguments}
        done = subprocess.run(
            (*self.inside, sys.executable, COLLECTION / "plugins/modules/tunnel_probe.py"),
            input=json.dumps({"ANSIBLE_MODULE_ARGS": given}),
            env=os.environ | {"PYTHONPATH": str(self._directory)},
            capture_output=True,
            text=True,
            check=False,
        )
        return json.loads(done.stdout)


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[tuple[Machine, Machine]]:
    """Return two machines on one cable, on which sockets hold the port as OVN would."""
    (tmp_path / "ansible_collections/novacron").mkdir(parents=True)
    (tmp_path / "ansible_collections/novacron/cluster").symlink_to(COLLECTION)
    pair = Machine("a", tmp_path), Machine("b", tmp_path)
    hold = (
        "import socket, sys; s = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM); "
        "s.bind(('::', 6081)); sys.stdin.read()"
    )
    holders = [
        subprocess.Popen((*each.inside, sys.executable, "-Sc", hold), stdin=subprocess.PIPE)
        for each in pair
    ]
    try:
        peer = ("peer", "name", "eth0", "netns", str(pair[1].process.pid))
        run(*pair[0].inside, "ip", "link", "add", "eth0", "type", "veth", *peer)
        for number, each in enumerate(pair, 1):
            run(*each.inside, "ip", "address", "add", f"192.0.2.{number}/24", "dev", "eth0")
            run(*each.inside, "ip", "address", "add", f"fd00::{number}/64", "dev", "eth0", "nodad")
            run(*each.inside, "ip", "link", "set", "eth0", "up")
        yield pair
    finally:
        for process in (*holders, *(each.process for each in pair)):
            process.communicate()


@needs_root
@pytest.mark.parametrize(
    ("prefix", "dropped", "fault"),
    [
        ("192.0.2.", "udp dport 6081", "UDP port 6081 is blocked from a (192.0.2.1) to b (192.0.2"),
        ("fd00::", "meta length 1500", "Packets of 1500 bytes are lost from a (fd00::1) to b"),
    ],
)
def test_the_probe_finds_what_a_firewall_drops_while_the_port_is_held(
    machines: tuple[Machine, Machine], prefix: str, dropped: str, fault: str
) -> None:
    a, b = machines
    chain = "chain in { type filter hook input priority 0; " + dropped + " drop; }"
    run(*b.inside, "nft", "table inet hoster { " + chain + "; }")
    places, listener = {a: f"{prefix}1", b: f"{prefix}2"}, uuid.uuid4().hex

    ends = {each: each.probe("listen", places[each], listener=listener)["end"] for each in places}
    peers = {a: [ends[b]], b: [ends[a]]}
    for each, address in places.items():
        each.probe("send", address, peers=peers[each])
    found = [
        each.probe("collect", places[each], listener=listener, peers=peers[each]) for each in places
    ]

    assert found[0]["faults"] == []
    (said,) = found[1]["faults"]
    assert said.startswith(fault)


@needs_root
def test_a_name_that_means_the_loopback_is_no_address_for_tunnels(
    machines: tuple[Machine, Machine],
) -> None:
    run(*machines[0].inside, "ip", "link", "set", "lo", "up")

    said = machines[0].probe("send", "localhost")["msg"]

    assert "no network interface has the address localhost (127.0.0.1" in said
    assert "set agent_ovn_address" in said


def _datagram(source: str, target: str, port: int, name: str, *, padded: bool = False) -> bytes:
    """Return a frame for every host; ``padded`` adds IPv4 options, or an IPv6 extension header."""
    ends = ipaddress.ip_address(source).packed + ipaddress.ip_address(target).packed
    body = name.encode().ljust(64)

    def checksum(data: bytes) -> bytes:
        return (0xFFFF - int.from_bytes(data) % 0xFFFF).to_bytes(2)

    udp = struct.pack("!3H", 4000, port, 8 + len(body))
    udp += checksum(ends + struct.pack("!2H", 17, 8 + len(body)) + udp + body) + body
    if ":" in source:
        udp = bytes((17, 0, 1, 4, 0, 0, 0, 0)) * padded + udp
        head = struct.pack("!HIHBB", 0x86DD, 6 << 28, len(udp), 60 if padded else 17, 64) + ends
    else:
        ends += bytes((1, 1, 1, 0)) * padded
        head = struct.pack("!BxHIBB", 0x45 + padded, 12 + len(ends) + len(udp), 0, 64, 17)
        head = b"\x08\x00" + head + checksum(head + ends) + ends
    return bytes.fromhex("ffffffffffff525400000001") + head + udp


def _tagged(frame: bytes, *tags: str) -> bytes:
    return frame[:12] + bytes.fromhex("".join(tags)) + frame[12:]


def _guest_frames() -> tuple[dict[str, bytes], ...]:
    """Return frames for tunnels, harmless ones, and some of both that no socket can receive."""
    vlan_20, priority, service = "81000014", "81000000", "88a80000"
    forged, allowed, on_wire = {}, {}, {}
    for prefix, everybody in (("192.0.2.", "255.255.255.255"), ("fd00::", "ff02::1")):
        for source, target in (("2", prefix + "1"), ("1", prefix + "2"), ("2", everybody)):
            for outer in ([], [priority], [service], [priority] * 2, [service] * 2, [priority] * 3):
                for padded in (False, True):
                    name = f"{target} {len(outer)} {outer[:1]} {padded}"
                    frame = _datagram(prefix + source, target, 6081, name, padded=padded)
                    forged[name] = _tagged(frame, *outer)
        for target, port in (("20", 6081), ("1", 6082), ("2", 6082)):
            for count in range(2 if port == 6081 else 3):
                name = f"allowed {prefix}{target} {count}"
                frame = _datagram(prefix + "10", prefix + target, port, name)
                allowed[name] = _tagged(frame, *[priority] * count)
        for name in (prefix + "2", prefix + "20"):
            on_wire[name] = _tagged(_datagram(prefix + "10", name, 6081, name), vlan_20)
    for source in ("fd00::2", "fd00::10"):
        frame = _datagram(source, "ff02::1", 6081, source, padded=True)
        # As a fragment header, the padding says that the ports are in another fragment.
        on_wire[f"fragment of {source}"] = frame[:20] + bytes([44]) + frame[21:]
    return forged, allowed, on_wire


def _connect(node: Machine, other: Machine, neighbour: Machine) -> None:
    """Give a node a bridge with two guests, another node, and a wire to listen on."""
    run(*node.inside, "ip", "link", "add", "eth0", "type", "bridge")
    for port, peer, host in (
        *(("vnet0", "guest", node), ("eno2", "wire", node)),
        *(("eno1", "eth0", other), ("vnet1", "eth0", neighbour)),
    ):
        end = ("peer", "name", peer, "netns", str(host.process.pid))
        run(*node.inside, "ip", "link", "add", port, "type", "veth", *end)
        run(*node.inside, "ip", "link", "set", port, "master", "eth0", "up")
        if host is node:  # a bridge that is down keeps the node from receiving there
            run(*node.inside, "ip", "link", "add", f"{peer}-end", "type", "bridge")
            run(*node.inside, "ip", "link", "set", peer, "master", f"{peer}-end", "up")


def _firewalls(directory: Path) -> dict[str, Path]:
    """Write the rules of a node of a cluster that has 192.0.2.1 and 2, and fd00::1 and 2."""
    hosts = {
        f"n{number}": {
            "novacron_address": f"192.0.2.{number}",
            **dict.fromkeys(("agent_ovn_address", "agent_ovn_tunnel"), f"fd00::{number}"),
        }
        for number in (1, 2)
    }
    files = {name: directory / f"{name}.nft" for name in ("firewall", "firewall-bridges")}
    tasks = [
        {"template": {"src": f"{ROLES}/agent/templates/{file.name}.j2", "dest": str(file)}}
        for file in files.values()
    ]
    children = {"novacron_agents": {"hosts": hosts}, "novacron_controlplane": {}}
    variables = {"agent_ovn": True, "agent_monitors": [], "agent_peer_subnets": []}
    inventory = {"all": {"children": children, "vars": ON_THIS_MACHINE | variables}}
    done = run_playbook(
        directory, [{"hosts": "n1", "gather_facts": False, "tasks": tasks}], inventory
    )
    assert done.returncode == 0, done.stdout
    return files


@needs_root
def test_bridged_guest_reaches_no_tunnel_of_a_node_but_everything_else(tmp_path: Path) -> None:
    files, stack = _firewalls(tmp_path), contextlib.ExitStack()
    node, _, neighbour = hosts = [Machine(name, tmp_path) for name in ("1", "2", "20")]
    forged, allowed, on_wire = _guest_frames()

    def received(sender: socket.socket, sent: dict[str, bytes]) -> set[str]:
        found = set()
        for frame in sent.values():
            sender.send(frame)
        while ready := select.select(listeners, [], [], 0.5)[0]:
            found.add(ready[0].recv(100).decode().strip())
        return found

    with stack:
        for host in hosts:
            stack.callback(host.process.communicate)
        _connect(*hosts)
        listeners = []
        for host in hosts:
            with network_of(host.process.pid):
                run("ip", "address", "add", f"192.0.2.{host.name}/24", "dev", "eth0")
                run("ip", "address", "add", f"fd00::{host.name}/64", "dev", "eth0", "nodad")
                run("ip", "link", "set", "eth0", "up")
                for port in (6081, 6082):
                    listener = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
                    listeners.append(stack.enter_context(listener))
                    listener.bind(("::", port))
                if host is not neighbour:
                    run("nft", "--file", files["firewall"])
        with network_of(node.process.pid):
            guest = stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW))
            guest.bind(("guest", 0))
            # As on a node without the bridge firewall.
            for sysctl in Path("/proc/sys/net/bridge").glob("bridge-nf-call-*"):
                sysctl.write_text("0")
        wait_until(lambda: received(guest, allowed) == allowed.keys(), "the bridge to forward")
        assert received(guest, forged) == forged.keys()
        assert frames.arrived(node.inside, "guest", "wire", on_wire) == on_wire.keys()

        for _ in range(2):  # as at a reload
            run(*node.inside, "nft", "--file", files["firewall-bridges"])

        assert received(guest, forged | allowed) == allowed.keys()
        passed = frames.arrived(node.inside, "guest", "wire", on_wire)
        assert passed == {"192.0.2.20", "fd00::20", "fragment of fd00::10"}
        for tunnel, number in ((listeners[0], 2), (listeners[2], 1)):
            for address in (f"::ffff:192.0.2.{number}", f"fd00::{number}"):
                tunnel.sendto(address.encode(), (address, 6081))
                wait_until(lambda: received(guest, {}) == {address}, "the tunnel")  # noqa: B023
