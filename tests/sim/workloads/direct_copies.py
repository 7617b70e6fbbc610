"""Interrupts direct copies and the migration network, and watches checkpoints, files and paths.

This module has its own source of randomness: it draws nothing from that of other parts.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Iterator
from typing import Any

from agent.simulated.fabric import MIGRATION_SUFFIX
from shared.derived.vm_properties import files_of, moves_by_file
from shared.model import Node, Vm
from tests.sim.cluster import SimCluster
from tests.sim.components.node import SimNode
from tests.sim.faults.processes import start_agent
from tests.sim.observers.events import (
    Arrived,
    Committed,
    RecordsLost,
    SimEvent,
    Started,
    UsedPartialCopy,
    WrongArrival,
)
from tests.sim.observers.replay import Replay

UNIT_SHARE = NETWORK_SHARE = 0.8
# Of the time, in which one node is cut off from the migration network.
UNPLUGGED_SHARE = 0.3
# Without a limit, a file takes a second. With these it takes 8 and 32.
LIMITS_MIB_PER_S = (0, 0, 128, 32)
INTERRUPT_S = (1.0, 20.0)


def copy_options(cluster: SimCluster, rng: random.Random) -> dict[str, Any]:
    """Return the fields for ``--mib-per-s`` and ``--compress``; none without direct copies."""
    if not cluster.settings.direct_copies:
        return {}
    return {"mib_per_s": rng.choice(LIMITS_MIB_PER_S), "compress": rng.random() < 0.3}


class CopyTrouble:
    """Create it before the agents start: it decides which nodes have the unit."""

    def __init__(
        self, cluster: SimCluster, replay: Replay, seed: int, outcomes: Counter[str]
    ) -> None:
        self._cluster = cluster
        self._replay = replay
        self._rng = random.Random(f"direct copies of {seed}")
        self._outcomes = outcomes
        self._network_rng = random.Random(f"migration network of {seed}")
        self._on_network: list[str] = []
        # Nodes that may never be told of a copy's end. They delete its checkpoint after days.
        self._untold: set[str] = set()
        for node in cluster.nodes.values():
            node.state.has_files_unit = self._rng.random() < UNIT_SHARE

    def add_migration_network(self) -> None:
        """Give most nodes a migration address; call it before the agents start."""
        for name, node in self._cluster.nodes.items():
            if self._network_rng.random() < NETWORK_SHARE:
                node.migration_address = name + MIGRATION_SUFFIX
                self._on_network.append(name)

    async def run(self, duration_s: float) -> None:
        loop = asyncio.get_running_loop()
        end_s = loop.time() + duration_s
        while loop.time() < end_s:
            await asyncio.sleep(self._rng.uniform(*INTERRUPT_S))
            self._cluster.fabric.unplugged.clear()
            if self._on_network and self._network_rng.random() < UNPLUGGED_SHARE:
                self._cluster.fabric.unplugged.add(self._network_rng.choice(self._on_network))
                self._outcomes["migration network: cut"] += 1
            relays = self._cluster.fabric.relays.values()
            if busy := [
                relay for relay in relays if relay.files and relay.used and not relay.ended
            ]:
                relay = self._rng.choice(busy)
                name = self._rng.choice(("", "", relay.destination, relay.source_node))
                self._outcomes[f"direct copy: {'agent killed' if name else 'cut'}"] += 1
                if name:
                    self._cluster.nodes[name].crash_agent()
                    start_agent(self._cluster.nodes[name])
                else:
                    relay.end()
        self._cluster.fabric.unplugged.clear()

    def faults(self, event: SimEvent) -> Iterator[UsedPartialCopy | WrongArrival]:
        """Yield what is wrong with the files of a guest that has started or arrived."""
        nodes = self._cluster.nodes
        if isinstance(event, RecordsLost):
            self._untold.update(nodes)
        elif isinstance(event, Committed):
            records = (record for _, _, record in event.records)
            self._untold.update(r.name for r in records if isinstance(r, Node) and r.is_off)
        elif isinstance(event, Started) and event.node in nodes:
            yield from map(UsedPartialCopy, _checkpoints_in_use(nodes[event.node]))
        elif isinstance(event, Arrived) and (vm := self._replay.vms.get(event.vm_id)):
            yield from map(WrongArrival, self._differences(vm, event))

    def complaints(self) -> Iterator[str]:
        for name, node in self._cluster.nodes.items():
            if name not in self._untold:
                for work in node.state.storage.resumable:
                    yield f"{name} still has the checkpoint of {work}"
        for name, relay in self._cluster.fabric.relays.items():
            is_due = {relay.source_node, relay.destination} <= {*self._on_network}
            if relay.dialled and is_due != relay.dialled.endswith(MIGRATION_SUFFIX):
                yield f"the data of {name} took the wrong network, to {relay.dialled}"

    def _differences(self, vm: Vm, event: Arrived) -> Iterator[str]:
        """Compare the backing files that a live migration has copied with their originals."""
        claim = vm.status.migration
        if not claim or claim.generation != event.generation:
            return
        names = (self._replay.names[claim.source], event.node)
        old, new = (self._cluster.nodes[name].state.storage for name in names)
        pools = {disk.name: disk.pool for disk in vm.spec.disks}
        for chain in files_of(vm.id, vm.spec, vm.disks):
            if chain.disk in claim.copied and moves_by_file(vm.disks, claim.copied):
                for key in ((pools[chain.disk], name) for name in chain.files[:-1]):
                    if key in new.partial or key in new.unflushed:
                        yield f"{vm.name} has arrived, and {key[1]} is not whole and flushed"
                    elif new.content(*key).blocks != old.content(*key).blocks:
                        yield f"{vm.name} has arrived, and {key[1]} has other data"


def _checkpoints_in_use(node: SimNode) -> Iterator[str]:
    storage = node.state.storage
    for work, copies in storage.resumable.items():
        guests = (domain for domain in node.state.domains.values() if domain.is_active())
        files = [file for domain in guests for file in domain.disks.values()]
        used = [storage.content(f.pool, name) for f in files for name in storage.chain(f)]
        for copy in copies:
            if any(copy.content is content for content in used):
                yield f"a guest on {node.name} uses {copy.file.copy.name}, which {work} may resume"
