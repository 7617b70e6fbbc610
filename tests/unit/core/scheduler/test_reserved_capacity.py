"""Tests that room which a rebalancing holds goes to its VM, and to no other."""

from __future__ import annotations

from typing import Any, cast

import pytest
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.attempts import EndAttempt
from controlplane.reconcilers.node.lost_vms import RestartLostVms
from controlplane.reconcilers.placement.capacity import Capacity, DoesNotFit
from controlplane.reconcilers.placement.placement import PlaceVms
from controlplane.reconcilers.placement.starts import PermitStarts
from controlplane.reconcilers.placement.unpinned_vms import SeekOtherNodes
from controlplane.scheduler.evacuation import plan_restarts
from controlplane.scheduler.request import SchedulerSettings
from controlplane.scheduler.reserved_capacity import capacity_for
from controlplane.scheduler.snapshot import build_snapshot
from shared.derived.states import VmAction
from shared.derived.vm_properties import keeps_reservation
from shared.model import ObservedPower, Operation
from shared.runtime.executor import inline
from tests.worlds.commands import unpinned_vms
from tests.worlds.core.loss_world import DATA
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import LEADER
from tests.worlds.scheduler import balance, balance_cases, cluster_text
from tests.worlds.scheduler.reserved_capacity import run_for

GIB = 1024


class World(unpinned_vms.World):
    """Three nodes of 16 GiB, and the loops of a leader that place VMs."""

    def __init__(self) -> None:
        super().__init__()
        self.elect()

    def elect(self) -> None:
        this = cast(Any, self)
        self.capacity = Capacity(self.state, this, SchedulerSettings())
        parts = term_parts(
            applier=this,
            state=self.state,
            sessions=this,
            ids=self.ids,
            clock=this.clock,
            offload=inline,
        )
        self.places = PlaceVms(parts, self.capacity, this)
        self.others = SeekOtherNodes(parts, self.capacity)
        self.starts = PermitStarts(parts, self.capacity, self.others)
        self.restarts = RestartLostVms(parts, self.capacity)

    def placement(self, *_: object) -> None:
        """Count nothing."""

    async def settle(self) -> None:
        for _ in range(2):
            await self.places.reconcile()
            await self.restarts.reconcile()
            await self.passes(1)

    def run_on(self, node_id: str, name: str, gib: int) -> str:
        self.node_id, before = node_id, self.node_id
        vm_id = self.running(name, memory_mib=gib * GIB, disks=(replace(DATA, size_gib=1),))
        self.node_id = before
        return vm_id

    def waiting(self, name: str, gib: int) -> str:
        return self.create(name, memory_mib=gib * GIB, disks=(replace(DATA, size_gib=1),))[0]

    def stop(self, vm_id: str) -> None:
        self.node_id, before = self.vm(vm_id).status.node or "", self.node_id
        self.act(vm_id, VmAction.STOP)
        self.report(vm_id, ObservedPower.STOPPED)
        self.node_id = before

    def hold(self, vm_id: str, node_id: str) -> None:
        self.state.put(run_for(vm_id, node_id), self.state.revision + 1)

    def draft(self) -> Transaction:
        return Transaction(self.state, self.ids, self.clock.now())

    def fill_others(self) -> tuple[str, str]:
        return self.run_on(self.other, "full-2", 15), self.run_on(self.third, "full-3", 15)


@pytest.mark.parametrize("new_leader", [False, True])
async def test_freed_room_goes_to_its_vm_and_not_to_an_older_one(new_leader: bool) -> None:
    world = World()
    world.fill_others()
    leaving = [world.run_on(world.node_id, f"leaves-{n}", 7) for n in range(2)]
    small, big = world.waiting("small", 6), world.waiting("big", 12)
    world.hold(big, world.node_id)
    if new_leader:
        world.elect()

    for vm_id in leaving:
        await world.settle()
        assert world.vm(big).status.node is None
        world.stop(vm_id)
    await world.settle()

    assert (world.vm(big).status.node, world.vm(small).status.node) == (world.node_id, None)
    nodes = [stored.record for stored in world.state.nodes.values()]
    vms = [stored.record for stored in world.state.vms.values()]
    assert world.capacity.current().nodes == build_snapshot(nodes, vms, SchedulerSettings()).nodes


