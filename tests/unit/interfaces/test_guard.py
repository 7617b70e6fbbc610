"""Tests when a node's network may change, and which cordon it gets afterwards."""

from __future__ import annotations

import pytest

from controlplane.commands.upgrade import REVIEW_LEVEL
from tests.unit.interfaces import load

guard = load("guard")
CLUSTER = {"schema_level": REVIEW_LEVEL}
NODE = {"id": "node-1", "name": "n1", "state": "ready"}
NODE |= {"cordoned": False, "cordon_reason": "", "hands_off": False, "allocated": {"vms": 1}}
DRAINED = {"cordoned": True, "cordon_reason": "disk"}


@pytest.mark.parametrize(
    ("members", "own", "is_allowed"),
    [
        ("+++", "fd00::0", True),
        ("-++", "fd00::0", True),
        ("++-", "fd00::0", False),
        ("++-", "10.9.9.9", True),
        ("++", "fd00::0", False),
        ("+", "fd00::0", True),
        ("++++-", "fd00::0", True),
        ("+++--", "fd00::0", False),
        ("+++", "fd00::9", False),
        ("", "10.9.9.9", False),
    ],
)
def test_a_member_changes_only_while_the_others_have_a_quorum(members, own, is_allowed):
    views = [
        {"endpoint": f"https://[fd00::{number}]:2379", "reachable": sign == "+", "problem": ""}
        for number, sign in enumerate(members)
    ]
    assert any(guard.quorum_faults({"members": views}, [own], ":" in own)) is not is_allowed


def other(**changes):
    watchdog = {"is_armed": True, "partners": ["n1", "n3"], "state": "faulty", "why": "no n3"}
    return {"name": "n2", "watchdog": watchdog | changes}


@pytest.mark.parametrize(
    ("cluster", "node", "neighbour", "fault"),
    [
        ({}, {}, other(state="armed"), ""),
        ({}, {}, other(is_armed=False), ""),
        ({}, {}, other(partners=["n3", "n4"]), ""),
        ({}, {}, other(), "the watchdog of n2 may reset it"),
        ({}, {"state": "silent"}, {}, "it is silent"),
        ({}, {"maintenance": {"run": "r"}}, {}, "a maintenance run"),
        ({"schema_level": REVIEW_LEVEL - 1}, {}, {}, "finalize the upgrade"),
    ],
)
def test_what_prevents_a_change(cluster, node, neighbour, fault):
    found = "".join(guard.node_faults(CLUSTER | cluster, NODE | node, [neighbour]))
    assert fault in found if fault else not found


@pytest.mark.parametrize(
    ("before", "meanwhile", "action"),
    [
        ({}, {}, ("uncordon", {})),
        (DRAINED, {}, ("cordon", {"allow_fencing": True})),
        ({}, {"cordon_reason": "its machine was replaced"}, None),
        (DRAINED, {"cordoned": False, "hands_off": False}, None),
        ({}, {"id": "node-2"}, None),
        ({}, {"allocated": {"vms": 0}}, ("cordon", {"allow_fencing": True})),
        ({}, {"maintenance": {"run": "r"}}, None),
    ],
)
def test_only_the_playbooks_own_cordon_is_ended(before, meanwhile, action):
    hold = guard.hold_for(NODE | before)
    held = NODE | {"cordoned": True, "hands_off": True, "cordon_reason": hold["reason"]}
    assert guard.hold_for(held) is None
    assert guard.release_for(held | meanwhile, hold) == action


@pytest.mark.parametrize(
    ("gateways", "cordoned", "is_allowed"),
    [
        (["n1", "n2"], True, False),
        (["n2", "n1"], False, True),
        (["n1"], False, False),
        (["n1"], True, True),
        ([], False, True),
    ],
)
def test_an_active_gateway_is_drained_first(gateways, cordoned, is_allowed):
    faults = guard.router_faults(NODE | {"cordoned": cordoned}, [{"gateways": gateways}])
    assert any(faults) is not is_allowed


@pytest.mark.parametrize(
    ("network", "is_refused"),
    [
        ({"bridge": "br0", "vlan": 20}, True),
        ({"uplink": "wan", "vlan": 20}, True),
        ({"bridge": "br0", "trunk": "5,19-21"}, True),
        ({"bridge": "br0", "trunk": "5,21-29"}, False),
        ({"bridge": "br1", "vlan": 20}, False),
        ({"bridge": "br0", "vlan": None}, False),
    ],
)
def test_no_vlan_is_taken_from_a_network(network, is_refused):
    faults = guard.vlan_faults([("bond0.20", "br0", 20)], [network | {"name": "x"}], {"wan": "br0"})
    assert any(faults) is is_refused
