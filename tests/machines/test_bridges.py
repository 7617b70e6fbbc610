"""Tests that a guest gets its network back after its bridge was created again."""

from __future__ import annotations

import json
from typing import Any

import pytest

from controlplane.cli.core.client import path_of
from tests.machines.cluster import Cluster
from tests.machines.emulator import M1, wait_for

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


def connects(address: str, port: int) -> bool:
    connect = f"ip netns exec client timeout 20 bash -c ': </dev/tcp/{address}/{port}'"
    return M1.attempt(connect).returncode == 0


def findings(cluster: Cluster) -> dict[str, Any]:
    items = cluster.api.client.get_as(dict[str, Any], path_of("findings"))["items"]
    return {finding["code"]: finding for finding in items}
