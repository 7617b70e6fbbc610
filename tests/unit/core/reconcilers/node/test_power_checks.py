"""Tests when a replica asks the power devices of nodes, and what it records."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.commands.node.nodes import SetNodeState
from controlplane.commands.node.power import NotePowerCheck, SetPower
from controlplane.power.agents import identity
from controlplane.power.port import NoPowerDevices, PowerFailed
from controlplane.reconcilers.node import power_checks
from controlplane.reconcilers.node.power_checks import CheckPowerDevices
from shared.errors import HypervisorError, NodeUnreachable
from shared.messages.queries import Query
from shared.model import Node, NodeState
from shared.parts.node_power import NodePower
from tests.worlds.core.world import LEADER, USER, CoreWorld
from tests.worlds.samples.power import IPMI, heard

pytestmark = pytest.mark.virtual_clock


class Switch(NoPowerDevices):
    """Answers for the nodes that are not in ``broken``; devices of those in ``off`` say "off"."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.broken: set[str] = set()
        self.off_ones: set[str] = set()

    async def status(self, node: Node) -> Mapping[str, bool]:
        self.asked.append(node.name)
        if node.name in self.broken:
            raise PowerFailed("wrong password")
        assert node.power is not None
        return {identity(each): node.name not in self.off_ones for each in node.power.devices}


class Checked:
    """A replica's checks in a world with power devices on ``count`` nodes, which have answered."""

    def __init__(self, count: int, *, is_online: bool = True) -> None:
        self.world = CoreWorld()
        self.switch = Switch()
        self.written: list[Any] = []
        self.is_agent_alive = True
        for number in range(1, count + 1):
            node_id = self.set_device(f"n{number}")
            if is_online:
                self.put_power(node_id, heard(*self.power(node_id).devices))
        self.checks = self.new_checks()

    def new_checks(self, replica: str = "r1") -> CheckPowerDevices:
        """Return the checks of a replica that has just started."""
        checks = CheckPowerDevices(
            replica,
            self.world.state,
            self.switch,
            self.execute,
            lambda: ("r1", "r2"),
            self.world.clock,
            random.Random(1),
            self.ask,
        )
        checks._spread()
        return checks

    def set_device(self, name: str, address: str = "") -> str:
        node_id = self.world.join(name)
        device = replace(IPMI, address=address or f"bmc-{name}")
        self.world.apply(SetPower(node_id=node_id, devices=(device,), by=USER))
        return node_id

    def power(self, node_id: str) -> NodePower:
        power = self.world.node(node_id).power
        assert power is not None
        return power

    def put_power(self, node_id: str, power: NodePower) -> None:
        node = replace(self.world.node(node_id), power=power)
        self.world.state.put(node, self.world.state.revision + 1)

    def set_state(self, node_id: str, state: NodeState) -> None:
        self.world.clock.at += power_checks.PERIOD_AFTER_FAILURE / 60
        self.world.apply(SetNodeState(node_id=node_id, state=state, by=LEADER))

    async def execute(self, command: Any) -> Any:
        self.written.append(command)
        return self.world.apply(command)

    async def ask(self, node_id: str, query: Query) -> bytes:
        if not self.is_agent_alive:
            raise NodeUnreachable("it did not answer")
        raise HypervisorError("libvirt is away, but the agent answers")

    async def look(self) -> list[str]:
        """Check all that is due, and return the names of the nodes that were asked."""
        self.switch.asked.clear()
        for node in self.checks._due():
            await self.checks._check(node)
        return list(self.switch.asked)

    async def look_later(self) -> list[str]:
        self.world.clock.at += power_checks.PERIOD_AFTER_FAILURE
        return await self.look()


async def test_first_checks_are_spread_over_the_period() -> None:
    checked = Checked(20)
    rounds = []
    for _ in range(40):
        rounds.append(await checked.look())
        checked.world.clock.at += power_checks.PERIOD / 40
    rounds.append(await checked.look())
    assert {name for names in rounds for name in names} == {f"n{n}" for n in range(1, 21)}
    assert max(map(len, rounds)) <= power_checks.AT_ONCE_MAX
    assert checked.written == []


