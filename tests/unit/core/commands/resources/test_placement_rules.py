"""Tests placement rules from the API to the node that a VM gets, and what they cost."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.resources.placement_rules import AddPlacementRule, DeletePlacementRule
from controlplane.rules.expression import Expression
from controlplane.rules.masks import PlacementRules, applied_to_node
from controlplane.scheduler.moves import move_request
from controlplane.scheduler.request import request_of
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition
from shared.model import Node, ObservedPower
from shared.records.placement_rules import RULES_MAX, PlacementRule
from tests.worlds.api.world import BORN, SYSTEM, World, new_vm
from tests.worlds.core.reconcilers import Term
from tests.worlds.scheduler.cluster_text import make_node, make_vm

RULES = "/api/v1/placement-rules"


def a_rule(expression: str, name: str = "dmz", message: str = "only the dmz") -> PlacementRule:
    return PlacementRule(id="", name=name, created_at=BORN, expression=expression, message=message)


def body(expression: str, name: str = "dmz") -> dict[str, str]:
    return {"name": name, "expression": expression, "message": "only the dmz"}


async def test_a_rule_decides_where_a_new_vm_goes() -> None:
    term = Term()
    rule = a_rule("node.labels.zone == 'dmz' || vm.spec.vcpus < 2")
    rule_id = term.world.apply(AddPlacementRule(rule=rule, by=SYSTEM))
    small, _ = term.world.create("small", vcpus=1)
    large, _ = term.world.create("large", vcpus=2)
    await term.place.reconcile()
    assert term.world.vm(small).status.node == term.world.node_id
    placed = condition(term.world.vm(large), PLACED)
    assert placed is not None
    assert placed.message == "no node can run the VM: placement_rule"

    term.world.apply(DeletePlacementRule(rule_id=rule_id, by=SYSTEM))
    await term.place.reconcile()
    assert term.world.vm(large).status.node == term.world.node_id, "it was tried again at once"


async def test_binding_a_vm_finds_the_answers_of_its_plan(monkeypatch: pytest.MonkeyPatch) -> None:
    """The transaction is on the leader's loop, which slow rules must not hold."""
    asked: list[Any] = []
    evaluate = Expression.evaluate
    monkeypatch.setattr(
        Expression, "evaluate", lambda *given: (asked.append(given), evaluate(*given))[1]
    )
    term = Term()
    rule = a_rule("vm.spec.vcpus < 3 && node.inventory.cpus > 0")
    term.world.apply(AddPlacementRule(rule=rule, by=SYSTEM))
    vms = [term.world.create(f"web-{number}")[0] for number in range(3)]
    await term.place.reconcile()
    assert all(term.world.vm(vm_id).status.node for vm_id in vms)
    assert len(asked) == 1


async def test_a_vm_starts_again_where_it_is() -> None:
    term = Term()
    vm_id = term.world.running()
    term.world.apply(AddPlacementRule(rule=a_rule("false"), by=SYSTEM))
    term.world.act(vm_id, VmAction.STOP)
    term.world.report(vm_id, ObservedPower.STOPPED)
    term.world.act(vm_id, VmAction.START)
    await term.starts.reconcile()
    assert term.world.vm(vm_id).status.generation == 2


async def test_a_rule_that_comes_between_plan_and_bind_counts() -> None:
    term = Term()
    vm_id, _ = term.world.create()
    added = False

    def add_rule(_: object) -> None:
        nonlocal added
        if not added:
            added = True
            term.world.apply(AddPlacementRule(rule=a_rule("vm.spec.vcpus > 99"), by=SYSTEM))

    term.before = add_rule
    await term.place.reconcile()
    assert added
    assert term.world.vm(vm_id).status.node is None


async def test_a_moving_vm_is_checked_too() -> None:
    world = World()
    nodes = [world.state.nodes[world.join(name)].record for name in ("n1", "n2")]
    async with world.client() as client:
        created = (await client.post("/api/v1/vms", json=new_vm())).json()["target"]
        world.run(created, nodes[0].id)
        assert (await client.post(RULES, json=body("false"))).status_code == 201
        path = "/api/v1/vms/web-1/actions/migrate?dry_run=true"
        planned = (await client.post(path, json={})).json()
        assert "placement_rule" in str(planned)
        assert "placement rule dmz: only the dmz" in str(planned)
        drained = (await client.post("/api/v1/nodes/n1/actions/drain?dry_run=true", json={})).json()
        assert "placement rule dmz: only the dmz" in str(drained)
    vm = world.state.vms[created].record
    request = applied_to_node(world.state, vm, move_request(vm, nodes[0]), nodes[1])
    assert request.rules is not None
    assert applied_to_node(world.state, vm, request_of(vm), nodes[0]).rules is None


