"""Real guests with security groups or virtual IPs, through migrations, kills and failovers."""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path

import libvirt
import pytest
from lxml import etree

from agent.hypervisor.network_names import DETOUR_BRIDGE
from agent.libvirt.node import tap_repair
from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.vm.state import node_of
from shared.model import BootSpec, NicSpec, VmSpec
from tests.contract.networks.probes import Host, ping
from tests.lab import layout, runtime
from tests.lab.cluster import Lab, LabPlan
from tests.lab.commands import run
from tests.lab.guests.guest_image import INITRD_NAME, QUICK_BOOT
from tests.lab.guests.obeying_guest import AGENT_LIMIT_S, CMDLINE, MEMORY_MIB, ObeyingGuest
from tests.lab.layout import GUEST_BRIDGE, GUEST_SUBNET, LabError, replica_address
from tests.lab.link import wait_until
from tests.lab.network import GUEST_UPLINK
from tests.lab.nodes import entering
from tests.lab.novacron import Novacron
from tests.lab.outside_host import OUTSIDE_ADDRESS, outside_host
from tests.lab.own_network import network_of
from tests.lab.state import agent_program, anchor_program, libvirtd_program
from tests.lab.story import NewVm
from tests.source_tree import ROOT

pytestmark = [pytest.mark.lab, pytest.mark.long]

MIGRATIONS = 20
GUESTS_MAX = 4
LIMIT_S = 40.0
CLOSED_AFTER_S = 1.0
WEB = {4: f"{GUEST_SUBNET}.77", 6: "2001:db8::77"}
OUTSIDE = {4: OUTSIDE_ADDRESS, 6: "2001:db8::2"}
BYSTANDERS = {"n1": f"{GUEST_SUBNET}.78", "n2": f"{GUEST_SUBNET}.79"}
ECHO, CLOSED, FIRST_IDLE = 80, 22, 8000
# `ebtables -L` would make libvirt's changes fail: see docs/known-faults.md.
LIST_RULES = "iptables -S && ip6tables -S && ebtables-save -t nat"
TEMPORARY_CHAIN = re.compile(r"[FH][JP]-vnet|libvirt-[JP]-vnet")
QUIETLY = ">/dev/null 2>&1 &"
KEEPALIVED = "/usr/sbin/keepalived"
VIP = f"{GUEST_SUBNET}.150"
OWN = {"lb-1": f"{GUEST_SUBNET}.101", "lb-2": f"{GUEST_SUBNET}.102", "third": f"{GUEST_SUBNET}.103"}


