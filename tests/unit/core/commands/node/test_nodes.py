"""Nodes join, boot, fall silent and are cordoned; the cluster's own record."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.cluster.cluster import BootstrapCluster, TrimHistory
from controlplane.commands.node.admission import refusal_of
from controlplane.commands.node.nodes import RemoveNode, ReportInventory, SetCordon, SetNodeState
from controlplane.commands.node.taints import SetTaint
from shared.errors import NotFound, StateConflict
from shared.model import NodeState
from shared.parts.node_faults import NodeFaultKind, ReportedFault
from shared.parts.taints import TAINTS_MAX, Taint
from shared.records.cluster import Cluster
from shared.records.identity import ApiKey
from tests.worlds.core.world import BORN, INVENTORY, LEADER, USER, CoreWorld


def test_a_node_keeps_its_id_and_its_boots_are_told() -> None:
    world = CoreWorld()
    again = world.join("n1")
    assert again == world.node_id
    assert world.events() == ["node.joined", "node.ready"]

    world.join("n1", boot_id="boot-2")

    assert world.node().boot_id == "boot-2"
    assert world.events()[2:] == ["node.booted"]
    assert world.join("n2") != world.node_id


def test_joining_does_not_uncordon() -> None:
    world = CoreWorld()
    world.apply(SetCordon(node_id=world.node_id, cordoned=True, reason="disk", by=USER))
    world.join("n1", boot_id="boot-2")

    assert world.node().cordoned
    assert world.node().cordon_reason == "disk"


def test_cordoning_can_be_repeated() -> None:
    world = CoreWorld()
    cordon = SetCordon(node_id=world.node_id, cordoned=True, reason="disk", by=USER)
    world.apply(cordon)
    events = len(world.events())
    world.apply(cordon)
    world.apply(replace(cordon, reason=""))
    assert (world.node().cordon_reason, len(world.events())) == ("disk", events)
    world.apply(replace(cordon, reason="fan"))
    assert (world.node().cordon_reason, world.node().cordoned_by) == ("fan", USER.principal)

    for _ in range(2):
        world.apply(SetCordon(node_id=world.node_id, cordoned=False, reason="", by=USER))
        assert (world.node().cordoned, world.node().cordon_reason) == (False, "")
        assert world.node().cordoned_by == ""
    unknown = SetCordon(node_id="node-none", cordoned=True, reason="", by=USER)
    assert isinstance(world.refused(unknown), NotFound)


def test_fencing_is_allowed_again_only_on_request_and_the_cordon_stays() -> None:
    world = CoreWorld()
    cordon = SetCordon(node_id=world.node_id, cordoned=True, reason="", by=USER)
    world.apply(replace(cordon, reason="disk", hands_off=True))
    world.apply(cordon)
    assert world.node().hands_off

    world.apply(replace(cordon, allow_fencing=True))

    node = world.node()
    assert (node.hands_off, node.cordoned, node.cordon_reason) == (False, True, "disk")


def test_a_node_keeps_its_taints_when_it_joins_again_and_has_a_limit() -> None:
    world = CoreWorld()
    for number in range(TAINTS_MAX):
        world.apply(SetTaint(node_id=world.node_id, taint=Taint(key=f"t{number:02}"), by=USER))
    world.join("n1", boot_id="boot-2")
    assert len(world.node().taints) == TAINTS_MAX
    one_more = SetTaint(node_id=world.node_id, taint=Taint(key="more"), by=USER)
    assert "novacron node untaint n1 t00" in str(world.refused(one_more))
    world.apply(SetTaint(node_id=world.node_id, taint=Taint(key="t03", value="x"), by=USER))
    assert str(world.node().taints[3]) == "t03=x"


def test_silence_is_told_once() -> None:
    world = CoreWorld()
    silent = SetNodeState(node_id=world.node_id, state=NodeState.SILENT, by=LEADER)
    world.apply(silent)
    world.apply(silent)

    assert world.events().count("node.silent") == 1


def test_an_inventory_that_says_nothing_new_is_no_write() -> None:
    world = CoreWorld()
    revision = world.state.nodes[world.node_id].revision
    world.apply(ReportInventory(node_id=world.node_id, inventory=INVENTORY, foreign_domains=()))
    assert world.state.nodes[world.node_id].revision == revision

    world.apply(
        ReportInventory(node_id=world.node_id, inventory=INVENTORY, foreign_domains=("mine",))
    )
    assert world.node().foreign_domains == ("mine",)


def test_a_fault_keeps_its_date_while_its_reason_changes_and_is_told_once() -> None:
    world = CoreWorld()

    def report(*faults: ReportedFault) -> None:
        world.apply(
            ReportInventory(
                node_id=world.node_id, inventory=INVENTORY, foreign_domains=(), faults=faults
            )
        )

    report(ReportedFault(kind=NodeFaultKind.STARTS_NO_GUESTS, why="no memory"))
    (first,) = world.node().faults
    assert world.node().unreachable_since is None
    deaf = ReportedFault(kind=NodeFaultKind.LIBVIRT_SILENT, why="silent")
    report(deaf, ReportedFault(kind=NodeFaultKind.STARTS_NO_GUESTS, why="no KVM"))
    silent, again = world.node().faults
    assert (again.since, again.why) == (first.since, "no KVM")
    assert world.node().unreachable_since == silent.since > first.since
    assert world.events()[-1] == "node.cannot_run_guests"

    report()
    assert world.node().faults == ()
    assert world.events()[-2:] == ["node.cannot_run_guests", "node.runs_guests_again"]


def test_a_cluster_is_made_once() -> None:
    world = CoreWorld()
    for number in (1, 2):
        cluster = Cluster(id=f"cluster-{number}", cell="abc123", epoch=number, created_at=BORN)
        key = ApiKey(
            id=f"key-{number}", sha256="", principal="admin", role="admin", created_at=BORN
        )
        world.apply(BootstrapCluster(cluster=cluster, admin_key=key, by=USER))

    made = world.state.cluster()
    assert made is not None
    assert made.id == "cluster-1"
    assert list(world.state.api_keys) == ["key-1"]


def test_trimmed_history_is_gone_and_numbers_go_on() -> None:
    world = CoreWorld()
    last = world.state.last_seq
    world.apply(TrimHistory(seqs=tuple(world.state.history)))
    assert world.state.history == {}

    world.join("n2")
    assert min(world.state.history) == last + 1


def test_a_node_with_vms_is_not_removed_and_one_without_is_shut_out() -> None:
    world = CoreWorld()
    vm_id = world.running()
    refusal = world.refused(RemoveNode(node_id=world.node_id, by=USER))
    assert isinstance(refusal, StateConflict)
    assert "novacron node drain n1" in str(refusal)
    other = world.join("n2")

    world.apply(RemoveNode(node_id=other, by=USER))

    assert other not in world.state.nodes
    assert world.state.node_id_by_name("n2") is None
    why = refusal_of(world.state.admissions["n2"].record, "any certificate")
    assert why is not None
    assert world.events()[-1] == "node.removed"
    assert vm_id in world.state.vms
    assert isinstance(world.refused(RemoveNode(node_id=other, by=USER)), NotFound)