async def test_an_expression_can_be_tried_before_it_is_a_rule() -> None:
    world = World()
    for name in ("n2", "n1"):
        world.join(name)
    async with world.client() as client:
        await client.post("/api/v1/vms", json=new_vm())
        for expression, answers in (
            ("vm.labels.tier == 'gold'", [(True, ""), (True, "")]),
            ("vm.tenant == 'other'", [(False, ""), (False, "")]),
            ("node.labels.rack == 'a'", [(False, 'Key not found in map : "rack"')] * 2),
        ):
            test = {"expression": expression, "vm": "web-1"}
            found = (await client.post(f"{RULES}/actions/check", json=test)).json()
            assert [each["node_name"] for each in found["nodes"]] == ["n1", "n2"]
            assert [(each["allows"], each["error"]) for each in found["nodes"]] == answers
        assert (await client.get(RULES)).json()["items"] == []
        bad = {"expression": "vm.name == 'a'", "vm": "web-1"}
        answer = await client.post(f"{RULES}/actions/check", json=bad)
        assert answer.status_code == 422
        assert "column 1: there is no field vm.name" in answer.text


async def test_invalid_placement_rule_is_refused_with_all_faults() -> None:
    world = World()
    async with world.client() as client:
        refused = await client.post(RULES, json=body("1 + 1", world.ids.new("vm")))
        assert [each["pointer"] for each in refused.json()["errors"]] == ["/name", "/expression"]
        long = await client.post(RULES, json=body("true" + " " * 1000))
        assert [each["pointer"] for each in long.json()["errors"]] == ["/expression"]
        assert (await client.get(RULES)).json()["items"] == []
        for number in range(RULES_MAX):
            assert (await client.post(RULES, json=body("true", f"r{number}"))).status_code == 201
        last = await client.post(RULES, json=body("true", "last"))
        assert (last.status_code, "32 placement rules" in last.text) == (409, True)


def cluster(world: World, *nodes: Node) -> PlacementRules:
    for node in nodes:
        world.state.put(node, world.state.revision + 1)
    return PlacementRules(world.state)


def test_equal_vms_and_equal_nodes_share_an_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[Any] = []
    fault = Expression.fault
    monkeypatch.setattr(Expression, "fault", lambda *given: (asked.append(given), fault(*given))[1])
    world = World()
    world.apply(AddPlacementRule(rule=a_rule("node.labels.rack == vm.labels.rack"), by=SYSTEM))
    big = {"cpus": "4", "memory": "4096"}
    racks = [make_node(f"n{n}", labels=f"rack:r{n % 3},name:n{n}", **big) for n in range(30)]
    rules = cluster(world, *racks, make_node("unknown", inventory="none", **big))
    vms = [
        replace(make_vm(f"v{n}", vcpus="1", memory="64"), labels={"rack": f"r{n % 2}", "n": f"{n}"})
        for n in range(20)
    ]
    requests = [rules.applied(vm, request_of(vm)) for vm in vms]
    assert len(asked) == 3 * 2
    masks = [each.rules for each in requests]
    assert len({each.number for each in masks if each is not None}) == 2
    assert masks[0] is not None
    assert masks[0].messages.keys() == {f"node-n{n}" for n in range(30) if n % 3}

    asked.clear()
    world.state.put(replace(racks[0], cordoned=True), world.state.revision + 1)
    rules.refresh()
    assert rules.applied(vms[0], request_of(vms[0])).rules is masks[0], "no rule reads that"
    assert asked == []
    world.state.put(make_node("n0", labels="rack:r1", **big), world.state.revision + 1)
    rules.refresh()
    changed = rules.applied(vms[0], request_of(vms[0])).rules
    assert changed is not None
    assert changed.number != masks[0].number
    assert "node-n0" in changed.messages


def test_the_first_rule_that_refuses_is_named() -> None:
    world = World()
    for name, expression in (("b", "false"), ("a", "node.labels.rack == 'r1'"), ("c", "true")):
        world.apply(AddPlacementRule(rule=a_rule(expression, name, f"said {name}"), by=SYSTEM))
    big = {"cpus": "4", "memory": "4096"}
    nodes = [
        make_node(f"n{n}", labels=labels, **big)
        for n, labels in enumerate(("rack:r1", "", "rack:r2"))
    ]
    rules = cluster(world, *nodes)
    vm = make_vm("v", vcpus="1", memory="64")
    masks = rules.applied(vm, request_of(vm)).rules
    assert masks is not None
    assert masks.messages == {
        "node-n0": "placement rule b: said b",
        "node-n1": (
            'placement rule a: the rule cannot be evaluated here: Key not found in map : "rack"'
        ),
        "node-n2": "placement rule a: said a",
    }
    for node in nodes:
        single = applied_to_node(world.state, vm, request_of(vm), node).rules
        assert single is not None
        assert single.messages == {node.id: masks.messages[node.id]}


async def test_rules_that_leave_no_node_are_findings() -> None:
    world = World()
    world.join("n1")
    async with world.client() as client:
        await client.post("/api/v1/vms", json=new_vm())
        for name, expression in (
            ("nothing", "node.labels.zone == 'b'"),
            ("gold", "vm.labels.tier != 'gold'"),
            ("fine", "vm.labels.tier == 'gold'"),
        ):
            (await client.post(RULES, json=body(expression, name))).raise_for_status()
        found = (await client.get("/api/v1/findings")).json()["items"]
    details = {
        each["subject"]: each["detail"]
        for each in found
        if each["code"] == "placement_rule_bars_all"
    }
    assert details == {
        "placement rule nothing": "rejects every node: only the dmz",
        "placement rule gold": "rejects every node for 1 VM (web-1): only the dmz",
    }
