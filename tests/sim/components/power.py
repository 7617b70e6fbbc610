"""The power devices of all nodes, with their faults, and the port through which replicas ask them.

A device carries out each command that it has received, even if the replica that sent it has died.
"""

from __future__ import annotations

import asyncio
import enum
import random
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.power.device_groups import Action, Answer, DeviceGroups
from controlplane.power.port import PowerFailed
from shared.model import Node
from shared.parts.node_power import NodePower, PowerDevice
from tests.sim.components.process import Process, never_mind, outside
from tests.sim.observers.events import SaidOff

if TYPE_CHECKING:
    from tests.sim.cluster import SimCluster
    from tests.sim.components.node import SimNode

T = TypeVar("T")

# A management controller answers in a second; a supply needs some to be empty.
SWITCH_S = (0.5, 6.0)
# Longer than a leader waits for the devices, or nearly so.
SLOW_S = (60.0, 200.0)
HANGS_S = 900.0
FAILS_SHARE = 0.5


class DeviceFault(enum.Enum):
    HANGS = "hangs"
    SLOW = "slow"
    REFUSES = "refuses the password"
    FAILS = "fails now and then"
    LIES = "says off, and the node runs"
    SWITCHES_ANOTHER = "switches another node"
    LOST_TOO = "has its power from the node"
    OF_A_SPARE = "belongs to a spare machine, which is off"


class GivePower(Struct, frozen=True):
    """Records a power device for a node."""

    node_id: str
    on_again: bool = True

    def decide(self, transaction: Transaction) -> None:
        node = transaction.node(self.node_id)
        device = PowerDevice(agent="fence_virsh", address="devices", plug=node.name)
        power = NodePower(devices=(device,), on_again=self.on_again)
        transaction.put(replace(node, power=power))


class PowerDevices:
    """``faults`` has the fault of each node's devices, by the node's name.

    A device that belongs to a spare machine reports the power of that one, and switches it.
    """

    def __init__(self, cluster: SimCluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self.faults: dict[str, DeviceFault] = {}
        self._spares_on: set[str] = set()

    def correct_wires(self) -> None:
        """Let each device switch its own node: people notice when another one goes dark."""
        for name, fault in list(self.faults.items()):
            if fault is DeviceFault.SWITCHES_ANOTHER:
                del self.faults[name]

    async def off(self, name: str) -> None:
        self._cluster.trace.note(f"the power device of {name} is asked for off")
        fault = await self._ask(name)
        if fault is DeviceFault.OF_A_SPARE:
            self._spares_on.discard(name)
            return
        node = self._cluster.nodes[name]
        switched = self._switched(name)
        if fault is not DeviceFault.LIES and switched.powered:
            switched.lose_power()
        self._cluster.observe(SaidOff(name, node.libvirtd.boot_id, is_lie=node.powered))

    async def on(self, name: str) -> None:
        if await self._ask(name) is DeviceFault.OF_A_SPARE:
            self._cluster.trace.note(f"the spare machine behind the device of {name} is on")
            self._spares_on.add(name)
            return
        node = self._switched(name)
        if not node.powered:
            node.boot()

    async def status(self, name: str) -> bool:
        """Return whether a device says that its machine is on."""
        if await self._ask(name) is DeviceFault.OF_A_SPARE:
            return name in self._spares_on
        return self._switched(name).powered

    async def _ask(self, name: str) -> DeviceFault | None:
        """Let a command take its time, and return the fault with which it is carried out."""
        fault = self.faults.get(name)
        if fault is DeviceFault.HANGS:
            await asyncio.sleep(HANGS_S)
            raise PowerFailed(f"the power device of {name} does not answer")
        await asyncio.sleep(self._rng.uniform(*SLOW_S if fault is DeviceFault.SLOW else SWITCH_S))
        if fault is DeviceFault.REFUSES:
            raise PowerFailed(f"the power device of {name} refuses the password")
        if fault is DeviceFault.FAILS and self._rng.random() < FAILS_SHARE:
            raise PowerFailed(f"the power device of {name} reports an internal error")
        if fault is DeviceFault.LOST_TOO and not self._cluster.nodes[name].powered:
            raise PowerFailed(f"the power device of {name} does not answer")
        return fault

    def _switched(self, name: str) -> SimNode:
        """Return the node that a device switches when it is asked for ``name``."""
        names = list(self._cluster.nodes)
        shift = self.faults.get(name) is DeviceFault.SWITCHES_ANOTHER
        return self._cluster.nodes[names[(names.index(name) + shift) % len(names)]]


class PowerOfProcess(DeviceGroups):
    """The power devices as one replica's process reaches them."""

    def __init__(self, cluster: SimCluster, process: Process) -> None:
        self._devices = cluster.power
        self._process = process

    async def ask(self, node: Node, device: PowerDevice, action: Action) -> Answer:
        """Have the device do it. "Off" also succeeds for a machine that was off before."""
        try:
            if action is Action.STATUS:
                return Answer(await self._call(self._devices.status, node))
            await self._call(getattr(self._devices, action.value), node)
        except PowerFailed as failed:
            return Answer(why=str(failed))
        return Answer(action is Action.ON)

    async def _call(self, command: Callable[[str], Awaitable[T]], node: Node) -> T:
        """Send a command; it ends with its caller, unless the whole process has died."""

        async def carry_out() -> T:
            return await command(node.name)

        self._process.check()
        under_way = outside(carry_out(), "power-device")
        under_way.add_done_callback(never_mind)
        try:
            await asyncio.wait({under_way})
        finally:
            if self._process.alive:
                under_way.cancel()
        self._process.check()
        return under_way.result()
