"""Tests VLANs and trunks on a bridge, also after it was created again under their guests."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from controlplane.cli.core.client import path_of
from tests.machines.cluster import Cluster
from tests.machines.emulator import M1, wait_for
from tests.machines.guests import Guest, tiny_guest

pytestmark = pytest.mark.machines

BRIDGE, VLAN = "br-vlans", 30
GUEST, FORGED, CLIENT = "10.87.30.50", "10.87.30.51", "10.87.30.2"
CREATE_CLIENT = (
    "set -e; ip netns add client; ip link add cable type veth peer name eth0 netns client; "
    f"ip -n client address add {CLIENT}/24 dev eth0; ip -n client link set eth0 up"
)
CREATE_BRIDGE = (
    f"set -e; ip link add {BRIDGE} type bridge; ip link set cable master {BRIDGE} up; "
    f"bridge vlan add dev cable vid {VLAN} pvid untagged; ip link set {BRIDGE} up"
)
FILTER_VLANS = f"ip link set {BRIDGE} type bridge vlan_filtering 1"
# Broadcasts a frame with each tag (0 for none) from the client, and prints those that reach a tap.
# The last one must arrive. 0x88b5 is the type for local experiments, and 3 means all types.
SEND_TAGS = """
import os, socket, sys
tap, *tags = sys.argv[1:]
listener = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
listener.bind((tap, 3))
listener.settimeout(60)
os.setns(os.open("/run/netns/client", os.O_RDONLY))
sender = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
sender.bind(("eth0", 0))
for tag in map(int, tags):
    header = "ffffffffffff 020000000002" + (f" 8100 {tag:04x}" if tag else "")
    sender.send(bytes.fromhex(f"{header} 88b5") + (b"probe %d" % tag).ljust(64))
arrived = []
while tags[-1] not in arrived:
    arrived += listener.recv(2048).partition(b"probe ")[2].decode().split()
print(*arrived)
"""


@pytest.fixture(autouse=True)
def _needs_libvirt_11(pytestconfig: pytest.Config) -> None:
    if pytestconfig.getoption("debian") < 13:
        pytest.skip("libvirt 9 cannot set VLAN tags on a Linux bridge")


def test_tap_returns_to_a_recreated_bridge_with_its_vlan_and_filter(cluster: Cluster) -> None:
    M1.run(f"{CREATE_CLIENT}; {CREATE_BRIDGE}; {FILTER_VLANS}")
    wait_for(lambda: BRIDGE in str(cluster.inventory(M1).bridges), "the bridge in the inventory")
    cluster.novacron(f"network create vlan --bridge {BRIDGE} --vlan {VLAN} --subnet 10.87.30.0/24")
    cluster.novacron("security-group create vlan-web --allow tcp:80")
    cluster.defer("network rm vlan --yes")
    cluster.defer("security-group rm vlan-web --yes")
    guest = cluster.create_guest("web", M1, f"--nic vlan={GUEST} --group vlan-web")
    guest.run(
        f"for address in {GUEST} {FORGED}; do ip address add $address/24 dev eth0; done; "
        "ip link set eth0 up; for port in 80 81; do httpd -p $port >/dev/null 2>&1; done"
    )
    wait_for(lambda: connects(GUEST, 80), "the guest")
    pid, xml = guest.qemu_pid(), guest.domain_xml()

    # Without VLAN filtering, the guest would be in the untagged network.
    M1.run(f"ip link delete {BRIDGE}; {CREATE_BRIDGE}")
    wait_for(lambda: "does not filter VLANs" in str(cluster.api.vm("web").status), "the condition")
    found = findings(cluster)
    print(cluster.novacron("vm ls"), found["vm_not_connected"], sep="\n")
    assert "vms" not in found
    assert M1.run(f"ls /sys/class/net/{BRIDGE}/brif").split() == ["cable"]

    M1.run(FILTER_VLANS)
    wait_for(lambda: connects(GUEST, 80), "the reattached guest")
    wait_for(lambda: "vm_not_connected" not in findings(cluster), "the end of the finding")
    assert findings(cluster)["vms"]["detail"] == "1 of 1 is in the desired state"
    assert (connects(GUEST, 81), connects(FORGED, 80)) == (False, False)
    (tap,) = set(M1.run(f"ls /sys/class/net/{BRIDGE}/brif").split()) - {"cable"}
    (port,) = json.loads(M1.run(f"bridge -json vlan show dev {tap}"))
    assert port["vlans"] == [{"vlan": VLAN, "flags": ["PVID", "Egress Untagged"]}]
    assert guest.qemu_pid() == pid
    assert [line for line in guest.domain_xml().splitlines() if line not in xml] == [
        "      <link state='up'/>"
    ]
    M1.run(f"ip netns delete client; ip link delete {BRIDGE}")


def test_trunk_passes_only_its_tags(cluster: Cluster) -> None:
    """The tiny guest has no VLAN driver, so frames are read at its taps, and it need not boot."""
    create_bridge = f"{CREATE_BRIDGE}; bridge vlan add dev cable vid 1 pvid untagged; "
    create_bridge += f"bridge vlan add dev cable vid 20-40; {FILTER_VLANS}"
    M1.run(f"{CREATE_CLIENT}; {create_bridge}")
    trunks = {"fw": ("20,30-39", [20, *range(30, 40)]), "single": ("20", [20])}
    for name, (trunk, _) in trunks.items():
        cluster.novacron(f"network create {name} --bridge {BRIDGE} --trunk {trunk} --unguarded")
        cluster.defer(f"network rm {name} --yes")

    def has_trunks() -> bool:
        return any(
            bridge.trunks for bridge in cluster.inventory(M1).bridges if bridge.name == BRIDGE
        )

    wait_for(has_trunks, "the bridge in the inventory")
    # Only this node has the bridge.
    cluster.novacron(f"vm create router {tiny_guest()} --nic fw --nic single")
    guest = Guest(M1, cluster.wait_for_phase("router", "Running"))

    def assert_only_its_tags_pass() -> None:
        taps = re.findall(r"<target dev='(vnet\d+)'", guest.domain_xml())
        for tap, (_, tags) in zip(taps, trunks.values(), strict=True):
            # Without flags: no tag is removed, and none is given to untagged frames.
            (port,) = json.loads(M1.run(f"bridge -json vlan show dev {tap}"))
            assert port["vlans"] == [{"vlan": tag} for tag in tags]
            arrived = M1.run(f"taskset 1 python3 - {tap} 0 1 21 29 30 39 40 20", SEND_TAGS)
            assert arrived.split() == [str(tag) for tag in (30, 39, 20) if tag in tags]

    assert_only_its_tags_pass()
    M1.run(f"ip link delete {BRIDGE}; {create_bridge}")
    wait_for(lambda: guest.domain_xml().count("<link state='up'/>") == 2, "the reattached taps")
    assert_only_its_tags_pass()
    wait_for(lambda: "vms" in findings(cluster), "the VM to be in its desired state")
    assert "another tool" not in str(cluster.api.vm("router").status)
    M1.run(f"ip netns delete client; ip link delete {BRIDGE}")


def connects(address: str, port: int) -> bool:
    connect = f"ip netns exec client timeout 20 bash -c ': </dev/tcp/{address}/{port}'"
    return M1.attempt(connect).returncode == 0


def findings(cluster: Cluster) -> dict[str, Any]:
    items = cluster.api.client.get_as(dict[str, Any], path_of("findings"))["items"]
    return {finding["code"]: finding for finding in items}
