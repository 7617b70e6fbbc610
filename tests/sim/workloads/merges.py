"""Rotates the snapshots of running guests, disturbs their merges, and watches the helpers.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import itertools
import random
from collections.abc import Iterator

from msgspec.structs import replace

from agent.simulated.guest import SimulatedDomain
from agent.simulated.storage import SimulatedStorage
from shared.derived.vm_properties import attempt_generation
from shared.model import DEFAULT_TENANT, AttemptState, Vm
from tests.sim.client import Client
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SHARED_POOL, SimNode
from tests.sim.observers.events import EarlyHeader, HelperOutlives, SimEvent
from tests.sim.observers.replay import Replay

ASK_S = (3.0, 15.0)
# Longer than libvirt holds a call up. Each commit is seen about once.
COMMIT_S, POLL_S = 10.0, 8.0
KEPT = 2


class Merges:
    def __init__(self, cluster: SimCluster, replay: Replay, seed: int) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"merges of {seed}")
        self._names = (f"rotated-{number}" for number in itertools.count())
        self.client = Client(cluster, replay, random.Random(self._rng.getrandbits(64)), "merge-")

    async def run(self, duration_s: float) -> None:
        end_s = asyncio.get_running_loop().time() + duration_s
        fabric, usual_s = self._cluster.fabric, self._cluster.fabric.times.commit_s
        fabric.times = replace(fabric.times, commit_s=COMMIT_S)
        await asyncio.gather(self._rotate(end_s), self._disturb(end_s))
        fabric.times = replace(fabric.times, commit_s=usual_s)

    async def _rotate(self, end_s: float) -> None:
        while asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(self._rng.uniform(*ASK_S))
            vms = sorted(filter(_runs_with_disks, self._replay.vms.values()), key=lambda vm: vm.id)
            if not vms:
                continue
            vm = self._rng.choice([vm for vm in vms if _is_shared(vm)] * 3 + vms)
            await self.client.take_snapshot(vm.id, next(self._names))
            own = [each.id for each in vm.disks.snapshots if each.name.startswith("rotated-")]
            if len(own) >= self._rng.randint(1, KEPT):
                await self.client.delete_snapshot(vm.id, self._rng.choice(own))

    async def _disturb(self, end_s: float) -> None:
        """Kill helpers or their guests, or migrate their VMs."""
        while asyncio.get_running_loop().time() < end_s:
            await asyncio.sleep(POLL_S)
            nodes = self._cluster.nodes.values()
            for node, name in [(n, name) for n in nodes for name in n.state.storage.helpers][:1]:
                draw, vm = self._rng.random(), self._replay.vms.get(name)
                crashes = 0.45 if node.state.storage.helpers[name] == SHARED_POOL else 0.15
                if draw < 0.05:
                    del node.state.storage.helpers[name]
                elif draw < crashes and vm is not None and _is_active(node, vm):
                    node.state.guest_crashes(name)
                elif draw > 0.9:
                    await self.client.migrate(name)

    def faults(self, event: SimEvent) -> Iterator[EarlyHeader | HelperOutlives]:
        """Yield what is wrong after an event, which the replay has taken."""
        if isinstance(event, EarlyHeader | HelperOutlives) or self._replay.restoring:
            return
        for node in self._cluster.nodes.values():
            for domain in node.state.domains.values():
                if domain.opened:
                    yield from map(EarlyHeader, _early_headers(node.state.storage, domain))
            for name, pool in node.state.storage.helpers.items():
                if pool == SHARED_POOL and (vm := self._replay.vms.get(name)) is not None:
                    yield from map(HelperOutlives, self._leaves_helper(node, vm))

    def _leaves_helper(self, node: SimNode, vm: Vm) -> Iterator[str]:
        # A person has confirmed these off, by mistake if anything runs there.
        off = {record.name for record in self._replay.nodes.values() if record.is_off}
        if node.node_name in off:
            return
        for other in (peer for peer in self._cluster.nodes.values() if peer.node_name not in off):
            if other is not node and _is_active(other, vm) and not _is_active(node, vm):
                yield f"{vm.name} runs on {other.name}, beside its helper on {node.name}"
        domain, attempt = node.state.domains.get(vm.domain_name), vm.status.attempt
        is_its_run = domain is not None and domain.generation == attempt_generation(vm)
        has_ended = attempt is not None and attempt.state is AttemptState.ENDED
        if is_its_run and has_ended and not _is_active(node, vm):
            yield f"{vm.name} is free to restart elsewhere, beside its helper on {node.name}"


def _early_headers(storage: SimulatedStorage, domain: SimulatedDomain) -> Iterator[str]:
    for overlay, upper in domain.opened.items():
        for pool in {file.pool for file in domain.disks.values()}:
            lower = storage.over.get((pool, overlay), upper)
            merged, blocks = (storage.content(pool, name).blocks for name in (lower, upper))
            if not blocks.items() <= merged.items():
                yield f"{overlay} names {lower}, which lacks data of {upper}"


def _is_active(node: SimNode, vm: Vm) -> bool:
    domain = node.state.domains.get(vm.domain_name)
    return domain is not None and domain.is_active()


def _is_shared(vm: Vm) -> bool:
    return any(disk.pool == SHARED_POOL for disk in vm.spec.disks)


def _runs_with_disks(vm: Vm) -> bool:
    runs = vm.status.attempt is not None and vm.status.attempt.state is AttemptState.RUNNING
    return runs and vm.tenant == DEFAULT_TENANT and not vm.deleting and bool(vm.spec.disks)
