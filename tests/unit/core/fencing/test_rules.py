"""Tests each rule on switching a silent node off: what it forbids, and what a person lifts."""

from __future__ import annotations

from datetime import timedelta
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from controlplane.fencing.rules import (
    MACHINE_RULES,
    PROBE_RULES,
    RECORD_RULES,
    MachineFacts,
    MemberPlace,
    ProbeFacts,
    RecordFacts,
    ReplicaPlace,
    first_hold,
    other_addresses,
    same_machine,
)
from controlplane.store.etcd_names import EndpointNames
from shared.journals.fencing import Reached
from shared.model import Node, NodeState
from shared.parts.node_power import NodeLossSettings
from tests.worlds.core.tables import a_node
from tests.worlds.core.world import BORN, INVENTORY

LOST = RecordFacts(
    node="n3",
    now=BORN,
    settings=NodeLossSettings(),
    silent_s=30.0,
    silent=1,
    nodes=5,
    leads_s=3600.0,
)
MEMBERS = tuple(MemberPlace(f"192.0.2.{number}", answers=True) for number in (1, 2, 3))
ALONE = MachineFacts(
    node="n3",
    address="192.0.2.9",
    boot_id="boot-3",
    leader_boot_id="boot-of-leader",
    replicas=(ReplicaPlace("r1", ("192.0.2.1", "r1.example"), "boot-of-leader"),),
    members=MEMBERS,
)
UNREACHED = ProbeFacts(node="n3", nodes=5, results={"n1": Reached.NOTHING, "n2": Reached.NOTHING})
ONE_DOWN = (replace(MEMBERS[0], answers=False), *MEMBERS[1:])
NAMED = MemberPlace("etcd1.example:2379", answers=True, resolved=None)
TWO_DOWN = (replace(MEMBERS[0], answers=False), replace(MEMBERS[1], answers=False), MEMBERS[2])

# Changes of the facts above, under which every rule allows it; the rule that forbids it ("" if
# none), and a part of its text.
ON_RECORDS: list[tuple[dict[str, Any], str, str]] = [
    ({}, "", ""),
    ({"silent_s": 29.9}, "silent_briefly", "less than 30 s"),
    ({"silent_s": 5.0, "settings": NodeLossSettings(off_after_s=5)}, "", ""),
    ({"hands_off": True}, "hands_off", "novacron node uncordon n3"),
    ({"left_at": BORN - timedelta(seconds=899)}, "left_in_order", "2026-11-01 12:00:01 UTC"),
    ({"left_at": BORN - timedelta(seconds=900)}, "", ""),
    ({"leads_s": 14.9}, "after_election", "leader changed"),
    ({"leads_s": 15.0}, "", ""),
    # One alone is never held back, nor are fewer than half and than the set number.
    ({"silent": 1, "nodes": 2}, "", ""),
    ({"silent": 1, "nodes": 1}, "", ""),
    ({"silent": 2}, "", ""),
    ({"silent": 2, "nodes": 4}, "many_silent", "2 of 4 nodes are unreachable at the same time"),
    ({"silent": 2, "nodes": 3}, "many_silent", "2 of 3"),
    ({"silent": 3}, "many_silent", "3 of 5"),
    ({"silent": 3, "nodes": 100}, "many_silent", "3 of 100"),
    ({"silent": 3, "leads_s": 20.0}, "nodes_connecting", "3 of 5 nodes have not connected"),
    ({"silent": 1, "leads_s": 20.0}, "", ""),
    ({"silent": 3, "nodes": 100, "settings": NodeLossSettings(silent_max=4)}, "", ""),
]
ON_THE_MACHINE: list[tuple[dict[str, Any], str, str]] = [
    ({}, "", ""),
    ({"boot_id": "boot-of-leader"}, "leader_there", "leader runs on its machine"),
    ({"boot_id": "", "leader_boot_id": ""}, "", ""),
    ({"address": "192.0.2.1", "members": ()}, "replica_there", "the replica r1 runs"),
    ({"address": "R1.example.", "members": ()}, "replica_there", "the replica r1 runs"),
    (
        {"boot_id": "b", "replicas": (ReplicaPlace("r2", ("192.0.2.7",), "b"),)},
        "replica_there",
        "the replica r2 runs",
    ),
    ({"replicas": (ReplicaPlace("old", ("192.0.2.7",)),), "boot_id": ""}, "", ""),
    ({"address": "192.0.2.2"}, "member_there", "an etcd member is responding"),
    ({"address": "192.0.2.1", "replicas": (), "members": ONE_DOWN}, "", ""),
    ({"address": "192.0.2.1", "replicas": (), "members": TWO_DOWN}, "quorum", "only 1 of 3"),
    ({"other_addresses": ("192.0.2.2",)}, "member_there", "an etcd member is responding"),
    ({"other_addresses": ("192.0.2.1",), "members": TWO_DOWN}, "quorum", "only 1 of 3"),
    ({"other_addresses": ("192.0.2.1",), "members": ONE_DOWN}, "", ""),
    (
        {
            "other_addresses": ("fd00::7",),
            "replicas": (ReplicaPlace("r2", (), "new", "FD00:0::7"),),
        },
        "replica_there",
        "the replica r2 runs",
    ),
    ({"members": (replace(NAMED, resolved=("192.0.2.9",)),)}, "member_there", "an etcd member"),
    ({"members": (replace(NAMED, resolved=("192.0.2.1",)),)}, "", ""),
    ({"members": (NAMED, *MEMBERS[1:])}, "", ""),
    ({"members": (NAMED, *ONE_DOWN[:2])}, "quorum", "etcd1.example:2379 cannot be resolved"),
    ({"members": (replace(NAMED, answers=False), *MEMBERS[1:])}, "", ""),
    # Its loss changes nothing for etcd.
    ({"members": TWO_DOWN}, "", ""),
    ({"store_s": 1.0}, "slow_store", "etcd is responding slowly"),
    ({"store_s": 0.9}, "", ""),
]
BY_OTHERS: list[tuple[dict[str, Any], str, str]] = [
    ({}, "", ""),
    (
        {"results": {"n1": Reached.NOTHING, "n2": Reached.REFUSES}},
        "machine_alive",
        "refuses connections from n2",
    ),
    ({"results": {"n1": Reached.ACCEPTS}}, "machine_alive", "accepts connections from n1"),
    ({"results": {"n1": Reached.NOTHING}}, "no_witness", "2 other nodes have to confirm that it"),
    ({"results": {}}, "no_witness", "none could check"),
    ({"results": {"n1": Reached.NOTHING}, "nodes": 2}, "", ""),
    ({"results": {}, "nodes": 2}, "no_witness", "one other node has to confirm that it"),
    ({"results": {}, "nodes": 1}, "no_witness", "one other node has to confirm that it"),
]


