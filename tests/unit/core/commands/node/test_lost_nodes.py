"""Tests the removal of nodes that never return: what goes with them, and what does not."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from controlplane.commands.node.lost_nodes import ClearLostNode, RemoveLostNode
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import RemoveNode, SetCordon, SetNodeState
from controlplane.commands.vm.attempts import EndAttempt
from controlplane.commands.vm.vm_patch import ChangeVm, VmPatch
from controlplane.scheduler.moves import loss_blocker
from controlplane.store.applier import GROUP_WRITES_MAX
from shared.derived.states import VmAction
from shared.errors import DiskElsewhere, FieldError
from shared.journals.migration import Leftover
from shared.model import DisksBefore, DiskSpec, Node, NodeState, ObservedPower, Power
from shared.parts.node_power import NodeLoss
from shared.parts.spec_parts import HaSpec
from shared.records.history_entries import Event
from shared.records.volumes import Volume
from tests.worlds.core.loss_world import DATA, ROOT, LossWorld
from tests.worlds.core.world import BORN, LEADER, USER

WAITS = HaSpec(on_node_loss=NodeLoss.WAIT)


def remove(world: LossWorld) -> RemoveLostNode:
    return RemoveLostNode(node_id=world.node_id, by=USER)


def clear(world: LossWorld) -> int:
    """Clear the node away as the leader does, and return the number of steps."""
    steps = 1
    while world.apply(ClearLostNode(node_id=world.node_id, by=LEADER)):
        steps += 1
    return steps


def lose(world: LossWorld) -> None:
    world.lose()
    for vm_id in world.state.lost_attempts():
        world.apply(EndAttempt(vm_id=vm_id, by=LEADER))


def test_only_a_node_that_is_proven_off_is_removed_as_lost() -> None:
    world = LossWorld()
    world.running(disks=(ROOT,))
    assert "is connected" in str(world.refused(remove(world)))
    world.apply(SetNodeState(node_id=world.node_id, state=NodeState.SILENT, by=LEADER))
    assert "novacron node confirm-off n1" in str(world.refused(remove(world)))
    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    plain = world.refused(RemoveNode(node_id=world.node_id, by=USER))
    assert "novacron node rm --lost n1" in str(plain)
    world.apply(remove(world))
    assert clear(world) == 1
    assert world.state.get(Node, world.node_id) is None


def test_vms_that_still_start_elsewhere_are_waited_for() -> None:
    world = LossWorld()
    vm_id = world.running(disks=(DATA,))
    lose(world)
    assert "web-1" in str(refusal := world.refused(remove(world)))
    assert "waiting to restart on other nodes" in str(refusal)
    world.act(vm_id, VmAction.STOP)
    world.apply(remove(world))
    clear(world)
    vm = world.vm(vm_id)
    assert (vm.spec.power, vm.status.attempt) == (Power.STOPPED, None)
    assert vm.status.node in (world.other, world.third)


def test_a_stopped_vm_goes_to_no_node_that_may_still_have_its_domain() -> None:
    """As long as that is pending, the VM starts nowhere, and its own node does not clean up."""
    world = LossWorld()
    vm_id = world.running(disks=(DATA,))
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, ObservedPower.STOPPED)
    vm = world.vm(vm_id)
    pending, fits = sorted((world.other, world.third))
    lost, world.node_id = world.node_id, fits
    world.running("busy")
    world.node_id = lost
    left = Leftover(node=pending, generation=0)
    status = replace(vm.status, leftovers=(left,))
    world.state.put(replace(vm, status=status), world.state.revision + 1)
    lose(world)
    world.apply(remove(world))
    clear(world)
    assert world.vm(vm_id).status.node == fits


def test_a_vm_that_was_to_wait_for_the_node_runs_elsewhere() -> None:
    world = LossWorld()
    vm_id = world.running(disks=(DATA,), ha=WAITS)
    lose(world)
    world.apply(remove(world))
    clear(world)
    assert vm_id in world.state.vm_ids_to_start()


def test_no_vm_goes_on_by_itself_from_a_disk_whose_newest_data_are_lost() -> None:
    world = LossWorld()
    vm_id = world.running(disks=(DATA,), ha=WAITS)
    elsewhere = FieldError("vda", DiskElsewhere.code, "disk 'data' is in /var/tmp/data.bak")
    world.report(vm_id, ObservedPower.RUNNING, differences=(elsewhere,))
    lose(world)
    world.apply(remove(world))
    clear(world)
    assert world.vm(vm_id).status.node in (world.other, world.third)
    assert not world.state.vm_ids_to_start()


def test_removing_a_lost_node_deletes_its_vms_and_keeps_shared_files() -> None:
    world = LossWorld()
    local, mixed = world.running(disks=(ROOT,)), world.running("db-1", disks=(ROOT, DATA))
    lose(world)
    volumes = [
        Volume(id=f"volume-{pool}", name=pool, created_at=BORN, updated_at=BORN, size_gib=1)
        for pool in ("default", "shared")
    ]
    for volume in volumes:
        bound = replace(volume, pool=volume.name, node=world.node_id, files=("a",))
        world.state.put(bound, 99)
    world.apply(remove(world))
    clear(world)
    assert local not in world.state.vms
    assert mixed not in world.state.vms
    kept = [
        entry.data["files"]
        for entry in world.state.history.values()
        if isinstance(entry, Event) and entry.kind == "vm.files_kept"
    ]
    assert kept == [[f"volume '{mixed}-data.qcow2' in pool 'shared' stays: other nodes share it"]]
    (left,) = world.state.volumes.values()
    assert (left.record.name, left.record.node) == ("shared", min(world.other, world.third))


def test_removing_a_lost_node_with_protected_vms_or_volumes_is_refused() -> None:
    world = LossWorld()
    vm_id = world.running(disks=(ROOT,))
    lose(world)
    world.apply(ChangeVm(vm_id=vm_id, patch=VmPatch(protected=True), by=USER))
    assert "novacron vm unprotect" in str(world.refused(remove(world)))
    world.apply(ChangeVm(vm_id=vm_id, patch=VmPatch(protected=False), by=USER))
    volume = Volume(
        id="volume-1",
        name="orders",
        created_at=BORN,
        updated_at=BORN,
        size_gib=1,
        pool="default",
        node=world.node_id,
        protected=True,
    )
    world.state.put(volume, 99)
    assert "novacron volume unprotect" in str(world.refused(remove(world)))
    vm = world.vm(vm_id)
    disks = (*vm.spec.disks, DiskSpec(name="orders", size_gib=1, volume=volume.id))
    world.state.put(replace(vm, spec=replace(vm.spec, disks=disks)), 99)
    world.state.put(volume := replace(volume, vm=vm_id, disk="orders"), 99)
    assert "novacron volume unprotect" in str(world.refused(remove(world)))
    world.state.put(replace(volume, protected=False), 100)
    world.apply(remove(world))


def test_files_of_deleted_vms_are_forgotten_with_the_node() -> None:
    world = LossWorld()
    vm_id = world.running(disks=(ROOT, DATA))
    world.lose()
    world.delete(vm_id)
    world.apply(remove(world))
    clear(world)
    assert [each.node for each in world.vm(vm_id).status.leftovers] == [world.other]
    world.clean(vm_id, world.other)
    assert vm_id not in world.state.vms


def test_hundreds_of_vms_are_cleared_in_steps_that_fit() -> None:
    world = LossWorld()
    vm_ids = [world.running(f"vm{number}", disks=(ROOT,)) for number in range(200)]
    lose(world)
    world.apply(remove(world))
    revisions, steps = [], 0
    while True:
        before = world.state.last_seq
        more = world.apply(ClearLostNode(node_id=world.node_id, by=LEADER))
        gone = sum(vm_id not in world.state.vms for vm_id in vm_ids)
        revisions.append(gone)
        steps += 1
        assert world.state.last_seq - before < GROUP_WRITES_MAX // 2
        if not more:
            break
    assert steps > 3
    assert revisions == sorted(revisions)
    assert revisions[-1] == len(vm_ids)


def test_a_node_that_has_joined_again_is_kept() -> None:
    world = LossWorld()
    world.running(disks=(ROOT,))
    lose(world)
    world.apply(remove(world))
    node = world.node()
    world.state.put(replace(node, boot_id="boot-2"), 99)
    assert clear(world) == 1
    assert not world.node().lost


@pytest.mark.parametrize("ready", [True, False])
def test_a_stopped_vm_needs_a_node_that_has_its_pool(*, ready: bool) -> None:
    world = LossWorld()
    world.running(disks=(DiskSpec(name="data", size_gib=1, pool="shared"),), ha=WAITS)
    lose(world)
    if ready:
        world.apply(remove(world))
        return
    for node_id in (world.other, world.third):
        world.apply(SetNodeState(node_id=node_id, state=NodeState.SILENT, by=LEADER))
    assert "no connected node has the shared pools" in str(world.refused(remove(world)))


def test_a_vm_whose_disks_follow_from_a_backup_waits_for_its_node() -> None:
    world = LossWorld()
    vm_id = world.running(disks=(DATA,))
    vm = world.vm(vm_id)
    assert not loss_blocker(vm, world.node())
    before = DisksBefore(disks=vm.spec.disks, state=vm.disks)
    state = replace(vm.disks, change=1, lazy=("data",))
    world.state.put(replace(vm, disks=state, disks_before=before), world.state.revision + 1)

    assert "only that node knows" in loss_blocker(world.vm(vm_id), world.node())
    lose(world)
    assert "restore the backup as a new VM" in str(world.refused(remove(world)))


def test_a_vm_goes_to_no_node_that_is_cordoned() -> None:
    world = LossWorld()
    vm_id = world.running(disks=(DATA,), ha=WAITS)
    lose(world)
    for node_id in (world.other, world.third):
        world.apply(SetCordon(node_id=node_id, cordoned=True, reason="new fans", by=USER))
    assert "uncordon a node" in str(world.refused(remove(world)))
    world.apply(SetCordon(node_id=world.third, cordoned=False, reason="", by=USER))
    world.apply(remove(world))
    clear(world)
    assert world.vm(vm_id).status.node == world.third
