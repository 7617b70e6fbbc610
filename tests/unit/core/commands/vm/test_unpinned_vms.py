"""Tests which VMs at rest may start on another node, and what their old node has to do first."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.node.node_off import RebindLostVm
from controlplane.commands.vm.attempts import EndAttempt, PermitStart
from controlplane.commands.vm.disks import GrowDisk
from controlplane.commands.vm.migration_requests import RequestMigration
from controlplane.commands.vm.unpinned_vms import ForgetUnreachableNode
from controlplane.reconcilers.placement.unpinned_vms import GIVEN_UP_FOR
from controlplane.sagas.migrate import MIGRATION
from shared.derived.problems import problem
from shared.derived.states import VmAction
from shared.derived.unpinned_vms import NODES_TRIED_MAX, is_proven_stopped, tie_to_node
from shared.derived.vm_properties import (
    AS_RECORDED,
    PLACED,
    condition,
    may_run_elsewhere,
    stopped_move_of,
)
from shared.errors import DiskLocked, StateConflict
from shared.journals.backups import BackupClaim
from shared.model import BootSpec, Condition, ObservedPower, Vm
from shared.parts.attachments import DiskState
from shared.parts.node_faults import NodeFault, NodeFaultKind
from shared.parts.node_power import NodeLoss
from shared.parts.spec_parts import Firmware, HaSpec
from tests.worlds.commands.unpinned_vms import World
from tests.worlds.core.loss_world import DATA, POOLS, ROOT
from tests.worlds.core.world import BORN, INVENTORY, LEADER, USER, no_check

LOCKED = problem(DiskLocked.code, "another guest holds the disk")


# The proof.


def test_a_guest_that_ran_and_ended_is_proven_stopped() -> None:
    world = World()
    assert is_proven_stopped(world.vm(world.stopped()))


@pytest.mark.parametrize(
    "power", [ObservedPower.FAILED, ObservedPower.ABSENT, ObservedPower.CRASHED]
)
def test_an_end_that_was_not_reported_as_one_proves_nothing(power: ObservedPower) -> None:
    world = World()
    vm_id = world.running(disks=(DATA,))
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, power, permit_used=True)
    assert not is_proven_stopped(world.vm(vm_id))


@pytest.mark.parametrize(
    "power", [ObservedPower.FAILED, ObservedPower.STOPPED, ObservedPower.CRASHED]
)
def test_a_start_that_was_never_seen_to_run_may_still_come(power: ObservedPower) -> None:
    world = World()
    vm_id, _ = world.create(disks=(DATA,))
    world.bind(vm_id)
    assert is_proven_stopped(world.vm(vm_id))
    world.permit(vm_id)
    assert not is_proven_stopped(world.vm(vm_id))
    world.report(vm_id, power)
    assert not is_proven_stopped(world.vm(vm_id))


@pytest.mark.parametrize(("lasted_s", "proven"), [(60, False), (400, True)])
def test_a_short_run_after_a_failed_start_proves_nothing(lasted_s: float, proven: bool) -> None:
    """libvirt may still hold the first start up while a second one runs and ends."""
    world = World()
    vm_id, _ = world.create(disks=(DATA,))
    world.bind(vm_id)
    world.permit(vm_id)
    world.fails_to_start(vm_id)
    world.permit(vm_id)
    world.report(vm_id, ObservedPower.RUNNING)
    world.age(seconds=lasted_s)
    world.act(vm_id, VmAction.STOP)
    world.report(vm_id, ObservedPower.STOPPED)
    assert is_proven_stopped(world.vm(vm_id)) is proven


def test_an_unknown_state_and_a_reboot_end_the_proof() -> None:
    world = World()
    unknown, running = world.stopped("unknown"), world.running("running", disks=(DATA,))
    world.report(unknown, ObservedPower.UNKNOWN)
    assert not is_proven_stopped(world.vm(unknown))
    world.join("n1", "boot-2")
    world.apply(EndAttempt(vm_id=running, by=LEADER))
    assert not is_proven_stopped(world.vm(running))


CLAIM = BackupClaim(operation="op-1", node="n1")


@pytest.mark.parametrize(
    "work",
    [
        lambda vm: {"disks": DiskState(change=1)},
        lambda vm: {"status": replace(vm.status, backup=CLAIM)},
        lambda vm: {"spec": replace(vm.spec, disks=(replace(DATA, size_gib=30),))},
    ],
    ids=["disk change", "backup", "growth"],
)
def test_work_on_the_disks_ends_the_proof_for_good(work: Callable[[Vm], dict[str, Any]]) -> None:
    world = World()
    vm_id = world.stopped()
    before = world.vm(vm_id)
    world.change(vm_id, **work(before))
    assert not is_proven_stopped(world.vm(vm_id))
    world.change(vm_id, disks=before.disks, spec=before.spec, status=before.status)
    world.report(vm_id, ObservedPower.STOPPED)
    assert not is_proven_stopped(world.vm(vm_id))


# What ties a VM to its node.


def _with(vm: Vm, kind: str) -> Vm:
    changed = Condition(type=AS_RECORDED, status=False, since=vm.created_at, message="disk vdb")
    elsewhere = problem("disk_elsewhere", "the newest data are in bak.qcow2")
    uefi = replace(vm.spec, boot=BootSpec(firmware=Firmware.UEFI))
    return {
        "changed": replace(vm, status=replace(vm.status, conditions=(changed,))),
        "elsewhere": replace(vm, status=replace(vm.status, fault=elsewhere)),
        "lazy": replace(vm, disks=DiskState(lazy=("data",))),
        "uefi": replace(vm, spec=uefi),
        "backup": replace(vm, status=replace(vm.status, backup=CLAIM)),
        "local": replace(vm, spec=replace(vm.spec, disks=(ROOT, DATA))),
    }[kind]


@pytest.mark.parametrize("kind", ["changed", "elsewhere", "lazy", "uefi", "backup", "local"])
def test_vm_with_data_only_on_its_node_cannot_start_elsewhere(kind: str) -> None:
    world = World()
    vm_id = world.started()
    assert not tie_to_node(world.vm(vm_id), world.node(), world.clock.now())
    tied = _with(world.vm(vm_id), kind)
    assert tie_to_node(tied, world.node(), world.clock.now())
    world.state.put(tied, world.state.revision + 1)
    assert isinstance(world.refused(world.rebind(vm_id)), StateConflict)


def test_an_old_agent_is_not_asked_to_let_a_vm_go() -> None:
    world = World()
    vm_id = world.started()
    world.state.put(replace(world.node(), inventory=replace(INVENTORY, pools=POOLS)), 5)
    assert "upgrade the agent" in str(world.refused(world.rebind(vm_id)))


def test_uefi_variables_are_awaited_before_a_vm_leaves() -> None:
    world = World()
    boot = BootSpec(firmware=Firmware.UEFI)
    vm_id = world.started(boot=boot)
    world.state.put(replace(world.vm(vm_id), uefi_variables=b"x"), world.state.revision + 1)
    assert "until its agent has read them" in str(world.refused(world.rebind(vm_id)))
    world.age(minutes=3)
    world.apply(world.rebind(vm_id))


# Its way to another node.


def test_a_connected_node_removes_its_domain_before_the_start_elsewhere() -> None:
    world = World()
    vm_id = world.started()
    world.apply(world.rebind(vm_id))
    assert world.vm(vm_id).status.node == world.other
    refused = world.refused(PermitStart(vm_id=vm_id, by=LEADER, check=no_check))
    assert "may still be running" in str(refused)
    world.clean(vm_id, world.node_id)
    assert world.permit(vm_id) == 2


def test_a_silent_node_keeps_what_it_may_still_start() -> None:
    world = World()
    proven, failed = world.started("proven"), world.create("failed", disks=(DATA,))[0]
    world.bind(failed)
    world.permit(failed)
    world.fails_to_start(failed)
    world.silence()
    assert "may still start it" in str(world.refused(world.rebind(failed)))
    world.apply(world.rebind(proven))
    assert not may_run_elsewhere(world.vm(proven))
    assert world.permit(proven) == 2


def test_disks_can_change_though_a_node_that_is_away_still_has_the_definition() -> None:
    world = World()
    vm_id = world.started()
    world.apply(world.rebind(vm_id))
    grow = GrowDisk(vm_id=vm_id, disk="data", size_gib=40, by=USER)
    assert "has left n1, which has not cleaned up" in str(world.refused(grow))
    world.silence()
    world.apply(ForgetUnreachableNode(vm_id=vm_id, node_id=world.node_id))
    world.apply(grow)
    assert world.vm(vm_id).status.leftovers


def test_a_node_that_falls_silent_after_a_departure_holds_up_only_unproven_vms() -> None:
    world = World()
    proven, failed = world.started("proven"), world.create("failed", disks=(DATA,))[0]
    world.bind(failed)
    world.permit(failed)
    world.fails_to_start(failed)
    for vm_id in (proven, failed):
        world.apply(world.rebind(vm_id))
        world.apply(ForgetUnreachableNode(vm_id=vm_id, node_id=world.node_id))
        assert may_run_elsewhere(world.vm(vm_id))
    world.silence()
    for vm_id in (proven, failed):
        world.apply(ForgetUnreachableNode(vm_id=vm_id, node_id=world.node_id))
    assert not may_run_elsewhere(world.vm(proven))
    assert may_run_elsewhere(world.vm(failed))


@pytest.mark.parametrize("is_off", [False, True])
def test_no_disk_is_deleted_that_the_new_nodes_guest_may_have(is_off: bool) -> None:
    """An agent that was started while a pool was away does not name that pool."""
    world = World()
    vm_id, _ = world.create(disks=(ROOT, DATA))
    world.bind(vm_id)
    inventory = replace(world.node().inventory or INVENTORY, pools=INVENTORY.pools)
    world.state.put(replace(world.node(), inventory=inventory), world.state.revision + 1)
    if is_off:
        world.lose()
        world.apply(
            RebindLostVm(
                vm_id=vm_id,
                node_id=world.node_id,
                new_node_id=world.other,
                by=LEADER,
                check=no_check,
            )
        )
    else:
        world.apply(world.rebind(vm_id))
    (left,) = world.vm(vm_id).status.leftovers
    assert left.disks == ("root",)


def test_a_start_that_nobody_heard_of_may_have_written_to_its_disks() -> None:
    """A node that is cut off goes on running what it was permitted to start."""
    world = World()
    vm_id, _ = world.create(disks=(ROOT,))
    world.bind(vm_id)
    world.permit(vm_id)
    world.lose()
    world.apply(EndAttempt(vm_id=vm_id, by=LEADER))
    request = RequestMigration(
        vm_id=vm_id, destination=None, by=USER, steps=MIGRATION.names, no_return=frozenset()
    )
    assert "its disk root is only on that node" in str(world.refused(world.rebind(vm_id)))
    assert world.apply(request) == stopped_move_of(world.vm(vm_id)), "its disk is copied"


def test_a_move_of_a_stopped_vm_has_one_step_and_no_claim() -> None:
    world = World()
    vm_id = world.stopped()

    def request(**fields: Any) -> RequestMigration:
        given = {"vm_id": vm_id, "destination": None, "by": USER}
        return RequestMigration(steps=MIGRATION.names, no_return=frozenset(), **given | fields)

    # A drain has another way for VMs that have just ended.
    assert "it must be Running" in str(world.refused(request(parent="op-drain")))
    assert "is already on 'n1'" in str(world.refused(request(destination=world.node_id)))
    operation = world.state.operations[world.apply(request())].record
    assert [step.name for step in operation.steps] == ["admit"]
    assert world.vm(vm_id).status.migration is None
    assert is_proven_stopped(world.vm(vm_id))
    assert "is already being migrated" in str(world.refused(request()))


# The search.


async def test_a_vm_goes_where_it_fits_and_stays_where_it_can() -> None:
    world = World()
    stays, moves = world.started("stays"), world.started("moves", memory_mib=12000)
    full = world.running("full", memory_mib=12000)
    assert world.vm(full).status.node == world.node_id
    await world.passes()
    assert world.permitted_on(stays) == world.node_id
    assert world.vm(moves).status.node != world.node_id
    assert not world.permitted_on(moves)
    world.clean(moves, world.node_id)
    await world.passes()
    assert world.permitted_on(moves) == world.vm(moves).status.node


async def test_a_vm_leaves_a_cordoned_node_unless_it_has_data_there_or_no_other_place() -> None:
    world = World()
    free, local = world.started("free"), world.started("local", disks=(ROOT,))
    world.cordon()
    await world.passes()
    assert world.vm(free).status.node != world.node_id
    assert world.permitted_on(local) == world.node_id

    alone = world.started("alone")
    for node_id in (world.other, world.third):
        world.cordon(node_id)
    await world.passes()
    assert world.permitted_on(alone) == world.node_id


async def test_a_silent_nodes_vm_starts_elsewhere_if_it_is_proven_stopped() -> None:
    world = World()
    proven = world.started("proven")
    waits = world.started("waits", ha=HaSpec(on_node_loss=NodeLoss.WAIT))
    local = world.started("local", disks=(ROOT,))
    world.silence()
    await world.passes()
    assert world.permitted_on(proven) in (world.other, world.third)
    for vm_id, why in ((waits, "on_node_loss"), (local, "its disk root is only on that node")):
        assert world.vm(vm_id).status.node == world.node_id
        placed = condition(world.vm(vm_id), PLACED)
        assert placed is not None
        assert why in placed.message


def _fault(kind: NodeFaultKind) -> NodeFault:
    return NodeFault(kind=kind, why="libvirt is broken", since=BORN)


async def test_a_node_that_cannot_run_guests_gets_no_start_that_others_can_have() -> None:
    world = World()
    vm_id = world.started()
    faults = (_fault(NodeFaultKind.STARTS_NO_GUESTS),)
    world.state.put(replace(world.node(), faults=faults), world.state.revision + 1)
    await world.passes()
    assert world.vm(vm_id).status.node != world.node_id
    assert may_run_elsewhere(world.vm(vm_id))


async def test_a_node_whose_libvirt_is_silent_is_as_one_that_is() -> None:
    world = World()
    proven, failed = world.started("proven"), world.create("failed", disks=(DATA,))[0]
    world.bind(failed)
    world.permit(failed)
    world.fails_to_start(failed)
    faults = (_fault(NodeFaultKind.LIBVIRT_SILENT),)
    world.state.put(replace(world.node(), faults=faults), world.state.revision + 1)
    await world.passes()
    assert world.permitted_on(proven) in (world.other, world.third)
    assert world.vm(failed).status.node == world.node_id
    placed = condition(world.vm(failed), PLACED)
    assert placed is not None
    assert "libvirt may still start it there" in placed.message


async def test_a_vm_that_no_node_can_start_tries_a_few_and_waits() -> None:
    world = World()
    for name in ("n4", "n5"):
        world.equip(world.join(name, "boot-9"))
    vm_id, _ = world.create(disks=(DATA,))
    world.bind(vm_id)
    starts: list[str] = []
    for _ in range(400):
        await world.passes(1)
        vm = world.vm(vm_id)
        for left in vm.status.leftovers:
            world.clean(vm_id, left.node)
        if node_id := world.permitted_on(vm_id):
            starts.append(node_id)
            world.fails_to_start(vm_id, node_id)
    nodes = list(dict.fromkeys(starts))
    assert len(nodes) == NODES_TRIED_MAX
    assert [starts.count(each) for each in nodes[:-1]] == [2, 2]
    # Then only its pauses grow.
    assert starts[4:] == [nodes[-1]] * len(starts[4:])
    assert 4 < len(starts) < 16
    tried = {each.node: each.count for each in world.vm(vm_id).status.failed_on}
    assert set(tried) == set(nodes)


async def test_a_locked_disk_is_no_fault_of_the_node() -> None:
    world = World()
    vm_id = world.started()
    for _ in range(4):
        await world.passes(1)
        if world.permitted_on(vm_id):
            world.report(vm_id, ObservedPower.FAILED, fault=LOCKED)
        world.age(seconds=10)
    assert not world.vm(vm_id).status.failed_on


async def test_a_node_that_lacks_the_disks_does_not_get_the_vm() -> None:
    world = World()
    vm_id = world.started()
    world.blockers = dict.fromkeys((world.other, world.third), "disk data is not in pool shared")
    world.silence()
    await world.passes(5)
    assert world.vm(vm_id).status.node == world.node_id
    placed = condition(world.vm(vm_id), PLACED)
    assert placed is not None
    assert "is not in pool shared" in placed.message
    world.blockers.clear()
    world.age(seconds=GIVEN_UP_FOR / timedelta(seconds=1))
    await world.passes()
    assert world.vm(vm_id).status.node != world.node_id
