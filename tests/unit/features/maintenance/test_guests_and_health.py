"""Tests the fate of guests, the ban on starts, and the health that a node must have again."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.cluster.found_update import RecordFoundUpdate
from controlplane.commands.node.maintenance import UNVERIFIED
from controlplane.commands.node.nodes import SetCordon, put_cordon
from controlplane.commands.upgrade import TOPOLOGY_LEVEL
from controlplane.features.maintenance import health
from controlplane.features.maintenance.guests import Fate, fate_of
from controlplane.fencing.rules import MachineFacts, MemberPlace, ReplicaPlace
from shared.derived.maintenance import UPDATE_FOUND, start_ban
from shared.model import DiskSpec, Power
from shared.parts.cluster.maintenance import NodeMaintenance, UpdateStage
from shared.parts.expiry import Expiry
from shared.parts.inventory import Inventory
from shared.parts.virtualization import EMULATION, KVM
from shared.records.cluster import Cluster
from shared.records.maintenance import RunOptions
from tests.worlds.core.world import BORN, CELL, INVENTORY, LEADER, CoreWorld

HERE = "192.0.2.1"


@pytest.mark.parametrize(
    ("traits", "option", "fate"),
    [
        ("", "", Fate.MIGRATE),
        ("", "stop_local", Fate.MIGRATE),
        ("local", "stop_pinned", Fate.MIGRATE),
        ("local", "stop_local", Fate.STOP),
        ("local paused", "stop_local", Fate.MIGRATE),
        ("local job", "stop_local", Fate.MIGRATE),
        ("pinned", "", Fate.BLOCK),
        ("pinned", "stop_pinned", Fate.STOP),
        ("pinned", "stop_local", Fate.STOP),
        ("pinned paused", "stop_pinned", Fate.BLOCK),
        ("pinned job", "", Fate.WAIT),
        ("pinned job", "stop_pinned", Fate.WAIT),
    ],
)
def test_fate_of_a_guest(traits: str, option: str, fate: Fate) -> None:
    world = CoreWorld()
    disks = (DiskSpec(name="root", size_gib=1, pool="default"),) if "local" in traits else ()
    vm = world.vm(world.running(disks=disks))
    power = Power.PAUSED if "paused" in traits else Power.RUNNING
    expiry = Expiry(once=True) if "job" in traits else None
    vm = replace(vm, spec=replace(vm.spec, power=power), expiry=expiry)
    options = replace(RunOptions(), **({option: True} if option else {}))
    found, why = fate_of(vm, world.node(), options, "it is pinned" * ("pinned" in traits))
    assert (found, bool(why)) == (fate, fate is not Fate.MIGRATE)


@pytest.mark.parametrize("stage", UpdateStage)
def test_closed_node_starts_only_a_guest_that_is_still_to_be_shut_down(stage: UpdateStage) -> None:
    world = CoreWorld()
    vm = world.vm(world.running())

    def may_start(**fields: Any) -> bool:
        mark = NodeMaintenance(run="run", stage=stage, since=BORN, **fields)
        return not start_ban(None, replace(world.node(), maintenance=mark), vm)

    is_open = stage in (UpdateStage.CHECKING, UpdateStage.EVACUATING)
    assert not start_ban(None, world.node(), vm)
    assert may_start() == is_open
    assert may_start(stops=(vm.id,)) == (is_open or stage is UpdateStage.READY)
    assert may_start(stops=(vm.id,), is_evacuated=True) == is_open


@pytest.mark.parametrize("earlier", ["", "new DIMM", UNVERIFIED])
def test_found_update_bans_starts_by_a_cordon_while_no_mark_may_be_written(earlier: str) -> None:
    world = CoreWorld()
    vm = world.vm(world.running())
    world.state.put(Cluster(id="c", cell=CELL, created_at=BORN, schema_level=TOPOLOGY_LEVEL), 1)
    world.state.put(replace(world.node(), cordoned=bool(earlier), cordon_reason=earlier), 1)
    assert not start_ban(None, world.node(), vm)

    for _ in range(2):
        world.apply(RecordFoundUpdate(node_id=world.node_id, boot_id="boot", by=LEADER))
    node = world.node()
    assert "novacron node uncordon" in start_ban(None, node, vm)
    assert (node.maintenance, node.hands_off) == (None, True)
    assert node.cordon_reason == UPDATE_FOUND + f" (before: {earlier})" * bool(earlier)


def test_found_update_bans_starts_under_any_later_reason_until_the_uncordon() -> None:
    class CordonForFault:
        def decide(self, transaction: Any) -> None:
            put_cordon(transaction, world.node(), LEADER, cordoned=True, reason="fault")

    def cordon(reason: str, cordoned: bool = True) -> None:
        world.apply(SetCordon(node_id=world.node_id, cordoned=cordoned, reason=reason, by=LEADER))

    world = CoreWorld()
    vm = world.vm(world.running())
    world.state.put(Cluster(id="c", cell=CELL, created_at=BORN, schema_level=TOPOLOGY_LEVEL), 1)
    world.apply(RecordFoundUpdate(node_id=world.node_id, boot_id="boot", by=LEADER))

    cordon("still updating")
    assert world.node().cordon_reason == f"still updating; {UPDATE_FOUND}"
    events = len(world.events())
    for reason in ("still updating", "", world.node().cordon_reason):
        cordon(reason)
    assert len(world.events()) == events
    world.apply(CordonForFault())
    assert start_ban(None, world.node(), vm)

    cordon("", cordoned=False)
    cordon("fans")
    assert not start_ban(None, world.node(), vm)


@pytest.mark.parametrize(("own", "replica_boot"), [(("192.0.2.9",), "boot-2"), ((), "boot-1")])
def test_member_in_another_network_is_on_the_machine(own, replica_boot) -> None:
    facts = replace(
        machine("eE", "e"),
        replicas=(ReplicaPlace("r1", ("192.0.2.9",), replica_boot), *machine("", "e").replicas),
        members=(MemberPlace("192.0.2.9", True), *machine("eE").members),
    )
    assert "quorum" not in health.control_plane_need(facts)
    assert "quorum" in health.control_plane_need(
        health.with_aliases(replace(facts, other_addresses=own))
    )


def machine(members: str = "", replicas: str = "") -> MachineFacts:
    """Each letter is a member or a replica: "h" here and "e" elsewhere, as a capital if down."""

    def address(letter: str) -> str:
        return HERE if letter in "hH" else "192.0.2.2"

    return MachineFacts(
        node="n1",
        address=HERE,
        boot_id="boot-1",
        leader_boot_id="",
        replicas=tuple(ReplicaPlace(letter, (address(letter),), "") for letter in replicas),
        members=tuple(MemberPlace(address(letter), letter.islower()) for letter in members),
    )


@pytest.mark.parametrize(
    ("members", "replicas", "need", "is_indispensable"),
    [
        ("e", "e", "", False),
        ("eEE", "e", "", False),
        ("hee", "hee", "", False),
        ("Hee", "ee", "", False),
        ("heeeE", "he", "", False),
        ("heE", "hee", "quorum", False),
        ("h", "e", "quorum", True),
        ("he", "he", "quorum", True),
        ("hhe", "he", "quorum", True),
        ("eee", "h", "no replica", False),
    ],
)
def test_control_plane_needs_a_machine(
    members: str, replicas: str, need: str, is_indispensable: bool
) -> None:
    facts = machine(members, replicas)
    found = health.control_plane_need(facts)
    assert (need in found, bool(found)) == (True, bool(need))
    assert health.is_indispensable(facts) == is_indispensable


@pytest.mark.parametrize(
    ("change", "after", "lacks"),
    [
        (lambda it: it, machine("hee", "he"), []),
        (lambda it: replace(it, networks=("lan", "dmz")), machine("hee", "he"), []),
        (lambda it: replace(it, networks=()), machine("hee", "he"), ["network lan"]),
        (lambda it: replace(it, pools=()), machine("hee", "he"), ["storage pool default"]),
        (lambda it: replace(it, virtualization=EMULATION), machine("hee", "he"), ["KVM"]),
        (lambda it: it, machine("Hee", "e"), [health.REPLICA, health.MEMBER]),
    ],
)
def test_node_lacks_only_what_it_had(
    change: Callable[[Inventory], Inventory], after: MachineFacts, lacks: list[str]
) -> None:
    world, inventory = CoreWorld(), replace(INVENTORY, virtualization=KVM)
    had = health.traits(world.state, replace(world.node(), inventory=inventory), machine("h", "h"))
    has = health.traits(world.state, replace(world.node(), inventory=change(inventory)), after)
    assert health.missing(had, has) == lacks


def test_fewer_of_a_thing_are_counted() -> None:
    assert health.missing({"device gpu": 2}, {"device gpu": 1}) == ["device gpu (1 of 2)"]
