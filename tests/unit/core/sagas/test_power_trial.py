"""Tests the saga that proves a node's power devices by switching the node off."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import SetCordon
from controlplane.commands.node.power_trial import RequestPowerTest
from controlplane.power.device_groups import Action, Answer
from controlplane.power.port import NoteSwitched, note_nothing
from controlplane.sagas.power_trial import POWER_TESTING
from shared.errors import LeadershipLost, StateConflict
from shared.model import Node, Operation, OperationState
from shared.parts.node_power import PowerDevice
from tests.worlds.core.fence_world import POWER, Devices, FenceWorld
from tests.worlds.core.world import USER

pytestmark = pytest.mark.virtual_clock


class Cables(Devices):
    """Devices that switch the nodes in ``ends``, all of which fall silent 10 s later."""

    def __init__(self, world: FenceWorld, ends: list[str]) -> None:
        super().__init__()
        self.world = world
        self.ends = ends

    async def off(
        self, node: Node, known: Collection[str] = (), note: NoteSwitched = note_nothing
    ) -> None:
        await super().off(node, known, note)
        loop = asyncio.get_running_loop()
        for end in self.ends:
            loop.call_later(10, self.world.fall_silent, end)
        self.ends = []


class SlowCables(Cables):
    """Devices that carry out their first "off" after 100 s; its caller gives up, or dies."""

    def __init__(self, world: World, *, leader_dies: bool) -> None:
        super().__init__(world, [world.tested])
        self.leader_dies = leader_dies

    async def ask(self, node: Node, device: PowerDevice, action: Action) -> Answer:
        if action is not Action.OFF or self.calls:
            return await super().ask(node, device, action)
        self.calls.append("off")
        asyncio.get_running_loop().call_later(100, setattr, self, "is_on", False)
        if self.leader_dies:
            raise LeadershipLost("died during the call")
        await asyncio.sleep(60)
        return Answer(why="timed out")


class World(FenceWorld):
    """The cordoned, empty node ``n2``, with devices that switch the nodes in ``ends``."""

    def __init__(self, *ends: int) -> None:
        super().__init__()
        self.tested = self.others[0]
        self.devices = Cables(self, [self.others[end] for end in ends])
        self.put_node(replace(self.node(self.tested), power=POWER))
        self.commit(SetCordon(node_id=self.tested, cordoned=True, reason="", by=USER))

    async def test(self) -> Operation:
        steps, no_return = POWER_TESTING.names, POWER_TESTING.no_return
        request = RequestPowerTest(node_id=self.tested, steps=steps, no_return=no_return, by=USER)
        return await self.play(self.commit(request), 1200)

    def is_proven(self) -> bool:
        power = self.node(self.tested).power
        return power is not None and power.proven_at is not None


def reason(ended: Operation) -> str:
    return "" if ended.error is None else ended.error.detail


async def test_a_node_is_not_tested_while_somebody_works_on_it() -> None:
    world = World()
    fans = SetCordon(
        node_id=world.tested, cordoned=True, reason="new fans", hands_off=True, by=USER
    )
    world.commit(fans)
    with pytest.raises(StateConflict, match="without --hands-off"):
        await world.test()


async def test_devices_are_proven_when_only_their_node_falls_silent() -> None:
    world = World(0)
    assert (await world.test()).state is OperationState.SUCCEEDED
    assert world.is_proven()
    assert world.devices.calls == ["off", "on"]


async def test_a_node_that_stays_connected_has_the_devices_of_another() -> None:
    world = World()
    assert "they control another machine" in reason(await world.test())
    assert not world.is_proven()
    assert world.devices.calls == ["off", "on"]


async def test_power_test_names_another_node_that_falls_silent() -> None:
    world = World(0, 2)
    assert "n4 became unreachable during the test" in reason(await world.test())
    assert not world.is_proven()
    assert world.devices.calls[-1] == "on"


async def test_devices_that_fail_leave_the_node_on() -> None:
    world = World(0)
    world.devices.fault = "wrong password"
    ended = await world.test()
    assert (ended.state, world.devices.calls) == (OperationState.FAILED, [])
    assert "wrong password" in reason(ended)


@pytest.mark.parametrize("leader_dies", [False, True])
async def test_node_is_switched_on_after_an_unconfirmed_off_has_arrived(leader_dies: bool) -> None:
    world = World()
    world.devices = SlowCables(world, leader_dies=leader_dies)
    await world.test()
    await asyncio.sleep(100)
    assert (world.devices.is_on, world.is_proven()) == (True, leader_dies)


async def test_a_node_that_cannot_be_switched_on_again_is_named() -> None:
    world = World(0)

    async def breaks() -> None:
        await world.devices.called["off"].wait()
        world.devices.fault = "no answer"

    broken = asyncio.ensure_future(breaks())
    ended = await world.test()
    await broken
    assert ended.state is OperationState.FAILED
    assert "power it on manually" in ended.notes[0]


async def test_a_device_that_says_off_of_a_connected_node_is_not_tested() -> None:
    world = World(0)
    world.devices.is_foreign = True
    assert "n2 is connected, but its devices report it as off" in reason(await world.test())
    assert world.devices.calls == []


async def test_the_leaders_own_machine_is_never_switched_off() -> None:
    world = World(0)
    world.put_node(replace(world.node(world.tested), boot_id="boot-of-leader"))
    assert "leader runs on the machine" in reason(await world.test())
    assert world.devices.calls == []
