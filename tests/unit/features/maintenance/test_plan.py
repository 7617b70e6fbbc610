"""The plan of a rolling update: its order, its migrations and its refusals."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.features.maintenance import plan as planning
from controlplane.features.maintenance.pins import records_of
from controlplane.features.maintenance.plan import PlanInputs, RunPlan, plan_run
from controlplane.scheduler.request import unruled
from shared.derived.vm_properties import DATA_CONFIRMED, SETTINGS_KNOWN
from shared.model import Condition
from shared.parts.inventory import ForeignLoad
from shared.parts.ovn import OvnFacts, UplinkFacts
from shared.parts.placement_policies import SpareNodes
from shared.records.maintenance import RunOptions
from tests.unit.features.maintenance.clusters import cluster_of, state_of
from tests.worlds.scheduler.cluster_text import EPOCH, ClusterText

THREE = "node a; node b; node c"


def plan_of(
    cluster: ClusterText | str,
    only: str = "",
    *,
    copies_on: dict[str, tuple[str, ...]] | None = None,
    hosts: str = "",
    leader: str = "",
    **options: Any,
) -> RunPlan:
    """``only`` and ``hosts`` have one letter for each node."""
    cluster = cluster_of(cluster) if isinstance(cluster, str) else cluster
    inputs = PlanInputs(records_of(state_of(cluster)), copies_on or {}, {"wan": ["edge"]})
    ids = [f"node-{name}" for name in only] or list(inputs.records.nodes)
    places = {"hosts": [f"node-{name}" for name in hosts], "leader": f"node-{leader}"}
    return plan_run(inputs, cluster.snapshot(), unruled, ids, RunOptions(**options), **places)


def order(plan: RunPlan) -> str:
    return "".join(turn.node.name for turn in plan.nodes)


def moves(plan: RunPlan) -> str:
    return " ".join(f"{m.vm.name}>{m.destination.name}" for t in plan.nodes for m in t.moves)


def refusals(plan: RunPlan) -> list[tuple[str, str]]:
    return [(refusal.code, refusal.name) for refusal in plan.refusals]


def test_empty_node_goes_first_so_that_each_guest_migrates_once() -> None:
    plan = plan_of(f"{THREE}; vm x; vm y; vm z on=b; vm off on=c power=stopped")
    assert (order(plan), moves(plan)) == ("cba", "z>c x>b y>b")


def test_control_plane_hosts_are_spread_and_the_leader_is_last() -> None:
    six = "; ".join(f"node {name}" for name in "abcdef")
    assert order(plan_of(six, hosts="abc", leader="a")) == "dbecfa"


def test_two_control_plane_hosts_are_never_out_together() -> None:
    text = f"{THREE}; vm x; vm y on=b; vm z on=c"
    assert not plan_of(text, hosts="abc", at_once=3).refusals
    assert len(plan_of(text, at_once=3).refusals) == 3


def test_copy_counts_memory_and_local_disks() -> None:
    (turn,) = plan_of("node a; node b; vm x memory=1536 disks=default:10,san:50", "a").nodes
    assert (turn.migrations, turn.copy_gib, turn.moves[0].copy_gib) == (1, 11.5, 11.5)


@pytest.mark.parametrize(
    ("outside", "guest", "copies", "goes_to"),
    [
        ("", "", (), "c"),
        ("cordon=why", "", (), "b"),
        ("memory=3000", "", (), "b"),
        ("failing=disk", "", (), "b"),
        ("taints=old:yes:avoid", "", (), "b"),
        ("", "apart=g", (), "b"),
        ("", "", ("node-c",), "b"),
    ],
)
def test_node_that_is_not_due_is_preferred_unless_it_suits_less(
    outside: str, guest: str, copies: tuple[str, ...], goes_to: str
) -> None:
    others = "vm y on=b memory=256; vm z on=c memory=2048 apart=g"
    text = f"node a; node b; node c {outside}; vm x {guest}; {others}"
    plan = plan_of(text, "ab", copies_on={"vm-x": copies})
    assert moves(plan).startswith(f"x>{goes_to}")


def test_companions_move_together_to_a_node_that_is_not_due() -> None:
    plan = plan_of(f"{THREE}; vm x with=g!; vm y with=g!; vm z on=c memory=4096", "ab", leader="b")
    assert moves(plan) == "x>c y>c"


def test_earlier_cordon_stays_after_the_update() -> None:
    assert moves(plan_of("node a; node b cordon=why; node c; vm x", "ab")) == "x>c"


@pytest.mark.parametrize("leader", ["", "a", "b"])
def test_node_with_a_newer_qemu_waits_for_an_updated_destination(leader: str) -> None:
    plan = plan_of("node a qemu=8.1.0; node b; vm x; vm y on=b; vm z on=b", leader=leader)
    assert (order(plan), plan.refusals) == ("ba", [])


def test_emulated_guest_returns_from_a_node_with_kvm() -> None:
    plan = plan_of("node a virt=qemu; node b; vm x under=qemu", leader="b")
    assert (moves(plan), plan.refusals) == ("x>b x>a", [])


def test_all_refusals_are_given_at_once() -> None:
    guests = "vm big memory=5000; vm huge on=b memory=5000; vm gpu devices=gpu:1000"
    cluster = cluster_of(f"node a; node b; node c state=silent; {guests}")
    node, foreign = cluster.nodes[1], ForeignLoad(name="legacy", vcpus=1, memory_mib=128)
    cluster.nodes[1] = replace(node, inventory=replace(node.inventory, foreign_loads=(foreign,)))
    plan = plan_of(cluster)
    assert refusals(plan) == [
        ("capacity", "big"),
        ("cannot_leave", "gpu"),
        ("unmanaged_domain", "legacy"),
        ("capacity", "huge"),
    ]
    assert [(node.name, why) for node, why in plan.skipped] == [("c", "it is unreachable")]

    plan = plan_of(cluster, stop_pinned=True)
    assert [stay.vm.name for turn in plan.nodes for stay in turn.stops] == ["gpu"]
    assert len(plan.refusals) == 3


@pytest.mark.parametrize(
    ("hold", "guest", "is_refused"),
    [
        (SETTINGS_KNOWN, "", True),
        (DATA_CONFIRMED, "devices=gpu:1000", True),
        (DATA_CONFIRMED, "disks=default:1", False),
    ],
)
def test_guest_that_could_not_start_again_is_never_shut_down(
    hold: str, guest: str, is_refused: bool
) -> None:
    cluster = cluster_of(f"node a; node b; vm x {guest}")
    held, vm = Condition(type=hold, status=False, message="why", since=EPOCH), cluster.vm("x")
    cluster.vms = [replace(vm, status=replace(vm.status, conditions=(held,)))]
    plan = plan_of(cluster, "a", stop_pinned=True, stop_local=True)
    assert not plan.nodes[0].stops
    assert refusals(plan) == [("cannot_leave", "x")] * is_refused


def test_capacity_must_hold_the_guests_of_all_nodes_that_are_out() -> None:
    text = f"{THREE}; vm x memory=3000; vm y on=b memory=3000; vm z on=c memory=3000"
    assert not plan_of(text).refusals
    assert "2 nodes are out (--at-once)" in plan_of(text, at_once=2).refusals[0].why


def test_guests_may_use_the_spare_capacity_for_failover_as_in_a_drain() -> None:
    cluster = cluster_of("node a; node b; vm x disks=san:1; vm y on=b disks=san:1")
    cluster.settings = replace(cluster.settings, spare_nodes=SpareNodes.REFUSE)
    assert moves(plan_of(cluster)) == "x>b y>a x>a"


def test_plan_names_stopped_guests_paused_replication_and_routers() -> None:
    cluster = cluster_of("node a; node b; vm x disks=default:1")
    node, ovn = (
        cluster.nodes[1],
        OvnFacts(
            release="23",
            address="192.0.2.2",
            mtu=1442,
            uplinks=(UplinkFacts(name="wan", bridge="br0"),),
        ),
    )
    cluster.nodes[1] = replace(node, inventory=replace(node.inventory, ovn=ovn))
    a, b = plan_of(cluster, copies_on={"vm-x": ("node-b",)}, stop_local=True).nodes
    assert [(stay.vm.name, stay.why) for stay in a.stops] == [
        ("x", "its disks would be copied (d0)")
    ]
    assert (a.paused, a.routers) == ([], ())
    assert (b.paused, b.routers) == ([cluster.vm("x")], ["edge"])


def test_large_plan_counts_what_it_does_not_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(planning, "MOVES_LISTED_MAX", 2)
    monkeypatch.setattr(planning, "REFUSALS_LISTED_MAX", 1)
    guests = "; ".join(f"vm v{number}" for number in range(5))
    plan = plan_of(f"node a; node b memory=4096; {guests}", "a")
    assert (len(plan.nodes[0].moves), plan.nodes[0].migrations, plan.nodes[0].copy_gib) == (2, 3, 3)
    assert (len(plan.refusals), plan.refusal_count) == (1, 2)
