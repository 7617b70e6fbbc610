"""OVN from Debian's packages and under their units: set up, tormented, and taken away again.

n1 to n3 have etcd and a replica. n2 has an Open vSwitch and an ovn-central of somebody else. Faults
hit n3, which also has guests on a bridge and behind NAT. n4 comes and goes. Each test begins where
the one before has ended.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from shared.version import VERSION
from tests.lab.commands import run
from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_node import TUNNEL_UNIT, FullNode
from tests.lab.containers.full_ovn import (
    create,
    describe_tunnels,
    is_connected,
    losing_nothing,
    main_pids,
    talk,
    wait_for_ovn,
)
from tests.lab.containers.site import REST_LIMIT_S, Outcome, Site, guests_of
from tests.lab.guests.talking_guest import Talk, talking
from tests.lab.layout import GUEST_BRIDGE, GUEST_SUBNET, VETH_PREFIX, tunnel_address
from tests.lab.link import wait_until
from tests.release.kept import put_archives

pytestmark = [pytest.mark.lab, pytest.mark.long]

DAEMONS = ("ovsdb-server", "ovs-vswitchd", "ovn-controller")
APP = {"app-1": "10.0.0.11", "app-2": "10.0.0.12", "app-3": "10.0.0.13"}
LAN = {"lan-1": f"{GUEST_SUBNET}.11", "lan-3": f"{GUEST_SUBNET}.13"}
NAT_GATEWAY = "10.77.1.1"
CHANGES_WAIT_MAX_S = 20.0
# The units' limits for a start and a stop, and a margin for a busy machine. Debian's are minutes.
BOOT_DELAY_MAX_S = 45.0
APT = "apt-get update --quiet && DEBIAN_FRONTEND=noninteractive apt-get install --yes"
TRACES = (
    "dpkg-query --show --showformat '${db:Status-Status} ${Package}\\n' "
    "openvswitch-switch ovn-host ovn-central 2>/dev/null | grep -v ^not-installed; "
    "find /etc/systemd/system /etc/novacron /usr/local/lib -name '*ovn*' ! -type d "
    "-o -path '*/ov*/novacron.conf'; grep -s ovn /etc/novacron/agent.toml; "
    "nft list ruleset | grep -E '6081|6642|6651'; ip -brief link | grep br-int; true"
)


@pytest.fixture(scope="module")
def lab() -> Iterator[FullLab]:
    with FullLab(4, tunnels=True) as built:
        yield built


@pytest.fixture(scope="module")
def site(lab: FullLab, tmp_path_factory: pytest.TempPathFactory) -> Site:
    """Return a cluster of three machines without OVN."""
    dist = tmp_path_factory.mktemp("dist")
    put_archives(dist)
    site = Site(lab.nodes, lab.nodes[:3], dist)
    describe_tunnels(site)
    for node in site.nodes[:3]:
        site.put_artefacts(node)
    play(site).checked()
    return site


def play(site: Site, *options: str, playbook: str = "site") -> Outcome:
    """Run a playbook without n4."""
    return site.play(playbook, "--limit", "!n4", *options)


def test_a_cluster_without_ovn_has_no_trace_of_it(site: Site) -> None:
    assert [node.run(TRACES) for node in site.nodes[:3]] == [""] * 3


def test_a_node_of_another_ovn_is_refused_before_any_machine_is_changed(site: Site) -> None:
    n1, n2, n3, _ = site.nodes
    n2.run(f"{APT} openvswitch-switch ovn-central", limit_s=REST_LIMIT_S)
    n2.run(
        "ovs-vsctl set open . external_ids:ovn-remote=tcp:127.0.0.1:6642 external_ids:system-id=x "
        "-- add-br br-int -- set bridge br-int datapath_type=netdev "
        "-- add-port br-int theirs -- set interface theirs type=internal "
        "&& ovn-sbctl set-connection ptcp:6642:127.0.0.1"
    )
    for node in (n1, n2, n3):
        site.set_for(node, agent_ovn=True)
    site.set_for(n3, agent_uplinks={"Wan": "eth0", "dmz": "br9"})

    refused = play(site)

    assert refused.status != 0
    assert set(refused.changed.values()) == {0}
    for words in (
        "set up on n2: it belongs to another OVN: its ovn-remote is tcp:127.0.0.1:6642",
        "its system-id is x",
        "br-int has the ports theirs",
        "another program listens on TCP port 6642",
        "'Wan' is not a name",
        "'eth0' of uplink Wan is not a Linux bridge",
        f"'br9' of uplink dmz does not exist (the node's bridges: {GUEST_BRIDGE}",
    ):
        assert words in refused.text
    assert [node.run(TRACES) for node in (n1, n3)] == ["", ""]
    site.set_for(n3, agent_uplinks={})
    n2.run(
        "ovs-vsctl del-br br-int -- remove open . external_ids ovn-remote && ovn-sbctl "
        "del-connection && systemctl restart openvswitch-switch"
    )


def test_site_sets_ovn_up_and_restarts_nothing_of_somebody_else(site: Site) -> None:
    n1, n2, n3, _ = site.nodes
    units = ("ovsdb-server", "ovs-vswitchd", "ovn-northd", "ovn-ovsdb-server-sb")
    theirs = main_pids(n2, *units)
    assert "0" not in theirs
    play(site, "--check", "--diff", "--tags", "agent,controlplane").checked()
    assert n1.run(TRACES) == ""

    play(site, "--tags", "agent,controlplane").checked()

    assert main_pids(n2, *units) == theirs
    for node in (n1, n3):
        # ovn-central has started nothing, and neither has the replica.
        assert node.run("ps -C ovn-northd,ovsdb-server -o comm=").split() == ["ovsdb-server"]
        assert "--mlockall" not in node.run("ps -C ovs-vswitchd -o args=")
    for node in (n1, n2, n3):
        wait_for_ovn(site, node)
        assert "udp dport 6081 drop" in node.run("nft list table inet novacron")


def test_guests_of_an_overlay_network_talk_across_nodes(site: Site) -> None:
    site.novacron("network create app --overlay --subnet 10.0.0.0/24")
    site.novacron(f"network create lan --bridge {GUEST_BRIDGE}")
    site.novacron("network create nat --nat --subnet 10.77.1.0/24")
    for name, address in APP.items():
        peers = (APP["app-2"], APP["app-3"]) if name == "app-1" else ()
        create(site, name, f"app={address}", talking(dhcp="eth0", peers=peers))
    create(site, "lan-1", "lan", talking(address=f"{LAN['lan-1']}/24"))
    create(site, "lan-3", "lan", talking(address=f"{LAN['lan-3']}/24", peers=[LAN["lan-1"]]))
    create(site, "nat-3", "nat", talking(dhcp="eth0", peers=[NAT_GATEWAY]))

    for each in (*overlay_talks(site), *bystanders(site)):
        each.mark()
    settle(site)


def test_another_run_changes_nothing_and_restarts_no_daemon(site: Site) -> None:
    before = [main_pids(node, *DAEMONS) for node in site.nodes[:3]]
    for options in ((), ("--check", "--diff", "--tags", "agent,controlplane")):
        again = play(site, *options).checked()
        assert set(again.changed.values()) == {0}, again.text
    assert [main_pids(node, *DAEMONS) for node in site.nodes[:3]] == before


@pytest.mark.parametrize("fault", ["kill", "stop", "restart"])
@pytest.mark.parametrize("daemon", DAEMONS)
def test_guests_on_bridge_and_nat_do_not_notice_a_daemon_s_fault(
    site: Site, daemon: str, fault: str
) -> None:
    n3 = site.nodes[2]
    _, overlay = overlay_talks(site)
    mark = overlay.mark()
    with losing_nothing(*bystanders(site)):
        (pid,) = main_pids(n3, daemon)
        if fault == "stop":
            n3.run(f"kill -STOP {pid}")
            try:
                start_and_delete_guests(site)
            finally:
                n3.run(f"kill -CONT {pid}")
        else:
            n3.run(f"kill -KILL {pid}" if fault == "kill" else f"systemctl restart {daemon}")
            wait_until(
                lambda: main_pids(n3, daemon)[0] not in ("0", pid), daemon, limit_s=REST_LIMIT_S
            )
        wait_until(lambda: is_connected(n3), "n3 to connect", limit_s=REST_LIMIT_S)
        # A new ovn-controller replaces all flows some time after it has connected.
        time.sleep(5)
        heard = overlay.since(mark)
    print(f"{fault} {daemon}: in the overlay network, {heard}")
    if daemon == "ovn-controller":
        assert heard.lost == 0


def test_a_node_whose_power_fails_connects_all_its_guests_again(lab: FullLab, site: Site) -> None:
    n3 = site.nodes[2]
    n3.crash(lab.link)
    n3.boot(lab.link)
    n3.wait_running(lab.link)

    for each in (*bystanders(site), *overlay_talks(site)):
        each.mark()
    assert "vnet" not in n3.run("ovs-vsctl list-ports br-int")
    assert n3.run("ovs-vsctl get open . external_ids:system-id").strip() == "n3"
    assert "ov" not in n3.run("systemctl --failed --no-legend --plain | cut -d ' ' -f 1")


@pytest.mark.parametrize("daemon", DAEMONS[:2])
def test_a_node_boots_and_starts_guests_while_open_vswitch_hangs(
    lab: FullLab, site: Site, daemon: str
) -> None:
    n3 = site.nodes[2]
    # Its start hangs, and does not even end when it is asked to.
    hang = f"/etc/systemd/system/{daemon}.service.d/hang.conf"
    n3.run(
        f"printf '[Service]\\nExecStartPre=sh -c \"trap : TERM; while [ -e {hang} ]; "
        f"do sleep 1; done\"\\n' >{hang}"
    )
    n3.crash(lab.link)
    n3.boot(lab.link)
    n3.wait_running(lab.link)

    for each in bystanders(site):
        each.mark()
    began_s = started_s(n3, "novacron-agent") - started_s(n3, "systemd-journald")
    print(f"while {daemon} hangs, the agent starts {began_s:.0f} s after the boot")
    assert began_s < BOOT_DELAY_MAX_S
    assert "is not running" in site.asked("node show n3")["inventory"]["ovn"]["fault"]

    # Nobody starts anything by hand when it works again.
    with losing_nothing(*bystanders(site)):
        n3.run(f"rm {hang} && systemctl daemon-reload")
        wait_for_ovn(site, n3)
        overlay_talks(site)[1].mark(REST_LIMIT_S)


@pytest.mark.parametrize("fault", ["kill", "freeze", "vanish"])
def test_nodes_find_the_next_leader_in_time(site: Site, fault: str) -> None:
    # n1 runs the commands, so another replica has to lead.
    while (leader := settle(site)) == site.keeper:
        site.novacron("cluster step-down")
    others = [node for node in site.nodes[:3] if node != leader]
    (pid,) = main_pids(leader, "novacron-controlplane")
    before = [connection_of(node) for node in others]
    cable = ("ip", "link", "set", f"{VETH_PREFIX}{leader.name}")
    with losing_nothing(*overlay_talks(site)):
        began = time.monotonic()
        if fault == "vanish":
            run(*cable, "down")
        else:
            leader.run(f"kill -{'KILL' if fault == 'kill' else 'STOP'} {pid}")
        try:
            wait_until(
                lambda: all(connection_of(node) not in ("", *before) for node in others),
                "the next leader",
                limit_s=REST_LIMIT_S,
            )
            took_s = time.monotonic() - began
        finally:
            run(*cable, "up")
            leader.attempt(f"kill -CONT {pid}")
        settle(site)
    print(f"{fault}: all nodes are with the next leader after {took_s:.1f} s")
    assert took_s < CHANGES_WAIT_MAX_S


def test_the_upgrade_replaces_the_leader_while_guests_talk(site: Site) -> None:
    leader = settle(site)
    for node in site.nodes[:3]:
        # The playbook restarts a replica whose files are newer than its process.
        node.run("touch /etc/novacron/controlplane.toml")
    with losing_nothing(*overlay_talks(site)):
        options = ("-e", f"novacron_version={VERSION}", "--tags", "controlplane")
        outcome = play(site, *options, playbook="upgrade").checked()
        assert settle(site) != leader
    assert "Not every follower has a copy" not in outcome.text


def test_ovn_controller_uses_a_renewed_certificate_without_a_restart(site: Site) -> None:
    n3 = site.nodes[2]
    before, file = main_pids(n3, *DAEMONS), "/var/lib/novacron/agent/tls/agent.pem"
    old = n3.run(f"cat {file}")
    # It has proven to read the file again only if it cannot connect with a wrong one.
    n3.run(
        f"cp -p {file} /root/agent.pem && openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=n3 "
        f"-keyout /root/k -out /root/c && cat /root/k /root/c >{file}"
    )
    with losing_nothing(*overlay_talks(site)):
        site.novacron("cluster step-down")
        wait_until(
            lambda: "SSL_" in n3.run("tail -n 5 /var/log/ovn/ovn-controller.log"),
            "the leader to refuse the certificate",
            limit_s=REST_LIMIT_S,
        )
        n3.run(f"cp -p /root/agent.pem {file} && systemctl reload novacron-agent")
        wait_until(lambda: n3.run(f"cat {file}") != old, "a new certificate", limit_s=REST_LIMIT_S)
        settle(site)
    assert main_pids(n3, *DAEMONS) == before


def test_site_names_blocked_tunnels_and_databases(site: Site) -> None:
    n1, n2, n3, _ = site.nodes
    n1.run(
        "nft 'add table ip hoster; add chain ip hoster in { type filter hook input priority 0; }; "
        f"add rule ip hoster in ip saddr {n3.address} tcp dport 6642 drop'"
    )
    # n2 gets no large packets, and n1 none from n3.
    port = f"{VETH_PREFIX}n2-tun"
    run("ip", "link", "set", port, "mtu", "1400")
    n3.run(f"ip route add blackhole {tunnel_address(n1.address)}")
    try:
        blocked = play(site, "--tags", "tunnels")
        alone = site.play("site", "--tags", "tunnels", "--limit", "n3")
    finally:
        run("ip", "link", "set", port, "mtu", "1500")
        n3.run(f"ip route del blackhole {tunnel_address(n1.address)}")
        n1.run("nft delete table ip hoster")

    one, two, three = (f"{n.name} ({tunnel_address(n.address)})" for n in (n1, n2, n3))
    for outcome in (blocked, alone):
        assert outcome.status != 0
        assert f"UDP port 6081 is blocked from {three} to {one}" in outcome.text
        assert f"blocked from {one}" not in outcome.text
        assert f"Packets of 1500 bytes are lost from {three} to {two}" in outcome.text
        assert "TCP port 6642 is blocked from n3 to the replica n1" in outcome.text


def test_a_node_is_added_with_ovn_and_removed_without_a_trace(site: Site) -> None:
    n4 = site.nodes[3]
    site.set_for(n4, agent_ovn=True)
    site.put_artefacts(n4)
    site.play("add_node", "-e", "novacron_node=n4").checked()
    create(site, "app-4", "app", talking(dhcp="eth0", peers=[APP["app-1"]]))
    talk(site, "app-4", APP["app-1"]).mark()
    site.novacron("vm rm app-4 --yes")
    # With the lab's bridge, Open vSwitch would stay.
    n4.run(f"rm {TUNNEL_UNIT} && ovs-vsctl del-br br-phy")

    site.play("remove_node", "-e", "novacron_node=n4").checked()

    assert n4.run(TRACES) == ""
    assert n4.attempt(f"ps -C {','.join(DAEMONS)}").returncode == 1
    again = site.play("remove_node", "-e", "novacron_node=n4").checked()
    assert set(again.changed.values()) == {0}
    site.set_for(n4, agent_ovn=False)


def test_ovn_is_not_taken_away_from_under_a_vm(site: Site) -> None:
    n1, _, n3, _ = site.nodes
    site.set_for(n3, agent_ovn=False)

    def refusal() -> str:
        outcome = site.play("site", "--limit", "n3", "--tags", "agent")
        assert (outcome.status, outcome.changed) == (2, {"n3": 0}), outcome.text
        assert "OVN cannot be removed from n3" in outcome.text
        return outcome.text

    with losing_nothing(*overlay_talks(site)):
        assert "its libvirt has domains on br-int" in refusal()
    site.novacron("vm stop app-3")
    assert "VMs in overlay networks are on it or migrating to it (1)" in refusal()
    site.novacron("vm rm app-3 --yes")
    token = "/etc/novacron/pki/admin.token"
    n1.run(f"mv {token} {token}.away")
    try:
        assert "cannot query the cluster" in refusal()
    finally:
        n1.run(f"mv {token}.away {token}")


def test_ovn_stays_for_a_vm_that_is_placed_after_the_first_check(site: Site) -> None:
    n3 = site.nodes[2]
    # The agent still offers OVN while the playbook's restart of it waits here.
    pause = "/run/systemd/system/novacron-agent.service.d/pause.conf"
    n3.run(
        f"mkdir -p $(dirname {pause}) && printf '[Service]\\nTimeoutStopSec=300\\nExecStop=+sh -c "
        f'"touch /run/stopping; while [ -e {pause} ]; do sleep 1; done"\\n\' >{pause}'
    )
    with ThreadPoolExecutor() as pool:
        playing = pool.submit(site.play, "site", "--limit", "n3", "--tags", "agent")
        try:
            while n3.attempt("test -e /run/stopping").returncode and not playing.done():
                time.sleep(1)
            create(site, "late-3", "app", talking(dhcp="eth0", peers=[APP["app-1"]]))
        finally:
            n3.run(f"rm {pause}")
        outcome = playing.result()

    assert outcome.status != 0
    assert "VMs in overlay networks are on it or migrating to it (1)" in outcome.text
    wait_for_ovn(site, n3)
    talk(site, "late-3", APP["app-1"]).mark()
    site.novacron("vm rm late-3 --yes")


def test_ovn_is_taken_away_and_leaves_what_others_have(site: Site) -> None:
    n1, n2, n3, _ = site.nodes
    guests = guests_of(n3)
    theirs = main_pids(n2, "ovsdb-server", "ovs-vswitchd", "ovn-northd")
    site.novacron("vm rm app-1 app-2 --yes")
    site.novacron("network rm app --yes")
    for node in (n1, n2):
        site.set_for(node, agent_ovn=False)
    n3.run("ovs-vsctl del-br br-phy")

    with losing_nothing(*bystanders(site)):
        play(site, "--tags", "agent,controlplane").checked()

    assert n3.run(TRACES) == ""
    assert guests_of(n3) == guests
    assert n1.run(TRACES) == "installed openvswitch-switch\n"
    assert main_pids(n2, "ovsdb-server", "ovs-vswitchd", "ovn-northd") == theirs
    assert n2.run("ovs-vsctl list-br") == "br-phy\n"
    assert "n2" not in n2.run("ovs-vsctl get open . external_ids:system-id; cat /etc/op*/sys*conf")
    assert not any(node["inventory"].get("ovn") for node in site.asked("node ls")["items"])
    again = play(site, "--tags", "agent,controlplane").checked()
    assert set(again.changed.values()) == {0}, again.text


def start_and_delete_guests(site: Site) -> None:
    """Have a new guest on n3 talk over a bridge and another one behind NAT."""
    lan = talking(address=f"{GUEST_SUBNET}.23/24", peers=[LAN["lan-1"]])
    nat = talking(address="10.77.1.23/24", peers=[NAT_GATEWAY])
    for name, nic, cmdline, peer in (
        ("new-lan-3", "lan", lan, LAN["lan-1"]),
        ("new-nat-3", "nat=10.77.1.23", nat, NAT_GATEWAY),
    ):
        create(site, name, nic, cmdline)
        talk(site, name, peer).mark()
        site.novacron(f"vm rm {name} --yes")


def overlay_talks(site: Site) -> tuple[Talk, Talk]:
    return talk(site, "app-1", APP["app-2"]), talk(site, "app-1", APP["app-3"])


def bystanders(site: Site) -> tuple[Talk, Talk]:
    return talk(site, "lan-3", LAN["lan-1"]), talk(site, "nat-3", NAT_GATEWAY)


def settle(site: Site) -> FullNode:
    """Return the leader once it serves, the others have a copy, and all nodes are connected."""
    nodes = site.nodes[:3]

    def is_settled() -> bool:
        status = site.asked("cluster status")
        copies = sum(each["has_ovn_copy"] for each in status["replicas"])
        served = (status["ovn"]["state"], status["ovn"]["replica"], copies)
        is_served = served == ("serving", (status["leader"] or {}).get("replica"), len(nodes))
        return is_served and all(map(is_connected, nodes))

    wait_until(is_settled, "OVN to be served and copied", limit_s=REST_LIMIT_S)
    leader = site.asked("cluster status")["leader"]["replica"]
    return next(node for node in nodes if node.name == leader)


def connection_of(node: FullNode) -> str:
    """Return both ends of ovn-controller's connection to a database; empty while it has none."""
    asked = node.attempt(
        "ovn-appctl --timeout=5 -t ovn-controller connection-status | grep -qx connected && "
        "ss -Htnp state established dport = :6642 | grep ovn-controller"
    )
    return " ".join(asked.stdout.split()[2:4])


def started_s(node: FullNode, unit: str) -> float:
    shown = node.run(f"systemctl show --property=ExecMainStartTimestampMonotonic --value {unit}")
    return int(shown) / 1e6
