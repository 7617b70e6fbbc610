"""Tests the balancer's plans, and the check of a move when it begins, on small clusters."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from controlplane.scheduler.balance.exclusions import WORDS, summed_up, why_excluded
from controlplane.scheduler.balance.leveling import SMALL_VMS_MAX
from controlplane.scheduler.balance.plan import (
    KEEPS_SPARE_CAPACITY,
    ONLY_MEMORY,
    USES_SPARE_CAPACITY,
    plan_balance,
)
from controlplane.scheduler.balance.plans import Situation, StayReason
from controlplane.scheduler.balance.recheck import why_dropped
from controlplane.scheduler.request import PlacementRequest, RuleMask
from shared.journals.rebalancing import (
    MOVES_MAX,
    TOO_BUSY,
    MovePurpose,
    RebalanceOrder,
)
from shared.model import Condition, Node, Vm
from shared.parts.cloud_instance import CloudInstance
from shared.parts.node_power import NodeLoss
from shared.parts.spec_parts import MigrationSpec
from tests.bench.rigs.rebalance_empty_node import nearly_full, plain_search, prices_of, score
from tests.worlds.scheduler.balance import EVEN, destinations, many, move, node, staying, vm
from tests.worlds.scheduler.balance_cases import (
    NOW,
    cannot_lose,
    carried_out,
    migrating,
    situation_of,
    with_records,
)
from tests.worlds.scheduler.cluster_text import make_vm


def test_a_full_node_gives_half_of_its_vms_to_an_empty_one() -> None:
    plan = plan_balance(situation_of([node("a"), node("b")], many(8)))

    assert destinations(plan) == ["b"] * 4
    assert [each.copy_gib for each in plan.moves] == [4.0] * 4
    assert [round(each.memory_before, 2) for each in plan.nodes] == [0.51, 0.0]
    assert [round(each.memory_after, 2) for each in plan.nodes] == [0.26, 0.26]
    assert (plan.nodes[0].cpu_before, plan.notes) == (None, (ONLY_MEMORY,))
    assert staying(plan) == {StayReason.NOT_WORTH_IT: 4}


def test_small_vms_even_out_large_nodes_in_several_runs() -> None:
    nodes = [node(name, 1024, cpus="256") for name in "ab"]
    situation = situation_of(nodes, many(480, gib=1))

    first = plan_balance(situation)
    second = plan_balance(carried_out(situation, first.moves))

    assert (len(first.moves), first.left_out) == (MOVES_MAX, True)
    assert staying(first) == {StayReason.LEFT_OUT: 280}
    assert second.moves
    assert not second.left_out
    assert second.nodes[0].memory_after - second.nodes[1].memory_after < 0.05


def test_a_large_cluster_evens_out_within_each_set_of_labelled_nodes() -> None:
    nodes = [node(f"n{number}", labels=f"zone:z{number // 2}") for number in range(80)]
    vms = [each for n in range(40) for each in many(2, f"n{2 * n}", 8, labels=f"zone:z{n}")]

    plan = plan_balance(situation_of(nodes, vms))

    assert (len(plan.moves), plan.left_out) == (40, False)
    assert plan.unevenness_after == pytest.approx(0.0)


def test_vms_that_are_busy_together_part() -> None:
    vms = [*many(2, "a", 2, vcpus="8"), *many(2, "b", 2, vcpus="8")]
    day, night = [8.0] * 8 + [0.0] * 8, [0.0] * 8 + [8.0] * 8
    cpus = {each.id: day if each.status.node == "node-a" else night for each in vms}

    plan = plan_balance(situation_of([node("a"), node("b")], vms, cpus=cpus))

    assert sorted(destinations(plan)) == ["a", "b"]
    assert [(n.cpu_before, n.cpu_after) for n in plan.nodes] == [pytest.approx((1.0, 0.5))] * 2


def test_vms_without_figures_stay_and_do_not_count_as_idle() -> None:
    known, unknown = many(4, "a", 1, vcpus="4"), many(4, "b", 1, vcpus="4")
    cpus = {each.id: 3.0 for each in known}

    plan = plan_balance(situation_of([node("a"), node("b")], [*known, *unknown], cpus=cpus))

    assert not plan.moves
    assert staying(plan)[StayReason.NO_FIGURES] == 4
    assert "without CPU usage data" in plan.notes[0]


def reason_of(one: Vm, order: RebalanceOrder | None = None) -> StayReason | None:
    return why_excluded(
        situation_of([node("a"), node("c", cordon="work")], [one], order), one, EVEN
    )


def test_vm_at_a_cloud_is_not_listed_as_stopped() -> None:
    stopped = make_vm("off", on="a", vcpus="1", memory="512", power="stopped")
    instance = CloudInstance(cloud="c", cloud_name="c", tag="t", type="small")
    away = replace(stopped, name="away", cloud=instance, status=replace(stopped.status, node=None))

    listed = summed_up((one, reason_of(one)) for one in (away, stopped))

    said = {staying.vms: staying.message.partition(";")[0] for staying in listed}
    assert said == {("away",): "runs at a cloud", ("off",): "not running"}


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"power": "stopped"}, StayReason.NOT_RUNNING),
        ({"attempt": "permitted"}, StayReason.NOT_RUNNING),
        ({"devices": "gpu:1000"}, StayReason.DEVICES),
        ({"on": "c"}, StayReason.NODE_AWAY),
        ({"policy": "keep-empty"}, StayReason.POLICY),
        ({"disks": "local:10"}, StayReason.LOCAL_DISKS),
        ({"moving": "c"}, StayReason.AT_WORK),
        ({"left": "c"}, StayReason.AT_WORK),
        ({"disks": "san:10", "under": "qemu"}, None),
    ],
)
def test_a_vm_stays_for_what_its_record_says(options: dict[str, str], reason: StayReason) -> None:
    assert (
        reason_of(make_vm("one", **{"on": "a", "vcpus": "1", "memory": "512", **options})) is reason
    )


def test_a_vm_stays_for_its_owner_and_rests_for_its_time() -> None:
    one, by_itself = vm("one"), RebalanceOrder(automatic=True)
    assert one.status.attempt is not None
    fresh = replace(one.status.attempt, permitted_at=NOW - timedelta(hours=23))
    started = replace(one, status=replace(one.status, attempt=fresh))

    def too_busy(days: int) -> Vm:
        found = Condition(type=TOO_BUSY, status=True, since=NOW - timedelta(days=days))
        return replace(one, status=replace(one.status, conditions=(found,)))

    opted_out = replace(one, spec=replace(one.spec, migration=MigrationSpec(rebalance=False)))
    assert reason_of(opted_out) is StayReason.OPTED_OUT
    assert (reason_of(too_busy(6)), reason_of(too_busy(7))) == (StayReason.TOO_BUSY, None)
    assert (reason_of(started, by_itself), reason_of(started)) == (StayReason.RESTING, None)
    assert reason_of(vm("one", under="qemu"), by_itself) is StayReason.EMULATED
    assert reason_of(vm("one", disks="local:10"), RebalanceOrder(copy_disks=True)) is None
    assert WORDS.keys() == set(StayReason)


@pytest.mark.parametrize(
    "odd", [{"state": "silent"}, {"cordon": "x"}, {"taints": "old:x:avoid"}, {"failing": "A"}]
)
def test_silent_cordoned_and_avoided_nodes_get_no_vm(odd: dict[str, str]) -> None:
    plan = plan_balance(situation_of([node("a"), node("b", 64, **odd)], many(8)))

    assert staying(plan) == {StayReason.NO_OTHER_NODE: 8}


def test_vms_that_must_run_together_stay_together() -> None:
    vms = [make_vm(n, on="a", vcpus="1", memory="8192", **{"with": "db!"}) for n in "xyz"]

    assert staying(plan_balance(situation_of([node("a"), node("b")], vms))) == {
        StayReason.TOGETHER: 3
    }


def test_rules_only_repairs_labels_groups_and_placement_rules_but_no_taint() -> None:
    nodes = [node("a", taints="gpu:yes:refuse"), node("b", labels="ssd:yes")]
    broken = [vm("fast", labels="ssd:yes", policy="pack"), vm("ruled"), vm("lost", labels="no:no")]
    apart = [vm("web1", gib=8, apart="web!"), vm("web2", apart="web!")]

    def ruled(one: Vm, request: PlacementRequest) -> PlacementRequest:
        mask = RuleMask(1, {"node-a": "not on a"})
        return replace(request, rules=mask) if one.name == "ruled" else request

    situation = situation_of(nodes, [*many(6), *broken, *apart], RebalanceOrder(rules_only=True))
    plan = plan_balance(replace(situation, ruled=ruled))

    assert [each.name for each in plan.moves] == ["fast", "ruled", "web2"]
    assert plan.moves[1].reason == "not on a"
    kept = {each.name: each.kept_by for each in plan.broken if each.kept_by}
    assert (len(plan.broken), kept) == (5, {"lost": WORDS[StayReason.NO_OTHER_NODE]})
    assert staying(plan) == {StayReason.NOT_ASKED: 7, StayReason.NO_OTHER_NODE: 1}


def test_the_room_that_a_lost_nodes_vm_needs_is_not_filled() -> None:
    nodes = [node("a"), node("b"), node("c")]
    small = many(14, "b")
    waits = [
        replace(v, spec=replace(v.spec, ha=replace(v.spec.ha, on_node_loss=NodeLoss.WAIT)))
        for v in small
    ]
    situation = situation_of(nodes, [vm("large", "a", 50), *waits])

    plan = plan_balance(situation)

    assert destinations(plan) == ["c"] * 3
    assert KEEPS_SPARE_CAPACITY in plan.notes
    assert cannot_lose(carried_out(situation, plan.moves)) == 0
    assert not plan.left_out


def after_maintenance(order: RebalanceOrder | None = None) -> Situation:
    """Return two full nodes and an empty one; the move that gains most uses spare capacity."""
    sizes = {"a": (4, 1, 8, 1), "b": (8, 1, 1, 2, 2)}
    vms = [vm(f"{on}{n}", on, gib) for on in sizes for n, gib in enumerate(sizes[on])]
    return situation_of([node(name, 16) for name in "abc"], vms, order)


def test_an_empty_node_is_filled_although_one_move_to_it_would_use_spare_capacity() -> None:
    situation = after_maintenance()

    plan = plan_balance(situation)

    assert min(each.memory_after for each in plan.nodes) > 0.4
    for count in range(len(plan.moves)):
        assert cannot_lose(carried_out(situation, plan.moves[: count + 1])) == 0
    assert staying(plan)[StayReason.SPARE_CAPACITY]
    assert KEEPS_SPARE_CAPACITY in plan.notes


def test_a_person_can_give_the_spare_capacity_up_and_is_warned() -> None:
    situation = after_maintenance(RebalanceOrder(use_spare_capacity=True))

    plan = plan_balance(situation)

    assert plan.unevenness_after < plan_balance(after_maintenance()).unevenness_after
    assert cannot_lose(carried_out(situation, plan.moves))
    assert plan.notes == (USES_SPARE_CAPACITY, ONLY_MEMORY)
    assert StayReason.SPARE_CAPACITY not in staying(plan)


@pytest.mark.parametrize("seed", [0, 1, 5])
def test_a_nearly_full_cluster_gets_as_even_as_by_a_plain_search(seed: int) -> None:
    situation = nearly_full(3 + seed % 4, seed)

    after = carried_out(situation, plan_balance(situation).moves)

    assert score(after) <= score(plain_search(situation, prices_of(situation))) + 1e-9
    assert cannot_lose(after) == 0


def test_small_vms_move_first_where_the_largest_would_block_all_other_moves() -> None:
    situation = nearly_full(3, seed=8)

    after = carried_out(situation, plan_balance(situation).moves)

    assert score(after) < 0.7 * score(plain_search(situation))


def test_the_empty_node_of_a_large_cluster_gets_vms_too() -> None:
    situation = nearly_full(24, seed=3)
    assert len(situation.vms) > SMALL_VMS_MAX

    plan = plan_balance(situation)

    assert "node-n0023" in {each.destination for each in plan.moves}
    assert cannot_lose(carried_out(situation, plan.moves)) == 0


def test_a_node_that_cannot_be_lost_anyway_does_not_stop_a_large_clusters_plan() -> None:
    full = nearly_full(24, seed=3)
    # Each of these two is the only other node that is large enough for the other's VM.
    pair = [node(name, 32) for name in ("y", "z")]
    situation = with_records(full, *pair, *(vm(n.name, n.name, 30, policy="pack") for n in pair))
    assert cannot_lose(situation) == 2

    plan = plan_balance(situation)

    assert "node-n0023" in {each.destination for each in plan.moves}
    assert cannot_lose(carried_out(situation, plan.moves)) == 2


def test_relief_tries_the_next_vm_when_a_move_would_use_spare_capacity() -> None:
    # Only the empty node c can take "db", and not beside "busy" or "rest".
    vms = [vm("busy", "a", 15, vcpus="8"), vm("less", "a", 1, vcpus="8"), vm("rest", "a", 30)]
    vms.append(vm("db", "b", 50, vcpus="16"))
    situation = situation_of([node(name) for name in "abc"], vms, RebalanceOrder(relieves="node-a"))
    recent = {"vm-busy": 8.0, "vm-less": 1.0, "vm-rest": 6.0, "vm-db": 12.0}

    plan = plan_balance(replace(situation, recent_cpus=recent))

    assert [each.name for each in plan.moves] == ["less"]
    assert staying(plan)[StayReason.SPARE_CAPACITY] == 2


def hot(*used: float, on_b: float | None = 1.0) -> Situation:
    vms = [*many(len(used), vcpus="8", policy="pack"), vm("other", "b", vcpus="12")]
    recent = dict(zip((each.id for each in vms), (*used, on_b), strict=True))
    situation = situation_of([node("a"), node("b")], vms, RebalanceOrder(relieves="node-a"))
    return replace(situation, recent_cpus={k: v for k, v in recent.items() if v is not None})


def test_relief_takes_one_or_two_vms_to_a_node_that_stays_calm() -> None:
    assert [each.name for each in plan_balance(hot(1, 5, 1, 1, 8)).moves] == ["a1"]
    assert len(plan_balance(hot(*[1.9] * 7, 1.9, on_b=0.0)).moves) == 2
    assert not plan_balance(hot(8, 8, on_b=5.0)).moves
    assert not plan_balance(hot(8, 8, on_b=None)).moves


def test_a_relief_is_dropped_once_its_node_is_calm_or_its_destination_busy() -> None:
    relief = move("a0", "a", "b", MovePurpose.RELIEF)

    assert why_dropped(hot(8, 8), relief) == ""
    assert why_dropped(hot(8, 2), relief) == "its node is no longer too busy"
    assert why_dropped(hot(8, 8, on_b=5.0), relief) == "its destination would be too busy with it"


def test_room_is_made_for_a_waiting_vm() -> None:
    wide = make_vm("wide", vcpus="1", memory=str(44 * 1024))
    vms = [*many(3, "a", 8), *many(3, "b", 8), wide]

    plan = plan_balance(situation_of([node("a"), node("b")], vms, RebalanceOrder(for_vm=wide.id)))

    assert (plan.room_on, destinations(plan)) == ("node-a", ["b"])
    assert plan.moves[0].gain < 0


@pytest.mark.parametrize(
    ("changed", "words"),
    [
        (vm("a0", "c"), "has left its node"),
        (vm("a0", power="stopped"), "not running"),
        (node("b", cordon="work"), "unreachable or cordoned"),
        (node("b", taints="old:yes:avoid"), "should avoid"),
        (node("b", failing="A"), "failing hardware"),
        (vm("new", "b", 61), "more than the node has free"),
        (vm("new", "b", 30), "no longer improve the balance"),
        (vm("new", "b", 1, apart="cache"), "less well"),
    ],
)
def test_a_move_is_dropped_when_it_no_longer_fits_or_helps(changed: Node | Vm, words: str) -> None:
    vms = [vm("a0", apart="cache"), *many(8)[1:]]
    situation = situation_of([node("a"), node("b"), node("c")], vms)

    assert why_dropped(situation, move("a0", "a", "b")) == ""
    assert words in why_dropped(with_records(situation, changed), move("a0", "a", "b"))


@pytest.mark.parametrize("generation", [0, 2])
def test_a_migration_under_way_takes_room_on_both_of_its_nodes(generation: int) -> None:
    vms = [vm("x", "a", 40, labels="ssd:yes"), vm("y", "c", 40)]
    situation = situation_of(
        [node("a"), node("b", labels="ssd:yes"), node("c", labels="ssd:yes")], vms
    )
    busy = migrating(situation, [move("y", "c", "b")], generation)

    assert why_dropped(situation, move("x", "a", "b", MovePurpose.REPAIR)) == ""
    for destination in "bc":
        assert "no longer fits" in why_dropped(
            busy, move("x", "a", destination, MovePurpose.REPAIR)
        )


def test_the_second_half_of_an_exchange_does_not_count_on_a_first_that_may_fail() -> None:
    situation = situation_of([node("a"), node("b")], [vm("x", gib=16), *many(2), *many(3, "b")])
    first, second = move("x", "a", "b"), move("b0", "b", "a")

    assert why_dropped(migrating(situation, [first]), second)
    assert why_dropped(carried_out(situation, [first]), second) == ""


def test_an_empty_cluster_has_an_empty_plan() -> None:
    assert not plan_balance(situation_of([], [])).moves
    assert not plan_balance(situation_of([node("a", inventory="none")], [vm("x")])).moves
