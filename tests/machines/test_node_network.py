"""Tests the playbook `network` on a machine as Debian's installer leaves it, with ifupdown."""

from __future__ import annotations

import json
import re
import socket
import struct
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.lab.containers.site import Outcome, Site
from tests.lab.guests.guest_image import (
    INITRD_NAME,
    KERNEL_NAME,
    QUICK_BOOT,
    ensure_guest_artefacts,
)
from tests.lab.layout import BRIDGE
from tests.lab.network import mac_of
from tests.lab.remote_shell import make_key
from tests.machine_cache import cached
from tests.machines.cluster import COMMAND_LIMIT_S, wake
from tests.machines.debian_root import ENTER_ROOT, ensure_debian, run_confined
from tests.machines.emulator import GATEWAY, LIMIT_S, SUBNET, TIMEOUT_FACTOR, Machine, wait_for
from tests.machines.installation import MOUNT, container
from tests.machines.slot import Slot

pytestmark = pytest.mark.machines

NODE = Machine("bare", f"{SUBNET}.14")
SECOND_NIC, TAGGED = f"{SUBNET}.114", "10.87.40.14"
# Each task takes the emulator some 12 s, so only a change that is to expire has the default limit.
ROLLBACK_S, SLOW_ROLLBACK_S = 90, 90 * TIMEOUT_FACTOR
FILE, RECORDS = "/etc/network/interfaces", "/var/lib/novacron/network"
# udev renames the NICs, which the network must wait for.
INSTALL = f"""\
inside apt-get install --yes ifupdown
inside apt-get install --yes --download-only ifupdown2
umount root/proc
cat >root{FILE} <<END
source /etc/network/interfaces.d/*

auto lo
iface lo inet loopback

allow-hotplug eno1
iface eno1 inet static
	address {NODE.address}/24
	gateway {GATEWAY}
	dns-nameservers {GATEWAY}
END
name() {{
    printf '[Match]\\nPermanentMACAddress=%s\\n[Link]\\nName=%s\\n' $1 $2 \\
        >root/etc/systemd/network/10-$2.link
}}
name {mac_of(NODE.address)} eno1
name {mac_of(SECOND_NIC)} eno2
(cd root/root && install -D -m 600 ../../key.pub .ssh/authorized_keys)
: >root/etc/resolv.conf
echo {NODE.name} >root/etc/hostname
echo 127.0.0.1 localhost {NODE.name} >root/etc/hosts
mke2fs -q -t ext4 -L root -E lazy_itable_init=0 -d root disk.raw 10G
umount root
rm -r root work upper
"""
DECLARATION = {
    "bond0": {"bond": ["eno1", mac_of(SECOND_NIC)]},
    "br0": {"bridge": "bond0", "address": "{{ novacron_address }}/24", "gateway": GATEWAY},
    "bond0.40": {"address": f"{TAGGED}/24", "mtu": 9000},
}
VLAN_20 = {"br20": {"bridge": "bond0.20", "address": "10.87.20.14/24"}}
GUEST = f"""\
<domain type='kvm'><name>pings</name><memory unit='MiB'>192</memory>
  <os><type arch='x86_64' machine='q35'>hvm</type>
    <kernel>/var/lib/libvirt/boot/{KERNEL_NAME}</kernel>
    <initrd>/var/lib/libvirt/boot/{INITRD_NAME}</initrd>
    <cmdline>{QUICK_BOOT} loglevel=1 nova.pulse=60 nova.no_count nova.address={SUBNET}.50/24 \
nova.talk=0.5 nova.peer={GATEWAY}</cmdline></os>
  <features><acpi/></features>
  <devices><serial type='file'><source path='/var/log/libvirt/qemu/pings.console'/></serial>
    <interface type='bridge'><source bridge='br0'/><model type='virtio'/><rom enabled='no'/>
      <filterref filter='no-mac-spoofing'/></interface></devices>
</domain>"""


@pytest.fixture
def site(pytestconfig: pytest.Config, slot: Slot, tmp_path: Path) -> Iterator[Site]:
    debian = ensure_debian(pytestconfig.getoption("debian"))
    script = "mkdir upper\n" + MOUNT.format(debian=debian) + ENTER_ROOT + INSTALL

    def build(entry: Path) -> None:
        make_key(entry / "key")
        run_confined(script, entry)

    disk = cached("machine-bare", [script], build)
    ensure_guest_artefacts()
    slot.create(disk / "key")
    with slot.entered():
        NODE.create_disk(disk / "disk.raw")
        NODE.power_on(slot.link, debian, *NODE.plug("b", BRIDGE, SECOND_NIC))
        NODE.wait_for_boot(slot.link)
        wake(NODE)
        node = container(NODE)
        yield Site((node,), (node,), tmp_path, settings={"agent_interfaces": DECLARATION})


def test_interfaces_change_under_a_guest_and_roll_back(site: Site, slot: Slot) -> None:
    leave_the_installers_stanza(site)
    add_a_vlan_under_a_guest(site)
    interrupt_changes(site, slot)