class Site:
    """A lab, and a host on the LAN of its guests."""

    def __init__(self, lab: Lab, stack: ExitStack) -> None:
        self.lab, self.stack = lab, stack
        self.api = stack.enter_context(closing(lab.api()))
        self.outside = Host(stack.enter_context(outside_host()), "", "", OUTSIDE)
        device = self.outside.run("ip -o -4 address show scope global").stdout.split()[1]
        self.outside.run(f"ip address add {OUTSIDE[6]}/64 dev {device} nodad").check_returncode()
        self.outside.run("echo 0 0 >/proc/sys/net/ipv4/ping_group_range")

    def on_node(self, name: str, *command: str) -> str:
        variables = (f"{k}={v}" for k, v in runtime.environment(runtime.RUNTIME_DIR).items())
        anchor = self.lab.link.pid_of(anchor_program(name))
        return run(*entering(anchor), "env", *variables, *command)

    def filter_bridges(self, name: str) -> None:
        self.on_node(name, runtime.python(), "-m", "agent", "filter-bridges")

        def is_reported() -> bool:
            node = next(node for node in self.api.nodes() if node.name == name)
            return node.inventory is not None and node.inventory.filters_bridges

        wait_until(is_reported, f"{name} to report its bridge firewall", limit_s=10)

    def create(self, name: str, node: str, nic: NicSpec, cmdline: str) -> ObeyingGuest:
        boot = BootSpec(kernel="tiny-kernel", initrd="tiny-initrd", cmdline=cmdline)
        spec = VmSpec(vcpus=1, memory_mib=MEMORY_MIB, boot=boot, nics=(nic,))
        others = [other.name for other in self.lab.nodes if other.name != node]
        for other in others:
            self.api.client.post(path_of("nodes", other, "actions", "cordon"), {})
        assert self.api.wait(self.api.create_vm(NewVm(name=name, spec=spec))).error is None
        for other in others:
            self.api.uncordon(other)
        return self.guest(name)

    def guest(self, name: str) -> ObeyingGuest:
        vm = self.api.vm(name)
        return ObeyingGuest(self.lab.node(node_of(vm)), vm.id)

    def set_groups(self, name: str, *groups: str) -> None:
        self.api.client.patch(path_of("vms", name, "nics", "lan"), {"groups": groups})

    def set_rules(self, *rules: str) -> None:
        self.api.client.patch(path_of("security-groups", "web"), {"allow": rules})

    def connect(self, port: int, version: int = 4, limit_s: float = LIMIT_S) -> socket.socket:
        made = self.stack.enter_context(self.outside.socket(version, socket.SOCK_STREAM))
        made.settimeout(limit_s)
        made.connect((WEB[version], port))
        return made

    def is_open(self, port: int, version: int = 4) -> bool:
        try:
            self.connect(port, version, CLOSED_AFTER_S).close()
        except TimeoutError:
            return False
        return True

    def until_open(self, port: int, *, is_open: bool = True) -> None:
        """Wait until libvirt has finished the change, since a slow guest may seem closed."""

        def is_applied() -> bool:
            try:
                rules = self.on_node("n1", "sh", "-c", LIST_RULES)
            except LabError:
                return False  # a listing can fail while the rules change
            is_allowed = "-N FO-" not in rules or f"--dport {port} " in rules
            return is_allowed is is_open and not TEMPORARY_CHAIN.search(rules)

        wait_until(is_applied, f"port {port} to be open: {is_open}", limit_s=2 * LIMIT_S)
        wait_until(lambda: self.is_open(port) is is_open, "its effect", limit_s=LIMIT_S)

    def opened_by_guest(self, port: int, version: int, command: str) -> socket.socket:
        with self.outside.socket(version, socket.SOCK_STREAM, port) as listener:
            listener.listen()
            listener.settimeout(LIMIT_S)
            self.guest("web").run(f"nc {OUTSIDE[version]} {port} {command} {QUIETLY}")
            accepted = self.stack.enter_context(listener.accept()[0])
        accepted.settimeout(LIMIT_S)
        return accepted

    def is_alive(self, name: str) -> bool:
        """Return whether a guest still prints pulses, and has booted only once."""
        novacron = Novacron(self.lab.state())
        before = novacron("vm", "logs", name)
        time.sleep(5)
        after = novacron("vm", "logs", name)
        print(after[-600:])
        return after != before and "\nboot " not in after.partition("\npulse ")[2]

    def kill(self, program: str) -> None:
        link = self.lab.link
        pid = link.pid_of(program)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: link.lives(program) and link.pid_of(program) != pid, program)


@contextmanager
def new_site(nodes: int) -> Iterator[Site]:
    with Lab(LabPlan(nodes=nodes, guest_agent=True)) as lab, ExitStack() as stack:
        site = Site(lab, stack)
        allow = [f"tcp:{ECHO}", f"tcp:{FIRST_IDLE}-{FIRST_IDLE + 9}"]
        site.api.client.post(path_of("security-groups"), {"name": "web", "allow": allow})
        yield site


def start_web(site: Site, *groups: str) -> None:
    guest = site.create(
        "web", "n1", NicSpec(network="lan", groups=groups), f"{CMDLINE} nova.address={WEB[4]}/24"
    )
    guest.wait_for_agent(2 * AGENT_LIMIT_S)
    guest.run("echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad")
    guest.run(f"ip address add {WEB[6]}/64 dev eth0")
    for port in (ECHO, CLOSED):
        guest.run(f"nc -ll -p {port} -e cat </dev/null {QUIETLY}")
    wait_until(lambda: "tentative" not in guest.run("ip address show dev eth0"), "its addresses")


def echoes(connection: socket.socket) -> bool:
    connection.send(b"x")
    return connection.recv(9) == b"x"


@contextmanager
def busy(connections: list[socket.socket]) -> Iterator[None]:
    """Assert that each connection echoes throughout the block."""
    done, results = threading.Event(), list[bool]()

    def talk() -> None:
        with suppress(OSError):
            while not done.wait(0.3):
                assert all(map(echoes, connections))
            results.append(True)

    thread = threading.Thread(target=talk)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()
    assert results, "a busy connection has broken"


