"""Tests for which silent nodes the saga is opened, and what users see of it."""

from __future__ import annotations

from typing import Any, cast

import pytest
from msgspec.structs import replace

from controlplane.commands.node.fencing import journal_of, note_hold
from controlplane.commands.node.nodes import SetCordon
from controlplane.reconcilers.node.fencing import FenceUnreachableNodes
from controlplane.sagas.fence_facts import would_unblock_a_vm
from controlplane.services.node.fencing import held_nodes, hold_on
from shared.derived.states import VmAction
from shared.errors import UpgradeUnfinished
from shared.journals.fencing import Hold
from shared.model import DiskSpec
from shared.records.cluster import Cluster
from tests.worlds.core.fence_world import FenceWorld
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import BORN, CELL, USER

pytestmark = pytest.mark.virtual_clock


class _Applier:
    def __init__(self, world: FenceWorld) -> None:
        self._world = world

    async def submit(self, command: Any) -> Any:
        return self._world.commit(command)


async def opened(world: FenceWorld) -> int:
    """Return how many sagas are open on the node after two passes."""
    reconciler = FenceUnreachableNodes(
        term_parts(applier=cast(Any, _Applier(world)), state=world.state)
    )
    await reconciler.reconcile()
    await reconciler.reconcile()
    return len(world.kinds())


async def test_fencing_starts_for_a_silent_node_whose_vm_could_run_elsewhere() -> None:
    world = FenceWorld()
    assert await opened(world) == 0
    world.fall_silent()
    assert await opened(world) == 1


async def test_fencing_does_not_start_where_it_would_help_no_vm() -> None:
    no_devices = FenceWorld(power=None)
    stopped = FenceWorld()
    stopped.act(stopped.vm_id, VmAction.STOP)
    confirmed = FenceWorld()
    old = FenceWorld()
    old.state.put(Cluster(id="cluster-1", cell=CELL, schema_level=3, created_at=BORN), 1)
    for world in (no_devices, stopped, confirmed, old):
        world.fall_silent()
    confirmed.confirm_off()
    for world in (no_devices, stopped, confirmed, old):
        assert await opened(world) == 0


async def test_a_vm_whose_disk_is_only_there_gains_nothing() -> None:
    world = FenceWorld()
    world.act(world.vm_id, VmAction.STOP)
    assert not would_unblock_a_vm(world.state, world.node())
    world.running("local", disks=(DiskSpec(name="root", size_gib=1),))
    assert not would_unblock_a_vm(world.state, world.node())
    world.running("free")
    assert would_unblock_a_vm(world.state, world.node())


async def test_users_see_why_a_node_is_not_switched_off() -> None:
    world = FenceWorld()
    assert hold_on(world.state, world.node()) is None
    world.fall_silent()
    operation_id = world.open()
    assert hold_on(world.state, world.node()) is None

    operation = world.state.operations[operation_id].record
    passing = Hold(code="silent_briefly", why="it may still return")
    journal = replace(journal_of(operation), hold=passing)
    world.state.put(replace(operation, saga=journal), world.state.revision + 1)
    assert hold_on(world.state, world.node()) == passing
    assert list(held_nodes(world.state)) == []

    journal = replace(journal, hold=None, fault="the device does not answer")
    world.state.put(replace(operation, saga=journal), world.state.revision + 1)
    assert [each.why for each in held_nodes(world.state)] == ["the device does not answer"]


async def test_a_node_without_devices_waits_for_a_persons_word() -> None:
    world = FenceWorld(power=None)
    world.fall_silent()
    (held,) = held_nodes(world.state)
    assert (held.node, held.code) == ("n1", "no_devices")
    assert "novacron node confirm-off n1" in held.why
    world.change_node(left_at=BORN)
    assert list(held_nodes(world.state)) == []
    world.confirm_off()
    assert list(held_nodes(world.state)) == []


def cordon(world: FenceWorld, **changes: Any) -> SetCordon:
    given: dict[str, Any] = {"cordoned": True, "reason": "", "by": USER, **changes}
    return SetCordon(node_id=world.node_id, **given)


async def test_a_cordon_may_forbid_switching_off_also_afterwards() -> None:
    world = FenceWorld()
    world.apply(cordon(world, reason="new disks"))
    assert not world.node().hands_off
    world.apply(cordon(world, hands_off=True))
    assert (world.node().hands_off, world.node().cordon_reason) == (True, "new disks")
    world.apply(cordon(world, hands_off=True))
    world.apply(cordon(world, reason="newer disks"))
    assert (world.node().hands_off, world.node().cordon_reason) == (True, "newer disks")
    world.apply(cordon(world, cordoned=False))
    assert not world.node().hands_off


async def test_the_previous_release_would_drop_that_part_of_a_cordon() -> None:
    world = FenceWorld()
    world.state.put(Cluster(id="cluster-1", cell=CELL, schema_level=3, created_at=BORN), 1)
    assert isinstance(world.refused(cordon(world, hands_off=True)), UpgradeUnfinished)
    world.apply(cordon(world))


async def test_only_reasons_for_a_person_become_events() -> None:
    world = FenceWorld()
    world.fall_silent()
    operation = world.state.operations[world.open()].record

    class Note:
        def __init__(self, hold: Hold) -> None:
            self._hold = hold

        def decide(self, transaction: Any) -> None:
            transaction.put(note_hold(self._hold)(transaction, operation))

    world.commit(Note(Hold(code="silent_briefly", why="it may still return")))
    assert "node.not_switched_off" not in world.events()
    world.commit(Note(Hold(code="many_silent", why="3 of 5", for_person=True)))
    assert "node.not_switched_off" in world.events()
