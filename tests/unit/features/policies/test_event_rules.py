"""Tests which nodes count against the limit of event rules, and which rules are refused."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.features.policies.commands.actions import React, Reaction, author_of
from controlplane.services.node.drains import drain_command
from shared.model import Node, Operation
from shared.records.history_entries import Event
from shared.records.policies import EventRule
from tests.worlds.api.world import World


@pytest.fixture
def world() -> World:
    made = World()
    made.limit_requests()
    return made


async def create(world: World, on: str, action: str, status: int = 0):
    return await world.call("POST event-rules", {"name": "r", "on": [on], "action": action}, status)


async def cordon_and_react(world: World, name: str) -> str:
    """Cordon a node as a person, and return why the rule then does not drain it."""
    await world.call(f"POST nodes/{name}/actions/cordon", {"reason": "new fans"})
    node, rule = world.state.named(Node, name), world.state.named(EventRule, "r")
    event = Event(
        id="event-1",
        seq=world.state.last_seq,
        at=world.clock.now(),
        kind="node.cordoned",
        object=node.id,
        by="ada",
    )
    command = drain_command(node, author_of(rule, event))
    reaction = Reaction(object=node.id, object_name=name, command=command)
    world.apply(React(rule_id=rule.id, event=event, reaction=reaction))
    return world.state.named(EventRule, "r").status.log[-1].detail


@pytest.mark.parametrize(
    ("has_ended", "is_taken_over", "counts"),
    [(False, False, True), (True, False, True), (False, True, True), (True, True, False)],
)
async def test_drained_node_counts_although_a_person_had_cordoned_it(
    world: World, has_ended: bool, is_taken_over: bool, counts: bool
) -> None:
    for name in ("n1", "n2", "n3"):
        world.join(name)
    await create(world, "node.cordoned", "drain")
    await world.call("POST event-rules/r/actions/enable", {})
    assert await cordon_and_react(world, "n1") == ""
    assert "new fans" in world.state.named(Node, "n1").cordon_reason

    if has_ended:
        (drain,) = world.state.all_of(Operation)
        world.state.remove(Operation, drain.record.id)
    if is_taken_over:
        await world.call("POST nodes/n1/actions/cordon", {"reason": "mine"})

    assert ("cordoned_max is reached" in await cordon_and_react(world, "n2")) == counts


@pytest.mark.parametrize(
    ("on", "action"),
    [
        ("vm.delete_requested", "backup"),
        ("vm.delete_requested", "snapshot"),
        ("vm.deleted", "backup"),
        ("vm.gone", "cordon"),
        ("node.removed", "drain"),
        ("node.cordoned", "cordon"),
        ("node.admitted", "cordon"),
    ],
)
async def test_action_that_can_never_follow_its_event_is_refused(
    world: World, on: str, action: str
) -> None:
    (error,) = (await create(world, on, action, 422))["errors"]
    assert (error["pointer"], error["code"]) == ("/on/0", "not_allowed")

    assert (await create(world, f"{on.partition('.')[0]}.*", action))["warnings"] == []
    await world.call("PATCH event-rules/r", {"on": [on]}, 422)


async def test_rule_that_saves_no_earlier_state_gets_a_warning(world: World) -> None:
    (late,) = (await create(world, "vm.revert_requested", "snapshot"))["warnings"]
    assert "saves no earlier state" in late

    # As release 0.7 accepted it.
    stored = replace(world.state.named(EventRule, "r"), on=("vm.delete_requested",))
    world.state.put(stored, world.state.revision)
    patch = {"on": stored.on, "condition": "vm.protected"}
    (never,) = (await world.call("PATCH event-rules/r", patch))["warnings"]
    assert never.startswith("no snapshot can follow vm.delete_requested")


@pytest.mark.parametrize(
    ("condition", "nearest"),
    [
        ("event.data.rulle == 'x'", "rule"),
        ("event.data['severty'] == 'critical'", "severity"),
        ("'detial' in event.data", "detail"),
        ("has(event.data.labels) && event.data.labels.nod == 'n1'", ""),
    ],
)
async def test_misspelt_key_of_an_events_data_gets_a_warning(
    world: World, condition: str, nearest: str
) -> None:
    new = {"name": "r", "on": ["alert.fired"], "condition": condition, "action": "cordon"}
    warnings = (await world.call("POST event-rules", new))["warnings"]
    assert [text.rpartition(" ")[2] for text in warnings] == [f"{nearest}?"] * bool(nearest)