@contextmanager
def no_ping_lost(site: Site, address: str) -> Iterator[None]:
    with network_of(site.outside.pid):
        asking = socket.socket(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP)
    asking.settimeout(LIMIT_S / 4)
    done, answers = threading.Event(), list[bool]()

    def ask() -> None:
        while not done.wait(0.02):
            answers.append(False)
            asking.sendto(bytes([8]) + bytes(15), (address, 0))
            with suppress(TimeoutError):
                answers[-1] = bool(asking.recv(99))

    thread = threading.Thread(target=ask)
    with asking:
        thread.start()
        try:
            yield
        finally:
            done.set()
            thread.join()
    print(f"\n{address} answered {sum(answers)} of {len(answers)} pings")
    assert set(answers) == {True}


def migrate_with_connections(site: Site, times: int) -> Iterator[float]:
    """Yield the seconds of each migration after which all connections still work."""
    talking, outside_first, guest_first = [], [], []
    for version in (4, 6):
        for kind in (talking, outside_first):
            kind.append(site.connect(ECHO, version))
            kind.append(site.opened_by_guest(9000, version, "-e cat </dev/null"))
        port = FIRST_IDLE + version
        site.guest("web").run(f"mkfifo /say-in{version} /say-out{version}")
        site.guest("web").run(f"nc -l -p {port} <>/say-in{version} {QUIETLY} sleep 1")
        guest_first.append(site.connect(port, version))
        guest_first.append(site.opened_by_guest(9001, version, f"<>/say-out{version}"))
    # The guest's agent may be busy after a migration, since the node sets the guest's clock.
    shell = site.opened_by_guest(9002, 4, "-e sh </dev/null")
    with busy(talking):
        for number in range(times):
            began = time.monotonic()
            assert site.api.wait(site.api.act("web", "migrate", {})).error is None
            took_s = time.monotonic() - began
            assert not site.is_open(CLOSED, 4 if number % 4 < 2 else 6)
            for connection in outside_first:
                assert echoes(connection)
            shell.sendall(b"for fifo in /say-*; do echo >$fifo; done\n")
            assert [connection.recv(9) for connection in guest_first] == [b"\n"] * 4
            yield took_s


def test_bridge_is_recreated_under_a_filtered_guest(monkeypatch: pytest.MonkeyPatch) -> None:
    update, delete = tap_repair._update, f"ip link delete {GUEST_BRIDGE}"
    create = f"ip link add {GUEST_BRIDGE} up type bridge; "
    create += f"ip link set {GUEST_UPLINK} master {GUEST_BRIDGE}"

    def leave_only(domain: libvirt.virDomain, nic: etree._Element, source, link: str) -> None:
        if source["bridge"] != DETOUR_BRIDGE:
            raise InterruptedError
        update(domain, nic, source, link)

    with new_site(1) as site:
        site.filter_bridges("n1")
        start_web(site, "web")
        guest, novacron = site.guest("web"), Novacron(site.lab.state())
        boot_id = guest.run("cat /proc/sys/kernel/random/boot_id")

        def findings() -> str:
            return str(site.api.client.get_as(dict, "/api/v1/findings"))

        def assert_reconnected() -> None:
            site.until_open(ECHO)
            assert not site.is_open(CLOSED)
            wait_until(lambda: "vm_not_connected" not in findings(), "its end", limit_s=LIMIT_S)
            assert "another tool" not in novacron("vm", "show", "web")

        assert_reconnected()
        site.on_node("n1", "sh", "-ec", delete)
        missing = f"bridge {GUEST_BRIDGE} does not exist"
        wait_until(lambda: missing in findings(), "doctor to name the tap", limit_s=LIMIT_S)
        assert "Running, network disconnected" in novacron("vm", "ls")
        site.on_node("n1", "sh", "-ec", create)
        assert_reconnected()

        # The test does the first half of the repair, in place of an agent that then dies.
        os.kill(site.lab.link.pid_of(agent_program("n1")), signal.SIGSTOP)
        try:
            site.on_node("n1", "sh", "-ec", f"{delete}; {create}")
            monkeypatch.setattr(tap_repair, "_update", leave_only)
            with closing(libvirt.open(guest.node.libvirt_uri)) as connection:
                domain = connection.lookupByName(guest.domain)
                with pytest.raises(InterruptedError):
                    tap_repair.reattach(domain, site.api.vm("web").status.nics[0].mac)
                assert f"<source bridge='{DETOUR_BRIDGE}'" in domain.XMLDesc()
            assert not site.is_open(ECHO)
        finally:
            site.kill(agent_program("n1"))
        assert_reconnected()
        assert guest.run("cat /proc/sys/kernel/random/boot_id") == boot_id