@pytest.mark.parametrize("end", ["run", "stop", "delete"])
async def test_others_get_the_room_at_once_when_it_is_no_longer_held(end: str) -> None:
    world = World()
    world.fill_others()
    world.run_on(world.node_id, "stays", 7)
    small, big = world.waiting("small", 6), world.waiting("big", 12)
    world.hold(big, world.node_id)
    await world.settle()
    world.equip(world.node_id)  # A new report of the node changes nothing.
    await world.settle()
    assert world.vm(small).status.node is None

    if end == "run":
        world.state.remove(Operation, "op-run")
    elif end == "stop":
        world.act(big, VmAction.STOP)
    else:
        world.delete(big)
    await world.settle()

    assert world.vm(small).status.node == world.node_id


@pytest.mark.parametrize("check", ["check", "check_move", "check_cold"])
def test_the_transaction_that_names_the_node_refuses_others_already(check: str) -> None:
    world = World()
    big = world.waiting("big", 12)
    other = world.waiting("small", 6) if check == "check" else world.run_on(world.other, "small", 6)
    transaction = world.draft()
    getattr(world.capacity, check)(transaction, world.vm(other), world.node_id)

    transaction.put(run_for(big, world.node_id))

    with pytest.raises(DoesNotFit, match="a rebalancing reserves capacity there"):
        getattr(world.capacity, check)(transaction, world.vm(other), world.node_id)
    world.capacity.check(transaction, world.vm(big), world.node_id)


def test_vms_of_the_node_may_leave_it_and_start_again_there() -> None:
    world = World()
    here = world.run_on(world.node_id, "here", 7)
    world.hold(world.waiting("big", 12), world.node_id)

    world.capacity.check_move(world.draft(), world.vm(here), world.other)
    world.report(here, ObservedPower.CRASHED)
    world.capacity.check(world.draft(), world.vm(here), world.node_id)


@pytest.mark.parametrize("elsewhere", [False, True])
async def test_a_bound_vm_starts_as_soon_as_its_room_is_free(elsewhere: bool) -> None:
    world = World()
    big = world.run_on(world.node_id, "big", 12)
    world.stop(big)
    here, (there, _) = world.run_on(world.node_id, "here", 15), world.fill_others()
    world.act(big, VmAction.START)
    small, node_id = world.waiting("small", 6), world.other if elsewhere else world.node_id
    await world.settle()
    world.hold(big, node_id)
    await world.settle()
    assert not keeps_reservation(world.vm(big))

    world.stop(there if elsewhere else here)
    await world.settle()

    assert (world.vm(big).status.node, keeps_reservation(world.vm(big))) == (node_id, True)
    assert world.vm(small).status.node is None


@pytest.mark.parametrize(("third_gib", "takes_it"), [(9, False), (15, True)])
async def test_a_vm_of_a_lost_node_takes_the_room_if_there_is_no_other(
    third_gib: int, takes_it: bool
) -> None:
    world = World()
    lost = world.run_on(world.node_id, "lost", 6)
    world.run_on(world.other, "leaves", 7)
    world.run_on(world.third, "third", third_gib)
    world.hold(world.waiting("big", 12), world.other)

    world.lose()
    for vm_id in world.state.lost_attempts():
        world.apply(EndAttempt(vm_id=vm_id, by=LEADER))
    await world.settle()

    status = world.vm(lost).status
    assert status.node == (world.other if takes_it else world.third)
    assert status.attempt is not None
    assert status.attempt.node == status.node


def test_vms_of_a_lost_node_that_must_run_together_take_the_room_too() -> None:
    nodes = [balance.node(name, 32) for name in "abc"]
    pair = [balance.vm(name, "a", 6, **{"with": "g!"}) for name in ("p0", "p1")]
    big = cluster_text.make_vm("big", vcpus="1", memory=str(24 * 1024))
    others = [balance.vm("b0", "b", 12), balance.vm("c0", "c", 22), big]
    planner = balance_cases.situation_of(nodes, [*pair, *others]).planner
    planner.hold(capacity_for(big, None, "node-b"))

    restarts = plan_restarts(planner, [(vm, nodes[0]) for vm in pair])

    assert [each.placement.node for each in restarts] == ["node-b", "node-b"]
