"""The playbook `network` in a cluster: cordons, guests, etcd's quorum and rollbacks.

Containers may have no bonds or VLANs, and do not boot their network: see
`tests/machines/test_node_network.py`.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_node import FullNode
from tests.lab.containers.site import BOOT, SETTINGS, Site
from tests.lab.link import wait_until
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

FILE = "/etc/network/interfaces"
# It has no address, so `ifup` does not restore one.
OLD_STANZAS = "auto lo\niface lo inet loopback\nallow-hotplug eth0\niface eth0 inet manual\n"
BR0 = {"bridge": "eth0", "address": "{{ novacron_address }}/24"}
PENDING = "test -e /var/lib/novacron/network/pending.json"


@pytest.fixture(scope="module")
def lab() -> Iterator[FullLab]:
    with FullLab(3) as built:
        yield built


@pytest.fixture(scope="module")
def site(lab: FullLab, tmp_path_factory: pytest.TempPathFactory) -> Site:
    """Give two nodes their bridge before the cluster exists, and start a guest on n2."""
    put_archives(archives := tmp_path_factory.mktemp("dist"))
    n1, n2, arbiter = lab.nodes
    settings = {**SETTINGS, "agent_containers": False, "agent_interfaces": {"br0": BR0}}
    made = Site((n1, n2), (n1,), archives, settings=settings)
    for member in (n2, arbiter):
        made.add_etcd_member(member)
    for node in (n1, n2):
        node.run(f"mkdir -p /etc/network; printf '{OLD_STANZAS}' >{FILE}")

    made.set_for(n1, agent_interface_overrides={"br0": {"options": ["pre-up false"]}})
    failed = made.play("network")
    assert "n1: the change was rolled back, because `ifup" in failed.text
    assert "cmd 'false' failed" in failed.text
    assert "The rollback had errors" not in failed.text
    assert n1.address in n1.run("ip -brief address show eth0")
    assert n2.run(f"cat {FILE}") == OLD_STANZAS

    made.set_for(n1, agent_interface_overrides={})
    made.play("network").checked()
    made.play("site").checked()
    made.hand_out_artefacts()
    made.novacron("network create lan --bridge br0")
    made.novacron(f"vm create web {BOOT} --nic lan --node-label name=n2")
    return made


def cordon_of(site: Site) -> tuple[bool, str, bool]:
    node = site.asked("node show n2")
    return node["cordoned"], node["cordon_reason"], node["hands_off"]


def ports_of(node: FullNode) -> list[str]:
    return node.run("ls /sys/class/net/br0/brif").split()


def test_guests_keep_their_taps_and_prevent_changes_below_them(site: Site) -> None:
    n2 = site.nodes[1]
    _, tap = ports = ports_of(n2)
    assert not any(site.play("network").checked().changed.values())

    site.set_for(n2, agent_interface_overrides={"br0": {"mtu": 1400}})
    for outcome in (site.play("network", "--check", "--diff"), site.play("site", "-t", "network")):
        assert "br0: mtu 1500 -> 1400" in outcome.checked().text
        assert "needs a drain" in outcome.text
    assert "Drain the node (novacron node drain n2)" in site.play("network").text

    # The agent would reattach the tap before the check.
    drop = f"systemctl kill --signal STOP novacron-agent; ip link set {tap} nomaster"
    resume = "systemd-run --on-active=20 systemctl kill --signal CONT novacron-agent"
    drops = {"bridge": "none", "options": [f"up {drop}; {resume}"]}
    site.set_for(n2, agent_interface_overrides={"br7": drops})
    site.novacron("node cordon n2 --reason disk")
    assert f"rolled back, because {tap} has left br0" in site.play("network").text
    assert cordon_of(site) == (True, "disk", False)
    site.novacron("node uncordon n2")
    wait_until(lambda: ports_of(n2) == ports, "the agent to reattach the tap", limit_s=60)

    site.set_for(n2, agent_interface_overrides={"br7": {"bridge": "none"}})
    site.play("network").checked()
    n2.run("ip link show br7 && ifreload -a")
    assert (ports_of(n2), cordon_of(site)) == (ports, (False, "", False))
    assert n2.run("cat /proc/sys/net/ipv4/conf/br0/forwarding") == n2.run(
        "cat /proc/sys/net/ipv4/ip_forward"
    )


def test_a_node_that_cuts_itself_off_returns_and_a_killed_run_is_completed(site: Site) -> None:
    n2 = site.nodes[1]
    site.novacron("vm rm web --purge --yes")
    before = n2.run(f"cat {FILE}")

    site.set_for(n2, agent_interface_overrides={"br0": {"bridge": "none"}})
    assert "rolled back, because it was not confirmed in time" in site.play("network").text
    assert (n2.run(f"cat {FILE}"), cordon_of(site)) == (before, (False, "", False))

    site.set_for(n2, agent_interface_overrides={"br0": {"mtu": 1400}})
    site.play_until("Close the old connection", "network")
    n2.run(PENDING)
    assert cordon_of(site) == (True, "its network is being changed", True)
    site.play("network").checked()
    assert n2.run("cat /sys/class/net/br0/mtu").strip() == "1400"
    assert cordon_of(site) == (False, "", False)


def test_a_member_of_etcd_waits_for_the_quorum_of_the_others(site: Site, lab: FullLab) -> None:
    lab.nodes[2].run("systemctl stop etcd")
    site.set_for(site.nodes[1], agent_interface_overrides={"br8": {"bridge": "none"}})

    assert "only 1 of 3 members respond elsewhere" in site.play("network").text
    assert site.nodes[1].attempt("ip link show br8").returncode != 0
    assert cordon_of(site) == (False, "", False)
