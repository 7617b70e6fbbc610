"""Has users change running guests, some of which keep their NICs, while agents crash.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

from msgspec.structs import replace

from controlplane.commands.vm.vm_patch import SpecPatch, VmPatch
from controlplane.features.security_groups.schemas import NicPatch
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.services.context import Context, Principal
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.schemas.networks import NewNetwork
from controlplane.services.vm.nics import add_nic, remove_nic
from controlplane.services.vm.vms import change_vm
from shared.derived.states import VmAction
from shared.derived.vm_properties import is_deleted
from shared.model import BootSpec, DiskSpec, NicSpec, Power, Vm, VmSpec
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SHARED_POOL
from tests.sim.observers.replay import Replay

NETWORK = NewNetwork(name="live", nat=True, subnet="10.47.0.0/26")
NIC = NicSpec(network=NETWORK.name)
TRUNK = NewNetwork(name="live-trunk", bridge="br0", trunk="31,20-30", guarded=False)
NAMES = ("live-1", "live-2", "live-3")
PAUSE_S = (0.0, 10.0)
CRASH_SHARE = 0.2
# A call that plugs a device takes up to 0.4 s.
CRASH_AFTER_S = (0.0, 0.5)
RELEASES_AFTER_S = (0.2, 0.2, 20.0, 70.0, None)


async def change_guests(
    cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str], duration_s: float
) -> None:
    loop = asyncio.get_running_loop()
    end_s, user = loop.time() + duration_s, _User(cluster, replay, f"{seed} at {loop.time():.0f}")
    user.client.outcomes = outcomes
    await user.ask("create network", NETWORKS.create, NETWORK)
    await user.ask("create network", NETWORKS.create, TRUNK)
    while loop.time() < end_s:
        await user.act()


class _User:
    def __init__(self, cluster: SimCluster, replay: Replay, name: str) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"live changes of {name}")
        self.client = Client(cluster, replay, self._rng, f"live of {name}-")

    async def ask(self, verb: str, use_case: Callable[..., Awaitable[Any]], *what: Any) -> None:
        async def work(context: Context, who: Principal) -> None:
            await use_case(context, who, *what)

        await self.client.attempt(verb, work)

    async def act(self) -> None:
        rng = self._rng
        await asyncio.sleep(rng.uniform(*PAUSE_S))
        name, draw = rng.choice(NAMES), rng.random()
        vms = (vm for vm in self._replay.vms.values() if vm.name == name and not is_deleted(vm))
        if (vm := next(vms, None)) is None:
            await self.client.create(name, self._spec())
        elif draw < 0.1:
            await self.client.migrate(vm.id)
        elif draw < 0.15 or (vm.spec.power is Power.STOPPED and draw < 0.7):
            is_stopped = vm.spec.power is Power.STOPPED
            await self.client.act(vm.id, VmAction.START if is_stopped else VmAction.STOP)
        else:
            await self._change(vm)
            if rng.random() < CRASH_SHARE:
                await self._crash_agent(vm)

    async def _change(self, vm: Vm) -> None:
        rng, draw = self._rng, self._rng.random()
        if draw < 0.25:
            size = SpecPatch(
                vcpus=rng.choice((vm.spec.vcpus, 2)), memory_mib=vm.spec.memory_mib + 128
            )
            await self.ask("grow", change_vm, vm.id, VmPatch(spec=size))
        elif draw < 0.3:
            limit = SpecPatch(cpu_limit=rng.choice((0.0, 0.5, 1.5)))
            await self.ask("limit CPU", change_vm, vm.id, VmPatch(spec=limit))
        elif draw < 0.55 or not vm.ports:
            await self.ask(
                "add NIC",
                add_nic,
                vm.id,
                NicSpec(network=TRUNK.name) if 0.45 < draw < 0.55 else NIC,
            )
        elif draw < 0.75:
            await self._remove_nic(vm)
        else:
            patch = NicPatch(
                link=rng.choice(("down", "down", "up")), mbit_per_s=rng.choice((0, 100))
            )
            await self.ask("set NIC", set_nic_groups, vm.id, rng.choice(vm.ports).mac, patch)

    async def _remove_nic(self, vm: Vm) -> None:
        after_s = self._rng.choice(RELEASES_AFTER_S)
        for node in self._cluster.nodes.values():
            if (domain := node.state.domains.get(vm.domain_name)) is not None:
                domain.plugged = replace(domain.plugged, releases_after_s=after_s)
        await self.ask("remove NIC", remove_nic, vm.id, self._rng.choice(vm.ports).mac)

    async def _crash_agent(self, vm: Vm) -> None:
        await asyncio.sleep(self._rng.uniform(*CRASH_AFTER_S))
        node = self._cluster.nodes.get(self._replay.names.get(vm.status.node or "", ""))
        if node is not None and node.powered and node.process is not None:
            self._cluster.trace.note(f"the agent of {node.name} crashes during a live change")
            node.crash_agent()
            node.start_agent()

    def _spec(self) -> VmSpec:
        return VmSpec(
            vcpus=1,
            memory_mib=128,
            max_vcpus=2,
            max_memory_mib=1024,
            boot=BootSpec(kernel="tiny-kernel", cmdline=self._rng.choice(("", "nova.agent"))),
            disks=(DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),),
            nics=(NIC,),
        )
