"""Adds overlay networks to the load, of two tenants with the same names and subnets; and OVN's
faults.

One tenant is ``default``, so the other parts of the load use its VMs, too. This module has its own
source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from controlplane.services.context import Scope
from controlplane.services.identity.tenants import NewTenant, create_tenant
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.resources.networks import NETWORKS, NewNetwork, create_network
from controlplane.services.vm.nics import add_nic, remove_nic
from shared.derived.states import VmAction
from shared.derived.vm_properties import PLACED, condition
from shared.model import DEFAULT_TENANT, BootSpec, DiskSpec, NicSpec, Vm, VmSpec
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SHARED_POOL
from tests.sim.faults.ovn import FAULTS_OF_OVN
from tests.sim.faults.scene import Scene
from tests.sim.observers.overlay_witness import OverlayWitness, nics_of
from tests.sim.observers.replay import Replay
from tests.sim.workloads.teams import Administrator

ASK_S = (2.0, 20.0)
FAULT_S = (10.0, 70.0)
# Every VM is in the first network, and some are in the second.
APP = NewNetwork(name="app", overlay=True, subnet="10.0.0.0/24")
DB = NewNetwork(name="db", overlay=True, subnet="10.0.1.0/24", guarded=False)
VMS_EACH = 3
# From a request to migrate until it is cancelled; a migration takes about as long.
CANCEL_S = (0.0, 2.0)
# A node counts as silent after 30 s.
CONFIRM_TRIES, CONFIRM_AGAIN_S = 12, 5.0
# How long a node stays cut off after another tenant has got new networks.
WRITTEN_OFF_S = (5.0, 20.0)


class Operator(Client):
    """Works for one tenant."""

    def __init__(
        self,
        cluster: SimCluster,
        replay: Replay,
        rng: random.Random,
        tenant: str,
        part: str = "overlays",
    ) -> None:
        super().__init__(cluster, replay, rng, prefix=f"{part}-{tenant}-")
        self._tenant = tenant
        self._principal = replace(self._principal, scope=Scope(tenant))

    @property
    def tenant(self) -> str:
        return self._tenant

    def vms(self) -> list[Vm]:
        """Return the tenant's VMs in overlay networks."""
        vms = (vm for _, vm in sorted(self._replay.vms.items()))
        return [vm for vm in vms if vm.tenant == self._tenant and nics_of(vm)]

    async def change(self, use_case: Callable[..., Any], *arguments: Any) -> None:
        await self.attempt(use_case.__name__, lambda at, who: use_case(at, who, *arguments))


class Overlays:
    """``outcomes`` counts how the operators' calls ended."""

    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"overlays of {seed}")
        self._scene = Scene(cluster, replay, self._part())
        self._operators: list[Operator] = []
        self._made = 0
        self.witness = OverlayWitness(cluster, replay)
        self.outcomes: Counter[str] = Counter()

    async def run(self, duration_s: float, note: Callable[[str], None]) -> None:
        """Work for so long; ``note`` counts what the faults meet."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        administrator = Administrator(self._cluster, self._replay, self._part(), "overlays-")
        other = await administrator.order(create_tenant, NewTenant(name="overlays"))
        for tenant in (DEFAULT_TENANT, *([other.id] if other else [])):
            self._operators.append(Operator(self._cluster, self._replay, self._part(), tenant))
            self._operators[-1].outcomes = self.outcomes
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._work(end_s))
            while loop.time() < end_s:
                await self._scene.last(*FAULT_S)
                fault = self._scene.rng.choice(FAULTS_OF_OVN)
                note(fault.__name__)
                tasks.create_task(fault(self._scene))

    async def delete_what_does_not_fit(self) -> None:
        """Do for the second tenant what the workload does for ``default``."""
        for operator in self._operators[1:]:
            for vm in operator.vms():
                placed = condition(vm, PLACED)
                if placed is not None and not placed.status and not vm.deleting:
                    await operator.delete(vm.id)

    async def _work(self, end_s: float) -> None:
        while asyncio.get_running_loop().time() < end_s:
            operator, draw = self._rng.choice(self._operators), self._rng.random()
            await self._build(operator)
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            if not (vms := operator.vms()):
                continue
            vm = self._rng.choice(vms)
            if draw < 0.4:
                await operator.migrate(vm.id)
            elif draw < 0.6:
                await asyncio.gather(operator.migrate(vm.id), self._cancel(operator, vm.id))
            elif draw < 0.8:
                await self._change_nics(operator, vm)
            elif draw < 0.92:
                await self._give_up(operator)
            else:
                await self._write_off(vm)

    async def _build(self, operator: Operator) -> None:
        """Make the networks and VMs that a tenant lacks."""
        networks = self.witness.networks.values()
        names = [each.name for each in networks if each.tenant == operator.tenant]
        for new in (APP, DB):
            if new.name not in names:
                await operator.change(create_network, new)
        first, self._made = self._made, self._made + max(0, VMS_EACH - len(operator.vms()))
        numbers = range(first + 1, self._made + 1)
        await asyncio.gather(*(operator.create(f"app-{n}", self._spec()) for n in numbers))

    async def _cancel(self, operator: Operator, vm_id: str) -> None:
        await asyncio.sleep(self._rng.uniform(*CANCEL_S))
        vm = self._replay.vms.get(vm_id)
        if vm is not None and vm.status.migration is not None:
            await operator.cancel(vm.status.migration.operation)

    async def _change_nics(self, operator: Operator, vm: Vm) -> None:
        await operator.act(vm.id, VmAction.STOP)
        if any(nic.network == DB.name for nic in vm.spec.nics):
            await operator.change(remove_nic, vm.id, DB.name)
        else:
            await operator.change(add_nic, vm.id, NicSpec(network=DB.name))
        await operator.act(vm.id, VmAction.START)

    async def _give_up(self, operator: Operator) -> None:
        """Delete a tenant's networks with their VMs."""
        await asyncio.gather(*(operator.delete(vm.id) for vm in operator.vms()))
        for network in (APP, DB):
            await operator.change(delete_item, NETWORKS, network.name)

    async def _write_off(self, vm: Vm) -> None:
        """Let a guest outlive its network, while another tenant makes new ones.

        Its node is cut off from the replicas alone, and a person errs in confirming that it is off.
        """
        node = self._cluster.nodes.get(self._replay.names.get(vm.status.node or "", ""))
        if node is None:
            return
        others = [each for each in self._operators if each.tenant != vm.tenant]

        async def meanwhile() -> None:
            for _ in range(CONFIRM_TRIES):
                await asyncio.sleep(CONFIRM_AGAIN_S)
                if await self._operators[0].confirm_off(node, errs=True):
                    break
            await asyncio.gather(*map(self._give_up, self._operators))
            await asyncio.gather(*map(self._build, others))
            await self._scene.last(*WRITTEN_OFF_S)

        links = [(node.name, replica) for replica in self._cluster.replicas]
        await self._scene.cut([*links, *((b, a) for a, b in links)], meanwhile())

    def _spec(self) -> VmSpec:
        networks = self._rng.choice(((APP.name,), ("lan", APP.name), (APP.name, DB.name)))
        pools = self._rng.choice(((), (SHARED_POOL,), ("default",)))
        return VmSpec(
            vcpus=1,
            memory_mib=128,
            boot=BootSpec(kernel="tiny-kernel"),
            disks=tuple(DiskSpec(name="root", size_gib=1, pool=pool) for pool in pools),
            nics=tuple(NicSpec(network=name) for name in networks),
        )

    def _part(self) -> random.Random:
        return random.Random(self._rng.getrandbits(64))
