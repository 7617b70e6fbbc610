"""Cuts nodes' power for minutes or for ever, and has an operator confirm that they are off.

Most losses come while a saga is at a named step, which changes from seed to seed. Now and then the
operator errs: the node is only cut off, and runs on. This module has its own source of randomness,
so that losses do not change what else happens in a seed.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Callable, Coroutine
from typing import Any

from msgspec import Struct

from shared.errors import NovacronError
from shared.parts.node_power import ended_boot
from tests.sim.aim import TARGETS, Aim
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SimNode
from tests.sim.components.power import DeviceFault, GivePower
from tests.sim.faults.processes import start_replica
from tests.sim.faults.scene import Scene
from tests.sim.observers.replay import Replay

# How many losses come in the middle of a migration or a drain.
AIMED_SHARE = 0.6
# At least so many nodes stay: the VMs of the others need room.
STAY_MIN = 3
EMPTY_SHARE = 0.2
FOR_EVER_SHARE = 0.3
ERROR_SHARE = 0.15
PARTITION_SHARE = 0.15
DEVICE_SHARE = 0.8
ON_AGAIN_SHARE = 0.7
# How long a node that returns is away; some come back before an operator has looked.
AWAY_S = ((5.0, 60.0), (60.0, 300.0), (60.0, 300.0))
# From the loss until an operator looks: at once, or after a night's sleep.
OPERATOR_S = ((0.0, 40.0), (100.0, 250.0))
POLL_S = 5.0
# How often the leader dies in the moment in which the loss is recorded.
LEADER_DIES_SHARE = 0.3
RECORDED_LIMIT_S = 300.0
# How long several nodes are cut off at once: long enough to be taken for lost.
PARTITION_S = (40.0, 150.0)
# How long a node stays cut off that was recorded as off by mistake.
MISTAKEN_S = (0.0, 100.0)

Spawn = Callable[[Coroutine[Any, Any, None]], object]


class LossSettings(Struct, frozen=True, kw_only=True):
    """``count`` nodes are lost among other faults, and unless it is 0 one more at the end.

    ``faulty_devices`` is the share of power devices that do not do as they are asked, each with one
    of ``device_faults``.
    """

    count: int = 2
    faulty_devices: float = 0.5
    device_faults: tuple[DeviceFault, ...] = tuple(DeviceFault)


class Losses:
    def __init__(
        self,
        cluster: SimCluster,
        replay: Replay,
        client: Client,
        aim: Aim,
        seed: int,
        settings: LossSettings,
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._client = client
        self._aim = aim
        self._seed = seed
        self._count = settings.count
        self._faulty_devices = settings.faulty_devices
        self._device_faults = settings.device_faults
        self._rng = random.Random(f"losses of {seed}")
        self._scene = Scene(cluster, replay, self._rng)
        self.happened = self._scene.happened

    async def run(self, duration_s: float, note: Callable[[str], None], *, errors: bool) -> None:
        """Lose nodes, one after the other or at once; ``note`` counts what they meet.

        ``errors``: the operator may err, which releases before 0.5 do not notice.
        """
        if errors:
            await self._install_devices()
        times = sorted(self._rng.uniform(0, duration_s) for _ in range(self._count))
        start_s = asyncio.get_running_loop().time()
        async with asyncio.TaskGroup() as under_way:
            for number, time_s in enumerate(times):
                await asyncio.sleep(max(0.0, start_s + time_s - asyncio.get_running_loop().time()))
                if self._rng.random() < AIMED_SHARE:
                    target = TARGETS[(self._seed * self._count + number) % len(TARGETS)]
                    self._scene.note(f"aim lose_node at {target.kind}:{target.phase}")
                    await self._aim.at(target, under_way.create_task)
                self._strike(under_way.create_task, note, errors=errors)

    def _strike(self, spawn: Spawn, note: Callable[[str], None], *, errors: bool) -> None:
        node, draw = self._node(), self._rng.random()
        if draw < PARTITION_SHARE:
            note("partition_nodes")
            spawn(self._partition())
        elif not node.powered:
            return
        elif draw < PARTITION_SHARE + ERROR_SHARE and errors:
            note("mistake_node")
            spawn(self._mistake(node))
        else:
            note("lose_node")
            self._lose(node, spawn)

    def _node(self) -> SimNode:
        """Return a node to lose: mostly one with guests, since only they are missed."""
        node = self._scene.node()
        full = [each for each in self._cluster.nodes.values() if each.found().running]
        if node in full or not full or self._rng.random() < EMPTY_SHARE:
            return node
        return self._rng.choice(full)

    async def lose_for_ever(self) -> bool:
        """Lose the node with the most guests, and return once that is proven and recorded."""
        if not self._count or len(self._lasting()) <= STAY_MIN:
            return False
        node = max(self._lasting(), key=lambda each: len(each.found().running))
        self._scene.note(f"lose {node.name} for ever")
        node.is_gone = True
        node.lose_power()
        await self._confirm(node, node.libvirtd.boot_id)
        return True

    async def _install_devices(self) -> None:
        """Give most nodes a power device, some of which do not do as they are asked."""
        ids = {node.name: node.id for node in self._replay.nodes.values()}
        for name in list(self._cluster.nodes) if self._count else ():
            if self._rng.random() >= DEVICE_SHARE:
                continue
            on_again = self._rng.random() < ON_AGAIN_SHARE
            with contextlib.suppress(NovacronError):
                await self._cluster.context().execute(GivePower(ids[name], on_again=on_again))
            if self._rng.random() < self._faulty_devices:
                fault = self._cluster.power.faults[name] = self._rng.choice(self._device_faults)
                self._scene.note(f"the power device of {name}: {fault.value}")

    def _lasting(self) -> list[SimNode]:
        return [each for each in self._cluster.nodes.values() if not each.is_gone]

    def _lose(self, node: SimNode, spawn: Spawn) -> None:
        node.is_gone = len(self._lasting()) > STAY_MIN and self._rng.random() < FOR_EVER_SHARE
        node.lose_power()
        spawn(self._operate(node, node.libvirtd.boot_id))
        if not node.is_gone:
            spawn(self._return(node))
        if self._rng.random() < LEADER_DIES_SHARE:
            spawn(self._kill_leader_when_recorded(node.name))

    async def _return(self, node: SimNode) -> None:
        await self._scene.last(*self._rng.choice(AWAY_S))
        if not node.powered:
            node.boot()

    async def _operate(self, node: SimNode, boot_id: str) -> None:
        """Look after the node at once, or late; one with a power device seldom needs that."""
        has_device = any(n.name == node.name and n.power for n in self._replay.nodes.values())
        await self._scene.last(*(OPERATOR_S[1] if has_device else self._rng.choice(OPERATOR_S)))
        await self._confirm(node, boot_id)

    async def _confirm(self, node: SimNode, boot_id: str) -> None:
        """Confirm that a node is off, as long as that is true and not recorded yet."""
        while not node.powered and node.libvirtd.boot_id == boot_id:
            if await self._client.confirm_off(node):
                return
            await asyncio.sleep(POLL_S)

    async def _mistake(self, node: SimNode) -> None:
        """Cut a node off from every replica, and have it recorded as off while its guests run."""
        replicas = tuple(self._cluster.replicas)
        links = [
            *((node.name, each) for each in replicas),
            *((each, node.name) for each in replicas),
        ]
        await self._scene.cut(links, self._take_for_lost(node))

    async def _partition(self) -> None:
        """Cut half of the nodes, or all, off from the control plane and from the other nodes."""
        nodes, replicas = list(self._cluster.nodes), list(self._cluster.replicas)
        group = self._rng.sample(nodes, self._rng.randint((len(nodes) + 1) // 2, len(nodes)))
        others = [*replicas, *(name for name in nodes if name not in group)]
        there = [(name, other) for name in group for other in others]
        await self._scene.cut([*there, *((b, a) for a, b in there)], self._scene.last(*PARTITION_S))

    async def _take_for_lost(self, node: SimNode) -> None:
        end_s = asyncio.get_running_loop().time() + RECORDED_LIMIT_S
        while asyncio.get_running_loop().time() < end_s:
            if await self._client.confirm_off(node, errs=True):
                break
            await asyncio.sleep(POLL_S)
        await self._scene.last(*MISTAKEN_S)

    async def _kill_leader_when_recorded(self, name: str) -> None:
        if not await self._scene.until(lambda: self._is_off(name), RECORDED_LIMIT_S):
            return
        await self._scene.last(0.0, 0.5)
        leader = self._replay.leader
        if leader is not None:
            replica = self._cluster.replicas[leader.replica]
            replica.crash()
            await self._scene.last(0.2, 15.0)
            start_replica(replica)

    def _is_off(self, name: str) -> bool:
        nodes = self._replay.nodes.values()
        return any(each.name == name and ended_boot(each.boot_id) is not None for each in nodes)