def leave_the_installers_stanza(site: Site) -> None:
    installed = state()
    # The gateway is probed until shortly before the limit.
    wrong = play(site, {"br0": {"gateway": f"{SUBNET}.99"}}, "--extra-vars=network_rollback_s=180")
    assert f"rolled back, because the gateway {SUBNET}.99 does not answer" in wrong.text
    assert state() == installed
    assert answers_arp(NODE.address)

    play(site, {}).checked()
    assert state()["br0"] == (1500, "", [NODE.address], [GATEWAY])
    assert state()["eno2"] == (9000, "bond0", [], [])
    assert answers_arp(TAGGED, 40)


def add_a_vlan_under_a_guest(site: Site) -> None:
    start_guest()
    first = wait_for(answers, "the guest's pings")[-1]
    play(site, VLAN_20).checked()
    assert answers_arp("10.87.20.14", 20)
    NODE.run("ifreload -a")
    count = len(answers())
    wait_for(lambda: len(answers()) > count + 5, "more pings")
    numbers = [number for number in answers() if number >= first]
    print(f"{len(numbers)} pings during the change")
    assert sorted(numbers) == list(range(first, max(numbers) + 1))
    NODE.run("virsh destroy pings")


def interrupt_changes(site: Site, slot: Slot) -> None:
    # It disables the unit that it shares with ifupdown2.
    NODE.run("dpkg --purge ifupdown")

    confirmed, text = state(), NODE.run(f"cat {FILE}")
    site.set_for(site.nodes[0], agent_interface_overrides={"br0": {"vlan_aware": True}})
    for is_reset in (False, True):
        site.set_for(site.nodes[0], network_rollback_s=SLOW_ROLLBACK_S if is_reset else ROLLBACK_S)
        site.play_until("Wait until the interfaces are changed", "network")
        wait_for(lambda: '"is_applied": true' in NODE.run(f"cat {RECORDS}/pending.json"), "ifup")
        assert "br20" not in state()
        if is_reset:
            NODE.reset()
            NODE.wait_for_boot(slot.link)
            wake(NODE)
        wait_for(lambda: "pending" not in NODE.run(f"ls {RECORDS}"), "the rollback")
        outcome = json.loads(NODE.run(f"cat {RECORDS}/outcome.json"))
        reason = "the node rebooted" if is_reset else "it was not confirmed in time"
        assert (outcome["reason"], outcome["errors"]) == (reason, [])
        assert (state(), NODE.run(f"cat {FILE}")) == (confirmed, text)
    assert NODE.run("systemctl is-active networking") == "active\n"
    assert play(site, VLAN_20, "--check").checked().changed == {NODE.name: 0}
    NODE.set_cable(up=False)
    assert answers_arp(TAGGED, 40)


def play(site: Site, overrides: dict[str, object], *options: str) -> Outcome:
    (node,) = site.nodes
    site.set_for(node, agent_interface_overrides=overrides, network_rollback_s=SLOW_ROLLBACK_S)
    return site.play("network", "--timeout=60", *options, limit_s=COMMAND_LIMIT_S)


def state() -> dict[str, tuple[int, str, list[str], list[str]]]:
    """Return the MTU, the master, the IPv4 addresses and the gateways of each interface."""
    routes = json.loads(NODE.run("ip -json route show default"))
    return {
        link["ifname"]: (
            link["mtu"],
            link.get("master", ""),
            [entry["local"] for entry in link["addr_info"] if entry["family"] == "inet"],
            [route["gateway"] for route in routes if route["dev"] == link["ifname"]],
        )
        for link in json.loads(NODE.run("ip -json address"))
    }


def start_guest() -> None:
    for name in (KERNEL_NAME, INITRD_NAME):
        with (ensure_guest_artefacts() / name).open("rb") as content:
            install = f"install -D -m 644 /dev/stdin /var/lib/libvirt/boot/{name}"
            subprocess.run((*NODE.ssh, install), stdin=content, check=True, timeout=LIMIT_S)
    NODE.run("modprobe kvm_amd && udevadm trigger --settle --name-match=kvm")
    NODE.run("virsh create /dev/stdin", stdin=GUEST)


def answers() -> list[int]:
    console = NODE.run("cat /var/log/libvirt/qemu/pings.console")
    return [int(number) for number in re.findall(r"answer \S+ (\d+) \S+ \.", console)]


def answers_arp(address: str, vlan: int = 0) -> bool:
    """Ask for an address on the machines' LAN, whose own kernel may lack VLANs."""
    own, wanted = bytes.fromhex("020000000099"), socket.inet_aton(address)
    tag = struct.pack("!HH", 0x8100, vlan) if vlan else b""
    request = struct.pack("!HHHBBH6s4s6x4s", 0x806, 1, 0x800, 6, 4, 1, own, bytes(4), wanted)
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as cable:
        cable.bind((BRIDGE, 0))
        # Otherwise the bridge keeps the answer from this socket.
        cable.setsockopt(263, 1, struct.pack("iHH8x", socket.if_nametoindex(BRIDGE), 1, 0))
        cable.settimeout(1)
        for _ in range(60):
            cable.send(b"\xff" * 6 + own + tag + request)
            with suppress(TimeoutError):
                while frame := cable.recv(2048):
                    if frame.startswith(own) and wanted in frame:
                        return True
    return False