def test_connections_survive_migrations_and_guests_without_groups_lose_nothing() -> None:
    with new_site(2) as site:
        for node, address in BYSTANDERS.items():
            cmdline = f"{QUICK_BOOT} nova.pulse=5 nova.address={address}/24"
            site.create(f"on-{node}", node, NicSpec(network="lan"), cmdline)
        for node, address in BYSTANDERS.items():
            bystander = Host(0, "", "", {4: address})
            wait_until(partial(ping, site.outside, bystander), address, limit_s=AGENT_LIMIT_S)
            site.stack.enter_context(no_ping_lost(site, address))
            site.filter_bridges(node)
        done = 0
        for _ in range(GUESTS_MAX):
            start_web(site, "web")
            try:
                for took_s in migrate_with_connections(site, MIGRATIONS - done):
                    done += 1
                    print(f"migration {done}: {took_s:.1f} s")
                return
            except (OSError, AssertionError):
                if site.is_alive("web"):
                    raise
                print("QEMU has corrupted the guest: see PULSE_S in migration_cell.py")
                site.api.wait(site.api.delete_vm("web"))
        pytest.fail(f"{GUESTS_MAX} guests have crashed")


def test_groups_of_a_running_guest_change_and_outlast_its_agent_and_libvirtd() -> None:
    with new_site(1) as site:
        start_web(site)
        with pytest.raises(ApiProblem) as refusal:
            site.set_groups("web", "web")
        assert "agent_bridge_firewall" in str(vars(refusal.value))
        site.filter_bridges("n1")
        idle = site.opened_by_guest(9000, 4, "-e cat </dev/null")
        carrier = "cat /sys/class/net/eth0/carrier_changes"
        changes = site.guest("web").run(carrier)
        with busy([site.connect(ECHO)]):
            site.set_groups("web", "web")
            site.until_open(CLOSED, is_open=False)
            assert echoes(idle)
            for program in (agent_program("n1"), libvirtd_program("n1")):
                site.kill(program)
                assert not site.is_open(CLOSED)
                site.set_rules(f"tcp:{ECHO}", f"tcp:{CLOSED}")
                site.until_open(CLOSED)
                site.set_rules(f"tcp:{ECHO}")
                site.until_open(CLOSED, is_open=False)

            novacron = Novacron(site.lab.state())
            site.on_node("n1", "sh", "-c", "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables")
            wait_until(lambda: "Filtered: no" in novacron("vm", "show", "web"), "the condition")
            assert site.is_open(CLOSED)
            site.filter_bridges("n1")
            wait_until(lambda: "Filtered: no" not in novacron("vm", "show", "web"), "its end")
            assert not site.is_open(CLOSED)
            site.set_groups("web")
            site.until_open(CLOSED)
        assert site.guest("web").run(carrier) == changes


def test_guest_on_a_nat_network_gets_its_address_and_reaches_only_what_is_allowed() -> None:
    with new_site(1) as site:
        site.filter_bridges("n1")
        outside = replica_address(0)
        group = {"name": "out", "allow_out": [f"ping@{outside}"]}
        site.api.client.post(path_of("security-groups"), group)
        site.api.client.post(path_of("networks"), {"name": "inner", "nat": True})
        guest = site.create("web", "n1", NicSpec(network="inner", groups=("out",)), CMDLINE)
        guest.wait_for_agent(2 * AGENT_LIMIT_S)
        guest.run("udhcpc -f -q -n -i eth0 -s /lease; ip route add default via 192.168.150.1")
        assert "192.168.150.2/24" in guest.run("ip address show dev eth0")
        guest.run(f"ping -c 1 -W 20 {outside} && ! ping -c 1 -W 2 192.168.150.1")


