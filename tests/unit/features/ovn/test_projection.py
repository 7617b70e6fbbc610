"""Tests what follows from the records for OVN: its rows, who gets VMs, findings and figures."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.commands.node.admission import Enrol, MakeJoinToken, RevokeNode
from controlplane.commands.resources.ovn_networks import CreateOvnNetwork
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.commands.vm.nics import AddNic
from controlplane.features.ovn.checks import check_ovn
from controlplane.features.ovn.commands import (
    NoteConnection,
    NoteFilter,
    NoteOvnNode,
    NoteOvnService,
)
from controlplane.features.ovn.projection import (
    may_have_tunnels,
    nodes_cut_off_by,
    revoked_names,
    wiring_of,
)
from controlplane.features.ovn.wiring import difference, rewire
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.place import explain
from controlplane.scheduler.request import SchedulerSettings, request_of
from controlplane.scheduler.snapshot import build_snapshot
from controlplane.services.checks.vms import check_vm
from controlplane.services.schemas.rows import reason_to_wait
from shared.derived.states import VmAction
from shared.derived.vm_properties import CONNECTED, FILTERED, condition
from shared.journals.migration import Leftover, MigrationClaim, MigrationStage
from shared.model import Condition, NicSpec, ObservedPower
from shared.parts.ovn import OvnFacts, OvnState, UplinkFacts, is_older
from shared.parts.restores import NodeRecovery, Restored, Unproven
from shared.records.admission import Admission
from shared.records.cluster import Cluster
from shared.records.coordination import Replica
from tests.worlds.core.world import BORN, CELL, INVENTORY, USER, CoreWorld

OVN = OvnFacts(release="23.03.1", address="192.0.2.1", mtu=1442)


class World(CoreWorld):
    """Two nodes with OVN, and a VM that runs on ``n1`` in the network ``app``."""

    def __init__(self) -> None:
        super().__init__()
        self.state.put(Cluster(id="cluster-1", cell=CELL, created_at=BORN), 1)
        self.other = self.join("n2")
        for node_id in (self.node_id, self.other):
            self.give_ovn(node_id, OVN)
        app = CreateOvnNetwork(name="app", tenant="default", subnet="10.0.0.0/23", by=USER)
        self.network = self.apply(app)
        self.web = self.running(nics=(NicSpec(network="app", address="10.0.1.7"),))

    def give_ovn(self, node_id, facts):
        self.state.put(replace(self.node(node_id), inventory=replace(INVENTORY, ovn=facts)), 1)

    def set_status(self, **changes):
        vm = self.vm(self.web)
        self.state.put(replace(vm, status=replace(vm.status, **changes)), 1)

    def places(self):
        return [port.nodes for port in wiring_of(self.state).ports.values()]

    def serve(self, state, release="23.03.1", why=""):
        self.apply(NoteOvnService(state=state, replica="r1", release=release, why=why))

    def issues(self, *replicas):
        return list(check_ovn(self.state, replicas, self.clock.now()))

    def refusals(self, request, node_id):
        nodes = [stored.record for stored in self.state.nodes.values()]
        reasons = explain(build_snapshot(nodes, (), SchedulerSettings()), request, node_id).reasons
        return [each.message for each in reasons if each.code == "missing_network"]


@pytest.fixture
def world():
    return World()


def test_port_has_its_place_in_the_subnet_as_its_key(world):
    wiring = wiring_of(world.state)

    [port] = wiring.ports.values()
    assert (port.switch, port.key, port.address) == (world.network, 256 + 7, "10.0.1.7")
    assert (port.guarded, port.routed, port.nodes) == (True, True, ("n1",))
    assert wiring.switches[world.network].gateway == "10.0.0.1"


def test_vm_without_a_node_has_no_port(world):
    world.create("web-2", nics=(NicSpec(network="app"),))

    assert world.places() == [("n1",)]


@pytest.mark.parametrize(
    ("stage", "nodes"),
    [
        (MigrationStage.REQUESTED, ("n1",)),
        (MigrationStage.PREPARE, ("n1", "n2")),
        (MigrationStage.TRANSFER, ("n1", "n2")),
        (MigrationStage.ABORT, ("n1", "n2")),
        (MigrationStage.LOOK, ("n1", "n2")),
        (MigrationStage.CLEAN, ("n1",)),
        (MigrationStage.RESUME, ("n1",)),
        (MigrationStage.FINALIZE, ("n2",)),
    ],
)
def test_port_is_on_both_nodes_only_while_the_guest_may_be_on_either(world, stage, nodes):
    claim = MigrationClaim(
        operation="op",
        stage=stage,
        source=world.node_id,
        source_generation=1,
        destination=world.other,
    )
    owner = world.other if stage is MigrationStage.FINALIZE else world.node_id

    world.set_status(migration=claim, node=owner)

    assert world.places() == [nodes]


def test_port_of_an_unproven_vm_goes_to_the_node_that_has_it(world):
    world.set_status(unproven=Unproven(nodes=(world.node_id,)))

    assert world.places() == [()]


@pytest.mark.parametrize("groups", [(), ("default",)])
def test_port_that_is_unfiltered_in_a_backup_waits_for_its_nodes_report(world, groups):
    restored = Restored(backup_at=BORN, at=BORN, recovering=False)
    world.state.put(replace(world.state.cluster(), epoch=7, restored=restored), 1)
    vm = world.vm(world.web)
    spec = replace(vm.spec, nics=(replace(vm.spec.nics[0], groups=groups),))
    world.state.put(replace(vm, spec=spec), 1)
    world.set_status(unproven=Unproven(nodes=(world.node_id,)))

    assert world.places() == ([()] if groups else [])

    world.state.put(replace(world.node(world.node_id), recovery=NodeRecovery(told=7)), 1)
    assert world.places() == [()]


def test_revoked_node_has_neither_ports_nor_tunnels(world):
    revoked = Admission(id="n1", address="", approved=True, created_at=BORN, revoked_at=BORN)

    world.state.put(revoked, 1)

    assert world.places() == []
    assert [may_have_tunnels(world.state, each) for each in ("n1", "n2", "n9")] == [
        False,
        True,
        False,
    ]


def test_node_that_reports_no_ovn_keeps_its_tunnels_while_it_has_such_vms(world):
    for node_id in (world.node_id, world.other):
        world.give_ovn(node_id, None)

    assert [may_have_tunnels(world.state, each) for each in ("n1", "n2")] == [True, False]


def test_difference_makes_one_wiring_of_the_other(world):
    before = wiring_of(world.state)
    world.set_status(node=None)
    world.running("web-2", nics=(NicSpec(network="app"),))
    after = wiring_of(world.state)

    change = difference(before, after)
    rewire(before, change)

    assert (len(change.ports), change.switches) == (2, {})
    assert before == after


@pytest.mark.parametrize(
    ("release", "other", "older"),
    [
        ("23.03.1", "25.03.0", True),
        ("23.03.1", "23.09.0", True),
        ("23.03.1", "23.03.3", False),
        ("25.03.0", "23.03.1", False),
        ("", "25.03.0", True),
        ("", "23.03.1", False),
        ("23.03.1", "", False),
    ],
)
def test_only_an_earlier_series_is_older(release, other, older):
    assert is_older(release, other) is older


def test_newer_release_cuts_off_only_nodes_with_vms(world):
    world.set_status(leftovers=(Leftover(node=world.other, generation=1),))

    assert nodes_cut_off_by(world.state, "25.03.0") == ["n1"]
    assert nodes_cut_off_by(world.state, "23.03.1") == []


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        (None, "has no OVN"),
        (replace(OVN, mtu=1400), "carry 1400 bytes"),
        (replace(OVN, fault="ovs-vswitchd is not running"), "ovs-vswitchd is not running"),
    ],
)
def test_vm_does_not_move_to_a_node_that_cannot_connect_it(world, facts, words):
    request = move_request(world.vm(world.web), world.node())
    assert world.refusals(request, world.other) == []

    world.give_ovn(world.other, facts)

    [refusal] = world.refusals(request, world.other)
    assert words in refusal


def test_node_that_is_behind_gets_no_vms_but_starts_its_own(world):
    for node_id in (world.node_id, world.other):
        world.apply(NoteOvnNode(node_id=node_id, is_behind=True))
    vm = world.vm(world.web)

    assert world.refusals(request_of(vm), world.node_id) == []
    assert world.refusals(move_request(vm, world.node()), world.other) == [
        "the node is not applying overlay network changes"
    ]


def test_vm_on_a_node_with_older_ovn_gets_no_overlay_nic(world):
    plain = world.running("plain", nics=())
    world.act(plain, VmAction.STOP)
    world.report(plain, ObservedPower.STOPPED)
    adding = AddNic(vm_id=plain, nic=NicSpec(network="app"), by=USER)

    world.serve(OvnState.SERVING, "25.03.0")
    assert "older OVN" in world.refused(adding).errors[0].message
    world.serve(OvnState.SERVING)
    world.apply(adding)


def test_guest_is_not_connected_until_that_was_seen(world):
    attempt = world.vm(world.web).status.attempt
    assert condition(world.vm(world.web), CONNECTED).status is False

    world.apply(NoteConnection(vm_id=world.web, attempt=replace(attempt, generation=9)))
    assert condition(world.vm(world.web), CONNECTED) is not None
    world.apply(NoteConnection(vm_id=world.web, attempt=attempt))
    assert condition(world.vm(world.web), CONNECTED) is None


def test_guest_that_stays_unconnected_is_a_finding_until_it_ends(world):
    def codes():
        found = check_vm(world.vm(world.web), world.node(), world.clock.now(), sees_nodes=False)
        return [each.code for each in found]

    assert codes() == []
    world.age(minutes=1)
    assert codes() == ["vm_not_connected"]
    world.report(world.web, ObservedPower.SHUT_OFF)
    assert condition(world.vm(world.web), CONNECTED) is None


def test_outdated_overlay_filter_is_a_finding_that_no_report_of_a_running_guest_ends(world):
    def problems():
        vm, node = world.vm(world.web), world.node()
        found = check_vm(vm, node, world.clock.now(), sees_nodes=False)
        return [issue.code for issue in found], reason_to_wait(vm, node) is not None

    attempt = world.vm(world.web).status.attempt
    world.apply(NoteFilter(vm_id=world.web, attempt=attempt, message="not enforced"))
    world.report(world.web, ObservedPower.RUNNING)
    assert problems() == (["vm_not_filtered"], True)
    world.report(world.web, ObservedPower.SHUT_OFF)
    assert condition(world.vm(world.web), FILTERED) is None


def test_overlay_filter_leaves_the_condition_of_a_bridge(world):
    noted = Condition(type=FILTERED, status=False, message="iptables has failed", since=BORN)
    world.set_status(conditions=(noted,))
    for message in ("not enforced", ""):
        attempt = world.vm(world.web).status.attempt
        world.apply(NoteFilter(vm_id=world.web, attempt=attempt, message=message))
        assert condition(world.vm(world.web), FILTERED) == noted


def test_too_new_leader_names_the_nodes_to_upgrade(world):
    world.serve(OvnState.TOO_NEW, "25.03.0")

    [issue] = world.issues()

    assert issue.code == "ovn_too_new"
    assert "upgrade OVN on n1 " in issue.remedy
    assert "novacron cluster step-down" in issue.remedy


def test_databases_that_start_are_a_finding_only_if_that_takes_long(world):
    world.serve(OvnState.STARTING)
    began = world.state.cluster().ovn.since
    assert world.issues() == []

    world.age(minutes=1)
    assert [each.code for each in world.issues()] == ["ovn_not_serving"]
    world.serve(OvnState.FAILED, why="port 6642 is in use")

    [issue] = world.issues()
    assert issue.detail.endswith("port 6642 is in use")
    assert issue.since == began


def test_faulty_uplink_and_full_conntrack_table_are_findings(world):
    wan = UplinkFacts(name="wan", bridge="br0")
    world.give_ovn(world.node_id, replace(OVN, uplinks=(wan,)))
    assert world.issues() == []

    dmz = UplinkFacts(name="dmz", bridge="br1", fault="bridge br1 is down")
    world.give_ovn(world.node_id, replace(OVN, uplinks=(dmz, wan), conntrack_high=True))

    uplink, conntrack = world.issues()
    assert uplink.detail == "cannot be a gateway for uplink dmz: bridge br1 is down"
    assert (uplink.code, conntrack.code) == ("node_uplink_fault", "node_conntrack_high")


@pytest.mark.parametrize(
    ("steps", "is_finalized", "locked_out"),
    [
        ("enrol enrol", True, set()),
        ("enrol revoke", True, {"n7"}),
        ("enrol revoke enrol", True, {("n7", 0)}),
        ("enrol revoke enrol enrol", True, {("n7", 0)}),
        ("enrol revoke enrol revoke", True, {("n7", 0), "n7"}),
        ("enrol revoke enrol revoke enrol", True, {("n7", 0), ("n7", 1)}),
        ("enrol revoke enrol", False, set()),
    ],
)
def test_revoked_enrolments_of_a_name_stay_locked_out(world, steps, is_finalized, locked_out):
    if not is_finalized:
        older = replace(world.state.cluster(), schema_level=TOPOLOGY_LEVEL)
        world.state.put(older, world.state.revision)
    for number, step in enumerate(steps.split()):
        if step == "revoke":
            world.apply(RevokeNode(name="n7", reason="stolen", by=USER))
            continue
        token = f"token-{number}"
        world.apply(
            MakeJoinToken(
                id=token, sha256="", nodes=(), needs_approval=False, lifetime_s=60, by=USER
            )
        )
        until, keys = world.clock.now() + timedelta(days=7), {"key_sha256": token, "serial": token}
        world.apply(Enrol(token_id=token, name="n7", address="10.0.0.7", expires_at=until, **keys))

    assert revoked_names(world.state) == locked_out
    assert revoked_names(world.state, exempt={"n7"}) == set()


def test_nodes_and_followers_that_do_not_follow_are_findings(world):
    world.serve(OvnState.SERVING)
    world.give_ovn(world.node_id, replace(OVN, fault="ovn-controller is not running"))
    world.apply(NoteOvnNode(node_id=world.other, is_behind=True))
    world.age(minutes=1)
    leader = Replica(
        name="r1", incarnation="", url="", agent_address="", version="", started_at=BORN
    )
    started = replace(leader, name="r4", started_at=world.clock.now() - timedelta(seconds=5))
    followers = replace(leader, name="r2", has_ovn_copy=True), replace(leader, name="r3"), started

    found = [(each.code, each.name) for each in world.issues(leader, *followers)]

    assert found == [
        ("node_ovn_fault", "n1"),
        ("node_ovn_behind", "n2"),
        ("ovn", "overlay networks"),
        ("ovn_no_copy", "r3"),
    ]
