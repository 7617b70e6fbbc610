"""Tests releases of VMs that NovaCron has created: what waits, what goes along, what is kept."""

from __future__ import annotations

from msgspec.structs import replace

from controlplane.commands.node.drains import release_vm
from controlplane.commands.node.lost_nodes import ClearLostNode, RemoveLostNode
from controlplane.commands.node.node_off import ConfirmOff
from controlplane.commands.node.nodes import ReportInventory, SetNodeState
from controlplane.commands.resources.networks import CreateNetwork
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.releases import ReleaseVm, release_notes
from controlplane.scheduler.moves import loss_blocker
from controlplane.sessions.desired import desired_of
from shared.derived.problems import problem
from shared.derived.states import VmAction, vm_phase
from shared.errors import StateConflict
from shared.messages.protocol import Desired, Intent
from shared.model import (
    DiskSpec,
    NicSpec,
    NodeState,
    ObservedPower,
    Operation,
    OperationState,
    Term,
    VmPhase,
)
from shared.parts.attachments import DiskFiles
from shared.records.networks import Network
from shared.records.volumes import Volume
from tests.worlds.commands.disks import attach, id_of, made, make_volume, snapshot, volume
from tests.worlds.core.world import BORN, INVENTORY, LEADER, USER, CoreWorld

RUNNING, STOPPED = ObservedPower.RUNNING, ObservedPower.STOPPED
DISK = DiskSpec(name="root", size_gib=1)


def order(world: CoreWorld, vm_id: str) -> Desired:
    """Return what the VM's node is told."""
    stored = world.state.vms[vm_id]
    desired = desired_of(stored, world.node(), Term(1, 1), lambda node_id: node_id)
    assert desired is not None
    return desired


def release(world: CoreWorld, vm_id: str) -> str:
    return world.apply(ReleaseVm(vm_id=vm_id, by=USER))


def test_a_created_vm_leaves_once_its_node_has_released_the_domain() -> None:
    world = CoreWorld()
    vm_id = world.running(disks=(DISK,))
    operation_id = release(world, vm_id)
    assert release(world, vm_id) == operation_id, "asked twice"
    desired = order(world, vm_id)
    assert (desired.intent, desired.adopted, desired.autostart) == (Intent.RELEASE, False, True)
    assert vm_phase(world.vm(vm_id)) is VmPhase.RUNNING
    world.report(vm_id, ObservedPower.CRASHED)
    assert not world.state.vm_ids_to_start(), "nothing of ours starts it meanwhile"
    assert "it is being released" in str(_refused_action(world, vm_id))
    world.report(vm_id, ObservedPower.ABSENT, removed=True)
    assert vm_id not in world.state.vms
    assert world.ended(operation_id).state is OperationState.SUCCEEDED
    assert world.events()[-1] == "vm.released"


def _refused_action(world: CoreWorld, vm_id: str) -> Exception:
    try:
        world.act(vm_id, VmAction.STOP)
    except StateConflict as error:
        return error
    raise AssertionError("it was not refused")


def test_released_domain_of_a_stopped_vm_gets_no_autostart() -> None:
    world = CoreWorld()
    vm_id = world.running(disks=(DISK,))
    world.act(vm_id, VmAction.STOP)
    assert "it is Stopping" in str(world.refused(ReleaseVm(vm_id=vm_id, by=USER)))
    world.report(vm_id, STOPPED)
    release(world, vm_id)
    assert not order(world, vm_id).autostart


def test_a_node_that_refuses_keeps_the_vm_managed() -> None:
    world = CoreWorld()
    vm_id = world.running(disks=(DISK,))
    before = world.vm(vm_id)
    operation_id = release(world, vm_id)
    fault = problem("disk_elsewhere", "disk 'root' is in /a")
    world.report(vm_id, RUNNING, fault=fault, keeps_managed=True)
    ended = world.ended(operation_id)
    assert (ended.state, ended.error) == (OperationState.FAILED, fault)
    after = world.vm(vm_id)
    assert (after.adoption, after.spec, after.status.attempt) == (
        None,
        before.spec,
        before.status.attempt,
    )
    world.report(vm_id, ObservedPower.CRASHED)
    assert world.state.vm_ids_to_start() == [vm_id], "as before"


def test_a_fault_from_before_does_not_call_a_release_off() -> None:
    world = CoreWorld()
    vm_id = world.running(disks=(DISK,))
    release(world, vm_id)
    # Reported every few seconds, and under way when the node was told to release the VM.
    world.report(vm_id, RUNNING, fault=problem("hypervisor", "files cannot be merged"))
    assert order(world, vm_id).intent is Intent.RELEASE
    world.report(vm_id, ObservedPower.ABSENT, removed=True)
    assert vm_id not in world.state.vms