def add_keepalived(root: Path) -> None:
    """Append the program, its libraries and the manual's configuration to the guests' initrd."""
    for file in (KEEPALIVED, *re.findall(r"(/\S+) \(0x", run("ldd", KEEPALIVED))):
        (root / file[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, root / file[1:])
    manual = (ROOT / "docs/virtual-ips.md").read_text()
    (example,) = re.findall(r"```text\n(vrrp_instance.*?)```", manual, re.DOTALL)
    (root / "keepalived.conf").write_text(example.replace("10.0.4.150", VIP))
    pack = "find . -mindepth 1 | cpio --create --format=newc --quiet | gzip -1"
    archive = subprocess.run(("sh", "-c", pack), cwd=root, capture_output=True, check=True).stdout
    with (layout.STATE_DIR / "artefacts" / INITRD_NAME).open("ab") as initrd:
        initrd.write(bytes(-initrd.tell() % 4) + archive)


def start_keepalived(site: Site, name: str, priority: int) -> None:
    site.guest(name).run(
        f"sed -i 's/priority .*/priority {priority}/' /keepalived.conf; "
        f"{KEEPALIVED} --vrrp -n -l -f /keepalived.conf >/keepalived.log 2>&1 </dev/null &"
    )


def served_by(site: Site) -> str:
    """Return the guest that answers the outside host at the virtual IP, if one does."""
    if ping(site.outside, Host(0, "", "", {4: VIP})):
        neighbour = site.outside.run(f"ip neighbour show {VIP}").stdout
        return next(name for name in OWN if site.api.vm(name).status.nics[0].mac in neighbour)
    return ""


def holders(site: Site) -> set[str]:
    return {name for name in ("lb-1", "lb-2") if VIP in site.guest(name).run("ip address")}


def can_send_from(site: Site, name: str, address: str) -> bool:
    with suppress(LabError):
        site.guest(name).run(f"ping -c 2 -W 3 -I {address} {OUTSIDE_ADDRESS}")
        return True
    return False


def until(look: Callable[[], object], expected: object) -> None:
    wait_until(lambda: look() == expected, f"{look} to be {expected}", limit_s=2 * LIMIT_S)


def test_keepalived_fails_over_and_a_third_guest_cannot_use_its_address(tmp_path: Path) -> None:
    with new_site(2) as site:
        add_keepalived(tmp_path)
        command = Novacron(site.lab.state())
        serving, holding = partial(served_by, site), partial(holders, site)

        def novacron(line: str) -> None:
            print(command(*line.split()))

        for node in ("n1", "n2"):
            site.filter_bridges(node)
        novacron(f"network create prod --bridge {GUEST_BRIDGE} --subnet {GUEST_SUBNET}.0/24")
        for (name, address), node in zip(OWN.items(), ("n1", "n2", "n1"), strict=True):
            nic = NicSpec(network="prod", address=address)
            site.create(name, node, nic, f"{CMDLINE} nova.address={address}/24")
        for name in OWN:
            site.guest(name).wait_for_agent(2 * AGENT_LIMIT_S)

        with no_ping_lost(site, OWN["lb-1"]), no_ping_lost(site, OWN["third"]):
            for name in ("lb-1", "lb-2"):
                novacron(f"vm nic set {name} prod --virtual-ip {VIP}")
        start_keepalived(site, "lb-1", 150)
        until(serving, "lb-1")
        start_keepalived(site, "lb-2", 100)

        site.guest("third").run(f"ip address add {VIP}/32 dev eth0")
        site.guest("third").run(f"arping -U -c 2 -I eth0 -s {VIP} {VIP} || true")
        assert can_send_from(site, "third", OWN["third"])
        assert not can_send_from(site, "third", VIP)
        until(serving, "lb-1")
        with pytest.raises(LabError, match="is the address of 'lb-1'"):
            novacron(f"vm nic set third prod --virtual-ip {OWN['lb-1']}")

        novacron("vm migrate lb-2 --to n1")
        site.guest("lb-1").run("killall keepalived")
        until(serving, "lb-2")
        start_keepalived(site, "lb-1", 150)
        until(holding, {"lb-1"})

        novacron("security-group create lb --allow ping")
        novacron("vm nic set lb-2 prod --group lb")
        until(holding, {"lb-1", "lb-2"})  # It hears no advertisements.
        novacron(f"security-group set lb --allow vrrp@{GUEST_SUBNET}.0/24")
        until(holding, {"lb-1"})

        novacron("vm nic set lb-1 prod --no-virtual-ip")
        assert (holding(), can_send_from(site, "lb-1", VIP)) == ({"lb-1"}, False)
        novacron("vm stop lb-1")
        until(serving, "lb-2")
