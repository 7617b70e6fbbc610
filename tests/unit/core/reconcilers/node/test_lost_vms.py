"""Tests how the VMs of a dead node come to other nodes, of which some refuse them."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any, cast

import pytest
from msgspec.structs import replace

from controlplane.commands.transaction import Command
from controlplane.commands.vm.attempts import EndAttempt
from controlplane.reconcilers.node.lost_vms import RestartLostVms
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.scheduler.request import SchedulerSettings
from shared.errors import FieldError
from shared.messages.queries import DestinationCheck, Query
from shared.model import ObservedPower
from shared.parts.node_power import NodeLossSettings
from shared.records.cluster import Cluster
from shared.runtime.codec import pack
from shared.runtime.executor import inline
from tests.worlds.core.loss_world import DATA, POOLS, LossWorld
from tests.worlds.core.term_parts import term_parts
from tests.worlds.core.world import BORN, CELL, INVENTORY, LEADER

SLOW_S = 8.0


class World(LossWorld):
    """Seven nodes, each of which refuses one VM after a while. One VM starts at a time."""

    def __init__(self) -> None:
        super().__init__()
        self.refused = ""
        for number in range(4, 8):
            node_id = self.join(f"n{number}", "boot-9")
            inventory = replace(INVENTORY, pools=POOLS)
            self.state.put(replace(self.node(node_id), inventory=inventory), 5)
        settings = NodeLossSettings(restarts_at_once=1)
        cluster = Cluster(id="cluster-1", cell=CELL, epoch=1, created_at=BORN, node_loss=settings)
        self.state.put(cluster, 6)

    def trusts(self, node_id: str) -> bool:
        return True

    def on_trust_change(self, observer: object) -> None:
        """No node connects or leaves."""

    async def submit(self, command: Command[Any]) -> Any:
        return self.apply(command)

    async def ask(self, node_id: str, query: Query) -> bytes:
        if query.vm_id != self.refused:
            return pack(DestinationCheck(blockers=()))
        self.clock.at += timedelta(seconds=SLOW_S)
        silent = FieldError("", "pool_silent", "the pool does not answer")
        return pack(DestinationCheck(blockers=(silent,)))


def reconciler(world: World) -> RestartLostVms:
    this = cast(Any, world)
    capacity = Capacity(world.state, this, SchedulerSettings())
    return RestartLostVms(
        term_parts(
            applier=this,
            state=world.state,
            sessions=this,
            ids=world.ids,
            clock=this.clock,
            offload=inline,
        ),
        capacity,
    )


async def test_a_vm_that_every_node_refuses_holds_up_no_other() -> None:
    world = World()
    world.refused = world.running("old", disks=(DATA,))
    other = world.running("young", disks=(DATA,))
    world.lose()
    for vm_id in world.state.lost_attempts():
        world.apply(EndAttempt(vm_id=vm_id, by=LEADER))
    restarts = reconciler(world)
    for _ in range(60):
        await restarts.reconcile()
        world.clock.at += timedelta(seconds=1)
    assert world.vm(other).status.node != world.node_id


@pytest.mark.virtual_clock
async def test_vms_are_released_once_all_attempts_have_ended_without_waiting_for_a_period() -> None:
    world = World()
    first, second = (world.running(name, disks=(DATA,)) for name in ("first", "second"))
    running = asyncio.ensure_future(reconciler(world).run())
    await asyncio.sleep(0.1)
    world.lose()

    world.apply(EndAttempt(vm_id=second, by=LEADER))
    await asyncio.sleep(0.1)
    assert world.vm(second).status.node == world.node_id

    world.apply(EndAttempt(vm_id=first, by=LEADER))
    await asyncio.sleep(0.1)
    assert world.vm(first).status.node != world.node_id
    assert world.vm(second).status.node == world.node_id

    world.node_id, lost = world.vm(first).status.node or "", world.node_id
    world.permit(first)
    world.report(first, ObservedPower.RUNNING)
    await asyncio.sleep(0.1)
    assert world.vm(second).status.node != lost
    running.cancel()
    await asyncio.wait({running})