def test_refused_release_names_all_obstacles() -> None:
    world = CoreWorld()
    vm_id, _ = world.create(disks=(DISK,))
    never_ran = str(world.refused(ReleaseVm(vm_id=vm_id, by=USER)))
    assert "it is Pending" in never_ran
    other = world.running("web-2", disks=(DISK,))
    make_volume(world)
    attach(world, other)
    old = replace(INVENTORY, releases=False)
    world.apply(ReportInventory(node_id=world.node_id, inventory=old, foreign_domains=()))
    refused = str(world.refused(ReleaseVm(vm_id=other, by=USER)))
    assert "upgrade it" in refused
    assert "its disks are being changed" in refused
    assert "(vm.attach_volume) is in progress" in refused


def test_releasing_a_vm_without_a_domain_asks_to_start_it_first() -> None:
    world = CoreWorld()
    vm_id = world.running(disks=(DISK,))
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, STOPPED)
    vm = world.vm(vm_id)
    moved = replace(vm, status=replace(vm.status, attempt=None))
    world.state.put(moved, world.state.revision + 1)
    assert "start it first" in str(world.refused(ReleaseVm(vm_id=vm_id, by=USER)))


def test_released_vm_takes_its_attached_volumes_with_it() -> None:
    world = CoreWorld()
    vm_id = world.running(disks=(DISK,))
    make_volume(world)
    make_volume(world, "other")
    attach(world, vm_id)
    made(world, vm_id)
    assert "its volumes (data) leave" in " ".join(release_notes(world.state, world.vm(vm_id)))
    release(world, vm_id)
    assert volume(world).vm == vm_id, "until its node has released it"
    world.report(vm_id, ObservedPower.ABSENT, removed=True)
    assert [stored.record.name for stored in world.state.all_of(Volume)] == ["other"]


def test_address_of_a_released_vm_goes_only_to_a_vm_that_asks_for_it() -> None:
    world = CoreWorld()
    network = Network(
        id="",
        name="office",
        created_at=BORN,
        updated_at=BORN,
        bridge="br0",
        subnet="10.0.4.0/24",
        gateway="10.0.4.1",
        first="10.0.4.2",
        last="10.0.4.9",
    )
    world.apply(CreateNetwork(network=network, by=USER))
    vm_id = world.running(disks=(DISK,), nics=(NicSpec(network="office"),))
    assert world.vm(vm_id).ports[0].address == "10.0.4.2/24"
    assert any("10.0.4.2" in note for note in release_notes(world.state, world.vm(vm_id)))
    release(world, vm_id)
    world.report(vm_id, ObservedPower.ABSENT, removed=True)
    new, _ = world.create("new", nics=(NicSpec(network="office"),))
    assert world.vm(new).ports[0].address == "10.0.4.3/24"
    asks, _ = world.create("asks", nics=(NicSpec(network="office", address="10.0.4.2"),))
    assert world.vm(asks).ports[0].address == "10.0.4.2/24"


def test_vm_release_warns_of_lost_snapshots_and_the_kernel_artefact() -> None:
    world = CoreWorld()
    vm_id = world.running(disks=(DISK,))
    snapshot(world, vm_id, "before")
    made(world, vm_id)
    assert id_of(world, vm_id, "before")
    notes = " ".join(release_notes(world.state, world.vm(vm_id)))
    assert "its snapshots (before) cannot be restored any more" in notes
    assert "artefact tiny-kernel" in notes
    assert world.vm(vm_id).disks.files == (
        DiskFiles(disk="root", files=(f"{vm_id}-root.qcow2", f"{vm_id}-root+1.qcow2")),
    )


def test_drain_does_not_rebind_a_vm_that_is_being_released() -> None:
    world = CoreWorld()
    two = world.join("n2")
    vm_id = world.running(disks=(DISK,))
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, STOPPED)
    release(world, vm_id)
    transaction = Transaction(world.state, world.ids, world.clock.now())
    drain = Operation(
        id="op-1",
        kind="node.drain",
        target=world.node_id,
        state=OperationState.RUNNING,
        by="user-1",
        created_at=BORN,
        updated_at=BORN,
        deadline_at=BORN,
    )
    try:
        release_vm(vm_id, two)(transaction, drain)
    except StateConflict:
        return
    raise AssertionError("it was bound to another node while its own one released it")


def test_vm_being_released_is_not_restarted_when_its_node_is_lost() -> None:
    """The node may have released the domain just before, and libvirt may start it there again."""
    world = CoreWorld()
    world.join("n2")
    vm_id = world.running(disks=(replace(DISK, pool="shared"),))
    make_volume(world, pool="shared")
    attach(world, vm_id)
    made(world, vm_id)
    operation_id = release(world, vm_id)
    world.apply(SetNodeState(node_id=world.node_id, state=NodeState.SILENT, by=LEADER))
    world.apply(ConfirmOff(node_id=world.node_id, by=USER))
    assert loss_blocker(world.vm(vm_id), world.node())
    assert not world.state.vm_ids_to_start()
    world.apply(RemoveLostNode(node_id=world.node_id, by=USER))
    while world.apply(ClearLostNode(node_id=world.node_id, by=LEADER)):
        pass
    assert not world.state.vms
    assert not list(world.state.all_of(Volume)), "its file is a disk of the released domain"
    assert world.ended(operation_id).state is OperationState.SUCCEEDED
