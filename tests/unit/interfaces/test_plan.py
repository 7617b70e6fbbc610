"""Tests what a declaration of interfaces changes, disturbs and refuses."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.interfaces import load

Link, Machine, Plan = load("kernel").Link, load("plan").Machine, load("plan").Plan
stanzas = load("stanzas")
MAIN, EXTRA = stanzas.MAIN, "/etc/network/interfaces.d/extra"
ADDRESS, GATEWAY = "10.0.0.11/24", "10.0.0.1"
OWN = {"addresses": (ADDRESS,), "gateways": (GATEWAY,)}
INSTALLER = f"""\
source /etc/network/interfaces.d/*

auto lo
iface lo inet loopback

# The primary network interface
allow-hotplug eno1
iface eno1 inet static
\taddress {ADDRESS}
\tgateway {GATEWAY}
\tdns-nameservers 9.9.9.9
iface eno1 inet6 auto
"""
NICS = [Link(f"eno{n}", mac=f"02:00:00:00:00:0{n}", max_mtu=9000, is_up=False) for n in (1, 2, 3)]
BR0 = {"bridge": "bond0", "address": ADDRESS, "gateway": GATEWAY}
BASE = {"bond0": {"bond": ["eno1", "02:00:00:00:00:02"], "mode": "802.3ad"}, "br0": BR0}
TAP = Link("vnet0", "tap", master="br0", is_filtered=True)


def machine(links, files, more=(), **changes):
    named = {link.name: link for link in (*links, *more)}
    return Machine(named, files, **{"kept": {"novacron_address": ["10.0.0.11"]}, **changes})


def fresh(*more, text="", **changes):
    links = (*NICS, replace(NICS[0], is_up=True, **OWN))
    return machine(links, {MAIN: INSTALLER, EXTRA: text}, more, **changes)


def bonded(*more, text="", **changes):
    links = (
        *NICS,
        *(replace(nic, master="bond0", is_up=True) for nic in NICS[:2]),
        Link("bond0", "bond", mode="802.3ad", master="br0"),
        Link("br0", "bridge", **OWN),
    )
    return machine(links, {**Plan(BASE, fresh()).files, EXTRA: text}, more, **changes)


def lines_of(plan, name):
    (stanza,) = (found for found in stanzas.parse(plan.files) if found.name == name)
    return stanza.lines


def test_the_installers_stanza_becomes_a_bond_and_a_bridge_and_can_be_restored():
    storage = "auto eno3 eno2\niface eno3 inet static\n  address 10.9.0.1/24\n"
    plan = Plan(BASE, fresh(text=f"{storage}iface eno2 inet manual\n"))
    change = plan.change()

    assert plan.faults == []
    assert plan.disturbed == [f"the address {ADDRESS} on eno1"]
    assert plan.files[EXTRA] == storage.replace(" eno2", "")
    assert {"hwaddress 02:00:00:00:00:01", "dns-nameservers 9.9.9.9"} < set(lines_of(plan, "br0"))
    assert lines_of(plan, "eno1") == ["mtu 1500"]
    assert (change["nics"], change["virtual"]) == (["eno1", "eno2"], ["bond0", "br0"])
    assert change["forward"]["up"] == ["eno1", "eno2", "bond0", "br0"]
    assert "auto eno1\n" in change["back"]["files"][MAIN]
    assert "inet6 auto" not in change["back"]["files"][MAIN]
    assert change["saved"]["eno1"]["addresses"] == [ADDRESS]


def test_a_node_in_its_declared_state_needs_nothing_even_with_a_virtual_address():
    shared = Link("br0", "bridge", addresses=(ADDRESS, "10.0.0.9/32"), gateways=(GATEWAY,))
    assert not Plan(BASE, bonded(TAP, shared)).is_due
    moved = Plan({**BASE, "br0": {**BR0, "mtu": 1400}}, bonded(shared)).change()
    assert moved["saved"]["br0"]["addresses"] == [ADDRESS]


def test_a_bridge_made_by_hand_is_adopted_under_its_guests():
    text = f"auto br0\niface br0 inet static\n address {ADDRESS}\n bridge_ports eno1\n"
    links = (replace(NICS[0], master="br0", is_up=True), Link("br0", "bridge", **OWN), TAP)
    plan = Plan({"br0": {**BR0, "bridge": "eno1"}}, machine(links, {MAIN: text}, guests=["a"]))

    assert (plan.is_due, plan.faults, plan.changes, plan.disturbed) == (True, [], [], [])
    assert "bridge-ports-condone-regex .*" in lines_of(plan, "br0")


@pytest.mark.parametrize(
    ("declared", "mtus"),
    [
        ({"bond0.40": {"mtu": 9000}}, {"eno2": 9000, "bond0": 9000, "br0": 1500}),
        ({"br4": {"bridge": "bond0.4", "mtu": "9000"}}, {"bond0.4": 9000, "eno1": 9000}),
        ({"bond0": {**BASE["bond0"], "mtu": 9000}}, {"eno1": 9000, "br0": 9000}),
        ({"br0": {**BR0, "mtu": 1400}}, {"eno1": 1500, "bond0": 1500, "br0": 1400}),
    ],
)
def test_mtus_reach_the_devices_below(declared, mtus):
    plan = Plan({**BASE, **declared}, fresh())
    assert {name: plan.interfaces[name].mtu for name in mtus} == mtus


BR20 = {"br20": {"bridge": "bond0.20"}}
AWARE = Link("br0", "bridge", vlan_aware=True, **OWN)
AWARE_BR20 = {**BR20, "br0": {**BR0, "vlan_aware": True}}
BR9 = (Link("br9", "bridge"), Link("bond0.9", "vlan", parent="bond0", tag=9, master="br9"))
BR9_STANZA = "iface br9\n bridge-ports bond0.9\n"
OTHER_MODE = {"bond0": {**BASE["bond0"], "mode": "active-backup"}}


@pytest.mark.parametrize(
    ("declared", "links", "deleted", "obstacle"),
    [
        (BR20, [TAP], "bond0.20 br20", ""),
        ({"br3": {"bridge": "eno3"}}, [TAP], "br3", ""),
        ({"br0.40": {"address": "10.4.0.1/24"}}, [TAP], "br0.40", ""),
        (BR20, [replace(TAP, is_filtered=False)], "bond0.20 br20", "VLAN 20 away from vnet0"),
        (AWARE_BR20, [AWARE, replace(TAP, vlans={20})], "bond0.20 br20", "VLAN 20 away"),
        (AWARE_BR20, [AWARE, replace(TAP, vlans={30})], "bond0.20 br20", ""),
        ({"bond0.40": {"mtu": 9000}}, [TAP], "bond0 bond0.40 br0", "vnet0 is connected to br0"),
        (OTHER_MODE, [], "bond0 br0", "guests are running"),
        (OTHER_MODE, BR9, "bond0 bond0.9 br0 br9", "guests are running"),
        ({"br0": {**BR0, "options": ["bridge-ageing 9"]}}, [], "br0", "guests are running"),
        ({"br9": None}, BR9, "br9", ""),
        ({"bond1": {"bond": "eno3"}}, [replace(NICS[2], has_vfs=True)], "bond1", "guests are"),
        ({"br9": None}, [*BR9, replace(TAP, name="any", master="br9")], "br9", "any is connected"),
        ({"br9": None}, [*BR9, Link("mv0", "tap", parent="br9")], "br9", "mv0 is connected"),
        ({"br9": None}, [*BR9, Link("ncup1", master="br9", is_veth=True)], "br9", "guests are"),
    ],
)
def test_what_is_deleted_and_what_guests_prevent(declared, links, deleted, obstacle):
    text = BR9_STANZA if BR9[0] in links else ""
    plan = Plan({**BASE, **declared}, bonded(*links, text=text, guests=["web"]))

    assert plan.faults == []
    assert plan.change()["virtual"] == deleted.split()
    assert obstacle in plan.obstacles[0] if obstacle else plan.disturbed == []


def test_taps_are_recorded_and_undeclared_uppers_come_back():
    assert Plan({**BASE, **BR20}, bonded(TAP)).change()["ports"]["vnet0"] == "br0"
    plan = Plan({**BASE, **OTHER_MODE}, bonded(*BR9, text=BR9_STANZA))
    assert (plan.obstacles, plan.files[EXTRA]) == ([], BR9_STANZA)
    for side in ("forward", "back"):
        order = plan.change()[side]["up"]
        assert order.index("bond0") < order.index("br9")
        assert "bond0.9" not in order
    assert Plan({**BASE, **BR20}, bonded()).taken_vlans == [("bond0.20", "br0", 20)]


@pytest.mark.parametrize(
    ("declared", "fault"),
    [
        ({"br3": {"bridge": "eno9"}}, "eno9 is neither declared nor a NIC (it has eno1 02:"),
        ({"br3": {"bridge": "02:00:00:00:00:09"}}, "not one NIC has the MAC"),
        ({"br3": {"bridge": 41234567}}, "Put MACs in quotes"),
        ({"eno9": {}}, "eno9 is no NIC"),
        ({"br3": {"bridge": "eno3", "mode": "x"}}, "'mode' is not a key of a bridge"),
        ({"br3": "eno3"}, "use a mapping"),
        ({"br3": {"bridge": "eno2"}}, "eno2 is used twice"),
        ({"br3": {"bridge": ["eno3", "bond0.3"]}}, "one port"),
        ({"br3": {"bridge": "br0"}}, "cannot be its port"),
        ({"bond1": {"bond": []}}, "list the NICs"),
        ({"bond1": {"bond": "eno3", "mode": "lacp"}}, "set mode to one of"),
        ({"eno1.20": {}}, "use bond0.20"),
        ({"bond0.5000": {}}, "a tag from 1 to 4094"),
        ({"bond0.5": {}, "five": {"vlan": "bond0.5"}}, "declared twice"),
        ({"br3": {"bridge": "br3.5"}}, "is a loop"),
        ({"a;reboot": {"bridge": "none"}}, "invalid or reserved"),
        ({"virbr0": None}, "invalid or reserved"),
        ({"eno3": {"address": "10.3.0.1"}}, "not of the form 10.0.0.11/24"),
        ({"eno3": {"address": ADDRESS}}, "10.0.0.11 is declared twice"),
        ({"eno2": {"address": "10.3.0.1/24"}}, "move its address there"),
        ({"eno3": {"gateway": "fd00::1"}}, "needs an address"),
        ({"eno3": {"address": "10.3.0.2/24", "gateway": "10.3.0.1"}}, "two gateways"),
        ({"eno3": {"options": ["up a\niface b"]}}, "the option"),
        ({"eno3": {"options": ["address 10.3.0.1/24"]}}, "the option"),
        ({"eno3": {"mtu": 9216}}, "at most 9000"),
        ({"eno3": {"mtu": "big"}}, "set mtu to"),
        ({"eno1": {"mtu": 1500}, "bond0.40": {"mtu": 9000}}, "eno1 below it has 1500"),
        ({"br0": {"bridge": "bond0"}}, "drops novacron_address (10.0.0.11)"),
        ({"bond0": None}, "br0 needs bond0"),
    ],
)
def test_invalid_declarations_are_refused(declared, fault):
    plan = Plan({**BASE, **declared}, fresh())
    assert fault in "; ".join(plan.faults)
    assert plan.files == fresh().files


@pytest.mark.parametrize(
    ("node", "fault"),
    [
        (fresh(managers=["netplan"]), "netplan configures this node"),
        (fresh(text="iface eno3 inet dhcp\n"), "configured by DHCP"),
        (fresh(text="source-directory more\n"), "cannot read `source-directory more`"),
        (fresh(text="iface eno3 inet manual\n bond-master b\n"), "the stanza of eno3"),
        (fresh(text="iface eno1:1\n up ip route \\\n add x\n"), "`up ip route add x`, which would"),
        (fresh(replace(NICS[1], master="ovs-system")), "used twice, by bond0 and ovs-system"),
        (fresh(replace(NICS[2], gateways=("10.3.0.1",))), "two gateways"),
        (
            bonded(Link("br0", "bridge", mtu=1400), Link("x", "vlan", parent="br0")),
            "x has no stanza",
        ),
        (fresh(text="iface bond0\n slaves eno1 eno2\n"), "give the bond `bond-slaves`"),
        (fresh(text="iface br0\n bridge_pvid 10\n"), "`bridge-pvid 10`, which would be lost"),
        (fresh(text="iface eno3\nauto eno3\n"), "write `auto NAME` before the stanza"),
        (fresh(text="allow-auto eno3\n"), "write `auto NAME` before the stanza"),
        (fresh(kept={"novacron_address": ["127.0.1.1"]}), "none of its static addresses"),
    ],
)
def test_unsuitable_nodes_are_refused(node, fault):
    assert fault in "; ".join(Plan({**BASE, **BR20}, node).faults)


def test_all_faults_are_named_at_once():
    declared = {"br0": {"bridge": "eno9", "colour": "red"}, "eno1": {"mtu": 1}}
    assert len(Plan(declared, fresh(managers=["netplan"])).faults) == 5