@pytest.mark.parametrize(("changes", "code", "text"), ON_RECORDS)
def test_fencing_is_held_back_by_rules_on_records(
    changes: dict[str, Any], code: str, text: str
) -> None:
    hold = first_hold(RECORD_RULES, replace(LOST, **changes), asked=False)
    assert ("" if hold is None else hold.code) == code
    assert hold is None or text in hold.why


@pytest.mark.parametrize(("changes", "code", "text"), ON_THE_MACHINE)
def test_fencing_is_held_back_by_rules_on_the_machine(
    changes: dict[str, Any], code: str, text: str
) -> None:
    hold = first_hold(MACHINE_RULES, replace(ALONE, **changes), asked=False)
    assert ("" if hold is None else hold.code) == code
    assert hold is None or text in hold.why


@pytest.mark.parametrize(("changes", "code", "text"), BY_OTHERS)
def test_fencing_is_held_back_by_rules_on_what_other_nodes_reach(
    changes: dict[str, Any], code: str, text: str
) -> None:
    hold = first_hold(PROBE_RULES, replace(UNREACHED, **changes), asked=False)
    assert ("" if hold is None else hold.code) == code
    assert hold is None or text in hold.why


def test_a_person_lifts_only_rules_against_false_alarms() -> None:
    rules = (*RECORD_RULES, *MACHINE_RULES, *PROBE_RULES)
    assert [rule.code for rule in rules if not rule.lifted] == [
        "hands_off",
        "leader_there",
        "replica_there",
        "member_there",
        "quorum",
    ]
    many = replace(LOST, silent=5)
    assert first_hold(RECORD_RULES, many, asked=True) is None
    forbidden = first_hold(RECORD_RULES, replace(many, hands_off=True), asked=True)
    assert forbidden is not None
    assert forbidden.code == "hands_off"


def test_only_reasons_that_stay_need_a_person() -> None:
    waits = first_hold(RECORD_RULES, replace(LOST, silent_s=1.0), asked=False)
    stays = first_hold(RECORD_RULES, replace(LOST, silent=5), asked=False)
    assert waits is not None
    assert stays is not None
    assert (waits.for_person, stays.for_person) == (False, True)


def test_addresses_are_compared_in_one_notation() -> None:
    assert same_machine("2001:DB8::1", "2001:db8:0::1")
    assert same_machine("node.example", "Node.Example.")
    assert same_machine("192.0.2.1:8445", "192.0.2.1")
    assert not same_machine("192.0.2.1", "192.0.2.10")
    assert not same_machine("", "")


def reporting(name: str, ipv4: str, ipv6: str, state: NodeState) -> Node:
    inventory = replace(INVENTORY, addresses=(ipv4,), ipv6_addresses=(ipv6,))
    return a_node(name, inventory=inventory, state=state)


@pytest.mark.parametrize(
    ("used", "neighbour", "state", "found"),
    [
        ("10.1.0.1", "10.1.0.2", NodeState.READY, ("10.1.0.1",)),
        ("FD00:0::1", "10.1.0.2", NodeState.READY, ("fd00::1",)),
        ("10.1.0.2", "10.1.0.2", NodeState.READY, ()),
        # libvirt's default network, or an address that has moved to the neighbour.
        ("10.1.0.1", "10.1.0.1", NodeState.READY, ()),
        # It may have moved from the neighbour.
        ("10.1.0.1", "10.1.0.1", NodeState.SILENT, ("10.1.0.1",)),
    ],
)
def test_reported_address_identifies_a_machine_unless_a_running_node_shares_it(
    used: str, neighbour: str, state: NodeState, found: tuple[str, ...]
) -> None:
    node = reporting("n1", "10.1.0.1", "fd00::1", NodeState.READY)
    nodes = (node, reporting("n2", neighbour, "fd00::2", state), a_node("n3"))
    assert other_addresses(node, nodes, [MemberPlace(used, answers=True)], ()) == found
    assert other_addresses(node, nodes, (), [ReplicaPlace("r", (), own_address=used)]) == found
    assert other_addresses(node, nodes, [replace(NAMED, resolved=(used,))], ()) == found
    assert other_addresses(node, nodes, (), [ReplicaPlace("r", (used,))]) == ()


async def test_name_of_an_endpoint_keeps_its_addresses_while_dns_fails() -> None:
    names, found = EndpointNames(), [(0, 0, 0, "", ("192.0.2.1", 0))]
    with patch("socket.getaddrinfo", side_effect=[OSError(), found, OSError()]):
        assert await names.resolve("[2001:db8::7]:2379") == ()
        seen = [await names.resolve("etcd1.example:2379") for _ in range(3)]
    assert seen == [None, ("192.0.2.1",), ("192.0.2.1",)]
