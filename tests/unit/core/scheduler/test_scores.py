"""Tests each score of a node by itself, and how a plan explains it."""

from __future__ import annotations

import msgspec
import pytest

from controlplane.scheduler import scores
from controlplane.scheduler.columns import Columns, Measure, Nodes
from controlplane.scheduler.moves import avoiding
from controlplane.scheduler.place import Plan, plan
from controlplane.scheduler.request import SchedulerSettings, request_of
from controlplane.scheduler.snapshot import build_snapshot
from shared.model import Vm
from shared.parts.taints import Taint, TaintEffect
from tests.worlds.scheduler.cluster_text import make_node, make_vm

SETTINGS = SchedulerSettings(cpu_overcommit=1.0, memory_reserve_mib=0)
# 256 MiB and one vCPU need 317 MiB: a tenth of 3170.
NODE = make_node("n1", cpus="10", memory="3170", pools="default:100:80,fast:10:10")
SMALL = {"vcpus": "1", "memory": "256"}


def measure(function: Measure, wanted: dict[str, str], *others: Vm) -> float:
    snapshot = build_snapshot([NODE], others, SETTINGS)
    request = request_of(make_vm("a", **(SMALL | wanted)))
    columns = Columns(snapshot.nodes.values(), snapshot.shared_gib)
    (score,) = function(request, Nodes(columns, request)).tolist()
    return score


def test_spread_is_what_stays_free_of_the_scarcer_resource() -> None:
    assert measure(scores.spread, {}) == pytest.approx(0.9)
    assert measure(scores.spread, {"vcpus": "5"}) == pytest.approx(0.5)


def test_evenness_falls_as_cpu_and_memory_part() -> None:
    assert measure(scores.evenness, {}) == pytest.approx(1.0)
    lopsided = measure(scores.evenness, {"vcpus": "10"})
    assert lopsided == pytest.approx(1 - (1.0 - (256 + 56 + 40 + 1) / 3170))


def test_groups_follow_soft_rules_only() -> None:
    here = make_vm("b", on="n1", apart="web", **{"with": "db"}, **SMALL)
    assert measure(scores.groups, {"with": "db"}) == 0.0
    assert measure(scores.groups, {"with": "db"}, here) == 1.0
    assert measure(scores.groups, {"apart": "web"}) == 1.0
    assert measure(scores.groups, {"apart": "web"}, here) == 0.5
    assert measure(scores.groups, {"with": "db", "apart": "web"}, here) == 0.75


def test_failing_node_loses_to_any_other_that_fits_and_still_takes_the_rest() -> None:
    failing = make_node("n1", failing="A", cpus="10", memory="3170")
    tainted = make_node("n2", taints="old:yes:avoid", cpus="10", memory="3170")
    partner = make_vm("b", on="n1", **{"with": "db"}, **SMALL)
    request = request_of(make_vm("a", **{"with": "db"}, **SMALL))

    decision = plan(build_snapshot([failing, tainted], [partner], SETTINGS), request)

    assert decision.node_name == "n2"
    assert avoiding(decision, copies_on={tainted.id}).node_name == "n2"
    assert plan(build_snapshot([failing], [], SETTINGS), request).node_name == "n1"


def test_nodes_to_avoid_are_left_to_vms_that_tolerate_it() -> None:
    nodes = [
        make_node("n1", taints="gpu:yes:avoid", cpus="10", memory="3170"),
        make_node("n2", cpus="10", memory="3170"),
    ]
    ballast = make_vm("b", on="n2", vcpus="8", memory="2048")
    snapshot = build_snapshot(nodes, [ballast], SETTINGS)
    for tolerated, node in (("", "n2"), ("gpu:no", "n2"), ("gpu", "n1"), ("gpu:yes", "n1")):
        request = request_of(make_vm("a", tolerate=tolerated, **SMALL))
        assert plan(snapshot, request).node_name == node
    both = build_snapshot(nodes[:1], [], SETTINGS)
    assert plan(both, request_of(make_vm("a", **SMALL))).node_name == "n1", "it only scores"


def test_pool_room_is_that_of_the_fullest_pool() -> None:
    assert measure(scores.pool_room, {"disks": "default:30"}) == pytest.approx(0.5)
    assert measure(scores.pool_room, {"disks": "default:30,fast:9"}) == pytest.approx(0.1)


def test_the_plan_explains_its_scores() -> None:
    request = request_of(make_vm("a", disks="default:10", apart="web", **SMALL))
    node = msgspec.structs.replace(NODE, taints=(Taint(key="old", effect=TaintEffect.AVOID),))
    result = plan(build_snapshot([node], [], SETTINGS), request)
    (candidate,) = result.candidates
    names = ["spread", "evenness", "groups", "taints", "pool_room"]
    assert [term.name for term in candidate.scores] == names
    assert all(0.0 <= term.value <= 1.0 and term.meaning for term in candidate.scores)
    total = sum(term.value * term.weight for term in candidate.scores)
    assert candidate.score == pytest.approx(total / sum(t.weight for t in candidate.scores))
    assert result.summary() == "node n1 is the best of 1 that fit"


def test_scores_that_do_not_concern_a_request_do_not_dilute_it() -> None:
    (candidate,) = plan(
        build_snapshot([NODE], [], SETTINGS), request_of(make_vm("a", **SMALL))
    ).candidates
    assert [term.name for term in candidate.scores] == ["spread", "evenness"]


def test_a_refusal_is_summed_up_and_survives_json() -> None:
    small = make_node("n2", cpus="1", memory="128", state="silent")
    result = plan(
        build_snapshot([small, make_node("n3", cpus="1", memory="128")], [], SETTINGS),
        request_of(make_vm("a", **SMALL)),
    )
    assert result.summary() == (
        "none of 2 nodes can run the VM: insufficient_memory on 2, node_silent on 1"
    )
    assert msgspec.json.decode(msgspec.json.encode(result), type=Plan) == result
    nothing = plan(build_snapshot([], [], SETTINGS), request_of(make_vm("a", **SMALL)))
    assert (nothing.node, nothing.summary()) == (None, "the cluster has no nodes")
