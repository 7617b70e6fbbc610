"""Has two tenants compete for a few virtual IPs, while their VMs move, stop and are replaced.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter

from controlplane.features.security_groups.schemas import NicPatch
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.services.context import Context, Principal
from controlplane.services.identity.tenants import NewTenant, create_tenant
from controlplane.services.resources.networks import NETWORKS
from controlplane.services.schemas.networks import NewNetwork
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition, is_deleted
from shared.model import DEFAULT_TENANT, BootSpec, DiskSpec, NicSpec, Power, VmSpec
from shared.records.identity import Tenant
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SHARED_POOL
from tests.sim.observers.replay import Replay
from tests.sim.workloads.overlays import Operator

NETWORK = NewNetwork(name="virtual", bridge="br0", subnet="10.48.0.0/27")
TENANT = NewTenant(name="virtual")
# Among the lowest, so that new VMs would get them as their own addresses.
ADDRESSES = ("10.48.0.3", "10.48.0.5", "10.48.0.6", "10.48.0.7")
NAMES = ("lb-1", "lb-2")
PAUSE_S = (0.0, 12.0)
CRASH_SHARE = 0.2
DOWN_S = (0.0, 15.0)
# With a maximum size, the simulated node reports its guest's NICs.
SPEC = VmSpec(
    vcpus=1,
    memory_mib=128,
    max_memory_mib=256,
    boot=BootSpec(kernel="tiny-kernel"),
    disks=(DiskSpec(name="root", size_gib=1, pool=SHARED_POOL),),
    nics=(NicSpec(network=NETWORK.name),),
)


async def share_addresses(
    cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str], duration_s: float
) -> None:
    now_s, tenants = asyncio.get_running_loop().time(), {DEFAULT_TENANT}

    def user(tenant: str, part: str) -> _User:
        rng = random.Random(f"virtual IPs of {seed} at {now_s:.0f}, {part}")
        made = _User(cluster, replay, rng, tenant, f"virtual-{part}-{now_s:.0f}")
        made.outcomes = outcomes
        return made

    async def find_tenant(context: Context, who: Principal) -> None:
        known = context.state.named(Tenant, TENANT.name)
        tenants.add((known or await create_tenant(context, who, TENANT)).id)

    administrator = user(DEFAULT_TENANT, "setup")
    await administrator.change(NETWORKS.create, NETWORK)
    await administrator.attempt("find tenant", find_tenant)
    async with asyncio.TaskGroup() as tasks:
        for index, tenant in enumerate(sorted(tenants)):
            tasks.create_task(user(tenant, str(index)).work(now_s + duration_s))


async def delete_unplaced_vms(cluster: SimCluster, replay: Replay) -> None:
    """Give up the second tenant's VMs that no node can run, as the workload does in ``default``."""
    for vm in [vm for vm in replay.vms.values() if vm.name in NAMES]:
        placed = condition(vm, PLACED)
        if placed and not placed.status and not vm.deleting and vm.tenant != DEFAULT_TENANT:
            part = f"virtual-end-{asyncio.get_running_loop().time():.0f}-{vm.id}"
            await Operator(cluster, replay, random.Random(part), vm.tenant, part).delete(vm.id)


class _User(Operator):
    async def work(self, end_s: float) -> None:
        while asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(self._rng.uniform(*PAUSE_S))
            await self._act(self._rng.choice(NAMES), self._rng.random())

    async def _act(self, name: str, draw: float) -> None:
        vms = (vm for vm in self._replay.vms.values() if vm.tenant == self.tenant)
        if (vm := next((vm for vm in vms if vm.name == name and not is_deleted(vm)), None)) is None:
            await self.create(name, SPEC)
        elif draw < 0.05:
            await self.delete(vm.id)
        elif draw < 0.15:
            await self.migrate(vm.id)
        elif draw < 0.2 or (vm.spec.power is Power.STOPPED and draw < 0.6):
            is_stopped = vm.spec.power is Power.STOPPED
            await self.act(vm.id, VmAction.START if is_stopped else VmAction.STOP)
        else:
            wanted = tuple(self._rng.sample(ADDRESSES, self._rng.choice((0, 1, 1, 2))))
            node = self._cluster.nodes.get(self._replay.names.get(vm.status.node or "", ""))
            if self._rng.random() > CRASH_SHARE or not (node and node.powered and node.process):
                node = None
            if node is not None:  # Its guest keeps its addresses until the agent is back.
                node.crash_agent()
            patch = NicPatch(virtual_ips=wanted)
            await self.change(set_nic_groups, vm.id, NETWORK.name, patch)
            if node is not None:
                await asyncio.sleep(self._rng.uniform(*DOWN_S))
                if node.powered and node.process is None:
                    node.start_agent()
