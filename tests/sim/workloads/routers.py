"""Adds security groups, routers, floating IPs and load balancers to the load of overlay networks;
and the faults of gateways.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import Any, TypeVar

from msgspec import Struct

from agent.simulated.facts import UPLINK
from controlplane.commands.transaction import Transaction
from controlplane.commands.vm.vm_patch import VmPatch
from controlplane.features.routers.schemas import (
    FloatingIpPatch,
    LoadBalancerPatch,
    NewFloatingIp,
    NewLoadBalancer,
    NewRouter,
    RouterPatch,
)
from controlplane.features.routers.services import floating_ips, load_balancers, routers
from controlplane.features.security_groups.schemas import (
    NewSecurityGroup,
    NicPatch,
    SecurityGroupPatch,
)
from controlplane.features.security_groups.services import groups
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.services.context import Context, Principal
from controlplane.services.node.admission import revoke
from controlplane.services.node.nodes import remove_node
from controlplane.services.resources.named_resources import delete_item
from controlplane.services.resources.networks import change_network, create_network
from controlplane.services.schemas.networks import NetworkPatch, NewNetwork
from controlplane.services.schemas.requests import RevokeOrder
from controlplane.services.vm.vms import change_vm
from shared.model import DEFAULT_TENANT
from shared.records.admission import Admission
from shared.records.network.routers import FloatingIp, LoadBalancer, Router
from shared.records.network.security_groups import SecurityGroup
from shared.records.networks import Network
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SimNode
from tests.sim.components.process import current
from tests.sim.faults.processes import start_replica
from tests.sim.faults.scene import Scene
from tests.sim.observers.overlay_witness import nics_of
from tests.sim.observers.replay import Replay
from tests.sim.observers.router_witness import BALANCED_PORT, RouterWitness
from tests.sim.workloads.overlays import Operator

Owned = TypeVar("Owned", SecurityGroup, Network, Router, FloatingIp, LoadBalancer)

ASK_S = (0.2, 3.0)
FAULT_S = (5.0, 30.0)
# Long enough, at times, for the witness to lose its patience.
AWAY_S = (5.0, 70.0)
APPLY_LIMIT_S = 5.0
# So few addresses that they run out, and are assigned again.
PUBLIC = NewNetwork(
    name="public",
    uplink=UPLINK,
    subnet="198.51.100.0/24",
    first="198.51.100.10",
    last="198.51.100.17",
)
GROUPS = ("default", "web", "admin")
SERVICES = ("tcp:22", "tcp:443", "tcp:8000-8999", "tcp", "udp:53", "ping", "icmp", "any")
PEERS = ("", "", "@10.0.0.0/24", "@10.0.0.4/31", "@203.0.113.0/24", *(f"@{g}" for g in GROUPS))


class Readmit(Struct, frozen=True):
    """Stands in for a new join token: the simulation has no certificates."""

    name: str

    def decide(self, transaction: Transaction) -> None:
        transaction.delete(Admission, self.name)


class Routers:
    """``outcomes`` counts how the operators' calls ended."""

    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"routers of {seed}")
        self._scene = Scene(cluster, replay, random.Random(f"gateways of {seed}"))
        self._operators: dict[str, Operator] = {}
        self._outcomes = outcomes
        self._administrator = self._operator(DEFAULT_TENANT)
        self.witness = RouterWitness(cluster, replay)
        self.witness.verdicts = outcomes

    async def run(self, duration_s: float, note: Callable[[str], None]) -> None:
        """Work for so long; ``note`` counts what the faults meet."""
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        faults = (self._pull_uplink, self._kill_leader, self._lose_power)
        departures = (self._drain, self._remove, self._revoke)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._work(end_s))
            while loop.time() < end_s:
                await self._scene.last(*FAULT_S)
                fault = self._scene.rng.choice((*faults, *faults, *departures))
                note(fault.__name__.lstrip("_"))
                if fault in departures:  # One at a time: VMs need nodes.
                    await fault(self._gateway())
                else:
                    tasks.create_task(fault(self._gateway()))

    async def _work(self, end_s: float) -> None:
        steps = (self._group, self._nic, self._router, self._floating_ip, self._balancer)
        while asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            networks = self.witness.records(Network).values()
            if all(network.outside is None for network in networks):
                await self._administrator.change(create_network, PUBLIC)
            if tenants := sorted({network.tenant for network in networks if network.ovn}):
                operator = self._operator(self._rng.choice(tenants))
                await self._connect(operator)
                await self._rng.choice(steps)(operator)

    async def _connect(self, operator: Operator) -> None:
        """Give a tenant a router if it lacks one, and attach a network that has none."""
        router, network = self._any(Router, operator), self._any(Network, operator)
        if router is None:
            await operator.change(routers.create_router, NewRouter(name="edge", outside="public"))
        elif network is not None and not network.router:
            await operator.change(change_network, network.id, NetworkPatch(router=router.id))

    async def _group(self, operator: Operator) -> None:
        name, draw = self._rng.choice(GROUPS), self._rng.random()
        if all(group.name != name for group in self._all(SecurityGroup, operator)):
            new = NewSecurityGroup(name=name, allow=self._rules())
            await operator.change(groups.create_group, new)
        elif draw < 0.8:
            outbound = self._rng.choice((("any",), self._rules()))
            patch = SecurityGroupPatch(allow=self._rules(), allow_out=outbound)
            await operator.change(groups.change_group, name, patch)
        else:
            await operator.change(delete_item, groups.SECURITY_GROUP_KIND, name)

    async def _nic(self, operator: Operator) -> None:
        if nics := [nic for vm in operator.vms() for nic in nics_of(vm)]:
            nic, known = self._rng.choice(nics), self._all(SecurityGroup, operator)
            names = tuple(group.name for group in known if self._rng.random() < 0.6)
            patch = NicPatch(groups=names, unfiltered=not names and self._rng.random() < 0.5)
            await operator.change(set_nic_groups, nic.vm.id, nic.port.mac, patch)

    async def _router(self, operator: Operator) -> None:
        router, network = self._any(Router, operator), self._any(Network, operator)
        if router is None or network is None:
            return
        node = self._rng.choice(list(self._cluster.nodes))
        requests: tuple[tuple[Any, ...], ...] = (
            (routers.create_router, NewRouter(name="second", outside="public")),
            (routers.change_router, router.id, RouterPatch(gateway=node)),
            (
                routers.change_router,
                router.id,
                RouterPatch(outside=None if router.outside else "public"),
            ),
            (change_network, network.id, NetworkPatch(router=self._rng.choice((None, router.id)))),
            (delete_item, routers.ROUTER_KIND, router.id),
        )
        await operator.change(*self._rng.choice(requests))

    async def _floating_ip(self, operator: Operator) -> None:
        floating_ip, draw = self._any(FloatingIp, operator), self._rng.random()
        vm = self._rng.choice([None, *(vm.id for vm in operator.vms())])
        if floating_ip is None or draw < 0.3:
            new = NewFloatingIp(network="public", vm=vm)
            await operator.change(floating_ips.create_floating_ip, new)
        elif draw < 0.8:
            patch = FloatingIpPatch(vm=vm)
            await operator.change(floating_ips.change_floating_ip, floating_ip.id, patch)
        else:
            await operator.change(delete_item, floating_ips.FLOATING_IP_KIND, floating_ip.id)

    async def _balancer(self, operator: Operator) -> None:
        balancer, router = self._any(LoadBalancer, operator), self._any(Router, operator)
        free = [address for address in self._all(FloatingIp, operator) if not address.vm]
        check_s, draw = self._rng.choice((0, 5)), self._rng.random()
        if draw < 0.5 and (vms := operator.vms()):
            labels = VmPatch(labels={"app": self._rng.choice(("web", "web", None))})
            await operator.change(change_vm, self._rng.choice(vms).id, labels)
        if balancer is None and not free:
            await operator.change(floating_ips.create_floating_ip, NewFloatingIp(network="public"))
        elif balancer is None and router is not None:
            new = NewLoadBalancer(
                name="web",
                floating_ip=free[0].id,
                router=router.id,
                port=BALANCED_PORT,
                selector={"app": "web"},
                check_s=check_s,
            )
            await operator.change(load_balancers.create_balancer, new)
        elif balancer is not None and draw < 0.85:
            patch = LoadBalancerPatch(target_port=self._rng.choice((443, 8080)), check_s=check_s)
            await operator.change(load_balancers.change_balancer, balancer.id, patch)
        elif balancer is not None:
            await operator.change(delete_item, load_balancers.LOAD_BALANCER_KIND, balancer.id)

    async def _pull_uplink(self, node: SimNode) -> None:
        node.ovn.pull_uplink()
        await self._scene.last(*AWAY_S)
        node.ovn.mend()

    async def _kill_leader(self, _: SimNode) -> None:
        if (leader := self._replay.leader) is not None:
            replica = self._cluster.replicas[leader.replica]
            replica.crash()
            await self._scene.last(0.2, 15.0)
            start_replica(replica)

    async def _lose_power(self, node: SimNode) -> None:
        if node.powered:
            node.lose_power()
            await self._scene.last(*AWAY_S)
        if not node.powered:
            node.boot()

    async def _drain(self, node: SimNode) -> None:
        await self._administrator.drain(node.name)
        for operation in list(self._replay.operations.values()):
            if operation.kind == "node.drain" and self._replay.names[operation.target] == node.name:
                await self._administrator.cancel(operation.id)
        await self._administrator.uncordon(node.name)

    async def _remove(self, node: SimNode) -> None:
        """Remove a node that is empty, but a gateway again."""
        await self._drain(node)
        if (router := self._any(Router, self._administrator)) is not None:
            patch = RouterPatch(gateway=node.name)
            await self._administrator.change(routers.change_router, router.id, patch)
        # The machine returns with its disks, on which standby copies would be strays.
        if all(self._replay.names.get(s.node) != node.name for s in self._replay.series.values()):
            await self._administrator.change(remove_node, node.name)
            await self._readmit(node)

    async def _revoke(self, node: SimNode) -> None:
        await self._administrator.change(revoke, node.name, RevokeOrder())
        await self._readmit(node)

    async def _readmit(self, node: SimNode) -> None:
        async def readmit(context: Context, who: Principal) -> None:
            process = current()
            assert process is not None, "a replica serves this"
            leader = self._cluster.control_plane(process.host).leader
            await leader.apply(Readmit(node.name), APPLY_LIMIT_S)

        await self._scene.last(*AWAY_S)
        while node.name in self.witness.records(Admission):
            await self._administrator.attempt("readmit", readmit)

    def _gateway(self) -> SimNode:
        """Return a node, mostly an active gateway."""
        first = (router.gateways[:1] for router in self.witness.records(Router).values())
        names = [self._replay.names[node_id] for ids in first for node_id in ids]
        other = self._scene.rng.choice(list(self._cluster.nodes))
        return self._cluster.nodes[self._scene.rng.choice([other, *names])]

    def _rules(self) -> tuple[str, ...]:
        amount = self._rng.randint(0, 3)
        return tuple(self._rng.choice(SERVICES) + self._rng.choice(PEERS) for _ in range(amount))

    def _all(self, kind: type[Owned], operator: Operator) -> list[Owned]:
        records = self.witness.records(kind).values()
        return [record for record in records if record.tenant == operator.tenant]

    def _any(self, kind: type[Owned], operator: Operator) -> Owned | None:
        records = self._all(kind, operator)
        return self._rng.choice(records) if records else None

    def _operator(self, tenant: str) -> Operator:
        if tenant not in self._operators:
            rng = random.Random(self._rng.getrandbits(64))
            self._operators[tenant] = Operator(self._cluster, self._replay, rng, tenant, "routers")
            self._operators[tenant].outcomes = self._outcomes
        return self._operators[tenant]
