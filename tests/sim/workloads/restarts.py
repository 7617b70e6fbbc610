"""Has users start stopped VMs again while their node cannot start them, or seems not to.

The node is silent, cordoned or full, refuses starts, or refuses or does not answer one that libvirt
then carries out late. This module has its own source of randomness: it draws nothing from that of
other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Coroutine
from typing import Any

from shared.derived.states import VmAction, vm_phase
from shared.derived.unpinned_vms import FAILED_STARTS_MAX
from shared.model import DEFAULT_TENANT, BootSpec, DiskSpec, Vm, VmPhase, VmSpec
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.components.libvirtd import LateStart
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.faults.scene import Scene
from tests.sim.observers.replay import Replay

# From a refused start until libvirt carries it out after all: another node may have the VM by then.
LATE_S = (1.0, 90.0)
UNANSWERED_SHARE = 0.2
# How long a node stays as it is, so that VMs have the time to go elsewhere.
LASTS_S = (20.0, 150.0)
# Two failed starts, and the search for another node.
SOON_S = 30.0
# How often only the libvirt of a node falls silent.
DEAF_SHARE = 0.4


class Restarts:
    """``count`` VMs are stopped and started again, spread over the time."""

    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"restarts of {seed}")
        self._scene = Scene(cluster, replay, self._rng)
        self.happened = self._scene.happened
        self.client = Client(cluster, replay, self._rng, "restart-")

    async def run(self, count: int, duration_s: float) -> None:
        async with asyncio.TaskGroup() as under_way:
            for number in range(count):
                await asyncio.sleep(self._rng.uniform(0.0, 2 * duration_s / count))
                under_way.create_task(self._one(f"restarted-{number}"))

    async def _one(self, name: str) -> None:
        """Make a VM that has nothing on its node alone, and start it again in trouble."""
        disks = self._rng.choice(((), (DiskSpec(name="data", size_gib=1, pool=SHARED_POOL),)))
        boot = BootSpec(kernel="tiny-kernel", initrd="tiny-initrd")
        await self.client.create(name, VmSpec(vcpus=1, memory_mib=512, boot=boot, disks=disks))
        found = [vm for vm in self._replay.vms.values() if _is_named(vm, name)]
        if not found or vm_phase(found[0]) is not VmPhase.RUNNING:
            return
        vm_id = found[0].id
        await self.client.act(vm_id, VmAction.STOP)
        vm = self._replay.vms.get(vm_id)
        node = None if vm is None else self._replay.nodes.get(vm.status.node or "")
        if node is None:
            return
        trouble = self._rng.choice(
            (
                self._silent,
                self._cordoned,
                self._refuses,
                self._comes_after_it_has_left,
                self._comes_after_silence,
            )
        )
        self._scene.note(f"restart {vm_id} while {node.name}: {trouble.__name__}")
        await trouble(self._cluster.nodes[node.name], vm_id)
        await self.client.delete(vm_id)

    async def _silent(self, node: SimNode, vm_id: str) -> None:
        await self._cut(node, self._start_and_wait(vm_id))

    async def _cordoned(self, node: SimNode, vm_id: str) -> None:
        await self.client.cordon(node.name)
        await self._start_and_wait(vm_id)
        await self.client.uncordon(node.name)

    async def _refuses(self, node: SimNode, vm_id: str) -> None:
        libvirtd = node.libvirtd
        libvirtd.refuses_guests = True
        await self._start_and_wait(vm_id)
        libvirtd.refuses_guests = False

    async def _comes_after_it_has_left(self, node: SimNode, vm_id: str) -> None:
        """Carry a refused start out once another node has the VM, and the old one has not heard."""
        self._refuse_for_now(node, FAILED_STARTS_MAX)
        starting = asyncio.ensure_future(self._start_and_wait(vm_id))
        if await self._scene.until(lambda: self._has_left(vm_id, node), SOON_S):
            if self._rng.random() < DEAF_SHARE:
                node.libvirtd.hang()
                await self._scene.last(*LASTS_S)
                node.libvirtd.go_on()
            else:
                await self._cut(node, self._scene.last(*LASTS_S))
        await starting

    async def _comes_after_silence(self, node: SimNode, vm_id: str) -> None:
        """Carry a refused start out after its VM was stopped, and its node has fallen silent."""
        self._refuse_for_now(node, 1)
        starting = asyncio.ensure_future(self.client.act(vm_id, VmAction.START))
        await self._scene.until(lambda: self._has_failed(vm_id), SOON_S)
        await self.client.act(vm_id, VmAction.STOP)
        await self._cut(node, self._start_and_wait(vm_id))
        await starting

    def _refuse_for_now(self, node: SimNode, count: int) -> None:
        node.libvirtd.late_starts += [
            LateStart(
                after_s=self._rng.uniform(*LATE_S),
                is_answered=self._rng.random() >= UNANSWERED_SHARE,
            )
            for _ in range(count)
        ]

    def _has_left(self, vm_id: str, node: SimNode) -> bool:
        vm = self._replay.vms.get(vm_id)
        now = None if vm is None else self._replay.nodes.get(vm.status.node or "")
        return now is None or now.name != node.name

    def _has_failed(self, vm_id: str) -> bool:
        vm = self._replay.vms.get(vm_id)
        return vm is None or bool(vm.status.failed_on)

    async def _start_and_wait(self, vm_id: str) -> None:
        await self.client.act(vm_id, VmAction.START)
        await self._scene.last(*LASTS_S)

    async def _cut(self, node: SimNode, lasting: Coroutine[Any, Any, None]) -> None:
        replicas = tuple(self._cluster.replicas)
        there = [(node.name, each) for each in replicas]
        await self._scene.cut([*there, *((b, a) for a, b in there)], lasting)


def _is_named(vm: Vm, name: str) -> bool:
    return vm.tenant == DEFAULT_TENANT and vm.name == name
