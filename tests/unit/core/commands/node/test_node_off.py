"""Tests the proof that a node is off: what it ends, what it lets go, and who may state it."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.node.node_off import ConfirmOff, RebindLostVm
from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.vm.attempts import EndAttempt
from shared.errors import StateConflict
from shared.journals.migration import Leftover
from shared.model import AttemptState, NodeState, ObservedPower
from shared.parts.node_power import OffProof
from tests.worlds.core.world import LEADER, USER, CoreWorld, no_check


def lost_world() -> tuple[CoreWorld, str, str]:
    """Return a world in which a VM's node has fallen silent, and the ids of VM and new node."""
    world = CoreWorld()
    vm_id = world.running()
    other = world.join("n2", "boot-9")
    world.apply(SetNodeState(node_id=world.node_id, state=NodeState.SILENT, by=LEADER))
    return world, vm_id, other


def let_go(world: CoreWorld, vm_id: str, other: str) -> RebindLostVm:
    return RebindLostVm(
        vm_id=vm_id, node_id=world.node_id, new_node_id=other, by=LEADER, check=no_check
    )


def test_silence_ends_no_attempt_but_a_persons_word_does() -> None:
    world, vm_id, other = lost_world()
    assert isinstance(world.refused(EndAttempt(vm_id=vm_id, by=LEADER)), StateConflict)
    assert world.state.lost_attempts() == []

    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    node = world.node()
    assert node.boot_id == "off boot-1"
    assert node.off is not None
    assert (node.off.proof, node.off.by) == (OffProof.PERSON, USER.principal)
    assert world.state.lost_attempts() == [vm_id]

    world.apply(EndAttempt(vm_id=vm_id, by=LEADER))
    world.apply(let_go(world, vm_id, other))
    status = world.vm(vm_id).status
    assert (status.node, status.attempt) == (other, None)
    assert status.leftovers == (Leftover(node=world.node_id, generation=1, empty=True),)
    assert world.permit(vm_id) == 2


def test_a_connected_node_is_not_off() -> None:
    world = CoreWorld()
    refusal = world.refused(ConfirmOff(node_id=world.node_id, by=USER))
    assert "is connected" in str(refusal)


def test_confirming_a_node_off_twice_changes_nothing() -> None:
    world, _, _ = lost_world()
    command = ConfirmOff(node_id=world.node_id, by=USER)
    world.apply(command)
    before = world.node()
    world.apply(command)
    assert world.node() == before


def test_a_vm_leaves_only_after_its_attempt_has_ended_and_while_its_node_is_off() -> None:
    world, vm_id, other = lost_world()
    assert "is back" in str(world.refused(let_go(world, vm_id, other)))
    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    assert "has not ended" in str(world.refused(let_go(world, vm_id, other)))
    world.apply(EndAttempt(vm_id=vm_id, by=LEADER))
    world.join("n1", "boot-2")
    assert "is back" in str(world.refused(let_go(world, vm_id, other)))


def test_a_node_that_returns_with_a_new_boot_is_an_ordinary_node_again() -> None:
    world, _, _ = lost_world()
    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    world.join("n1", "boot-2")
    node = world.node()
    assert (node.boot_id, node.off, node.cordoned) == ("boot-2", None, False)


def test_a_node_that_was_on_all_the_time_takes_its_guests_back_and_gets_no_new_ones() -> None:
    world, vm_id, _ = lost_world()
    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    world.apply(EndAttempt(vm_id=vm_id, by=LEADER))

    world.join("n1", "boot-1")
    node = world.node()
    assert (node.boot_id, node.off) == ("boot-1", None)
    assert node.cordoned
    assert node.hands_off
    assert "node.was_not_off" in world.events()
    world.report(vm_id, ObservedPower.RUNNING)
    attempt = world.vm(vm_id).status.attempt
    assert attempt is not None
    assert (attempt.state, attempt.generation) == (AttemptState.RUNNING, 1)


def test_a_vm_that_migrates_is_left_to_its_migration() -> None:
    world, vm_id, other = lost_world()
    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    world.apply(EndAttempt(vm_id=vm_id, by=LEADER))
    vm = world.vm(vm_id)
    elsewhere = Leftover(node="node-3", generation=1)
    world.state.put(replace(vm, status=replace(vm.status, leftovers=(elsewhere,))), 99)
    assert "may still be running" in str(world.refused(let_go(world, vm_id, other)))