async def test_changed_devices_are_asked_at_once() -> None:
    checked = Checked(5)
    assert await checked.look() == []
    checked.set_device("n3", "another")
    assert await checked.look() == ["n3"]
    assert await checked.look() == []


async def test_a_fault_is_recorded_once_and_asked_again_soon() -> None:
    checked = Checked(0)
    checked.switch.broken.add("n1")
    node_id = checked.set_device("n1")
    assert await checked.look() == ["n1"]
    assert [type(each) for each in checked.written] == [NotePowerCheck]

    assert await checked.look_later() == ["n1"]
    assert len(checked.written) == 1

    checked.switch.broken.clear()
    assert await checked.look_later() == ["n1"]
    assert checked.power(node_id).faults == ()
    assert checked.power(node_id).says_on is True
    assert await checked.look_later() == []


async def test_devices_that_never_answered_are_asked_after_an_upgrade() -> None:
    checked = Checked(20, is_online=False)
    rounds = [await checked.look() for _ in range(4)]
    assert sorted(name for names in rounds for name in names) == sorted(
        f"n{n}" for n in range(1, 21)
    )
    assert max(map(len, rounds)) <= power_checks.UNCONFIRMED_AT_ONCE_MAX
    assert all(checked.power(node_id).can_fence for node_id in checked.world.state.nodes)

    checked.checks = checked.new_checks("r2")
    assert await checked.look() == []


async def test_a_device_is_asked_when_its_node_connects() -> None:
    checked = Checked(0)
    node_id = checked.set_device("n1")
    checked.set_state(node_id, NodeState.SILENT)
    checked.switch.off_ones.add("n1")
    assert await checked.look() == ["n1"]
    assert checked.power(node_id).says_on is None, "the node may be off"

    checked.switch.off_ones.clear()
    checked.set_state(node_id, NodeState.READY)
    assert await checked.look() == ["n1"]
    assert checked.power(node_id).says_on is True


async def test_a_machine_that_has_booted_may_have_another_plug() -> None:
    checked = Checked(1)
    assert await checked.look() == []
    node_id = next(iter(checked.world.state.nodes))
    checked.switch.off_ones.add("n1")
    checked.set_state(node_id, NodeState.SILENT)
    checked.set_state(node_id, NodeState.READY)
    assert await checked.look() == [], "only its network was away"

    checked.set_state(node_id, NodeState.SILENT)
    node = replace(checked.world.node(node_id), boot_id="boot-2")
    checked.world.state.put(node, checked.world.state.revision + 1)
    assert await checked.look() == []
    checked.set_state(node_id, NodeState.READY)
    assert await checked.look() == ["n1"]
    assert checked.power(node_id).says_on is False


async def test_an_off_of_a_connected_node_is_a_finding_until_it_says_on() -> None:
    checked = Checked(1)
    node_id = next(iter(checked.world.state.nodes))
    checked.switch.off_ones.add("n1")
    checked.world.clock.at += power_checks.PERIOD
    assert await checked.look() == ["n1"]
    assert checked.power(node_id).says_on is False
    assert checked.world.events()[-1] == "node.power_says_off"

    assert await checked.look_later() == ["n1"]
    assert len(checked.written) == 1
    checked.switch.off_ones.clear()
    assert await checked.look_later() == ["n1"]
    assert checked.power(node_id).can_fence


@pytest.mark.parametrize("notices", ["no answer", "silence", "a new boot"])
async def test_a_machine_that_has_just_died_keeps_its_proof(notices: str) -> None:
    checked = Checked(1)
    node_id = next(iter(checked.world.state.nodes))
    checked.switch.off_ones.add("n1")
    checked.world.clock.at += power_checks.PERIOD
    checking = asyncio.ensure_future(checked.look())
    await asyncio.sleep(power_checks.STILL_ONLINE_S / 2)
    if notices == "no answer":
        checked.is_agent_alive = False
    elif notices == "silence":
        checked.set_state(node_id, NodeState.SILENT)
    else:
        node = replace(checked.world.node(node_id), boot_id="boot-2")
        checked.world.state.put(node, checked.world.state.revision + 1)
    assert await checking == ["n1"]
    assert checked.power(node_id).says_on is True
