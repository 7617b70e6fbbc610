"""Measures how fast waiting VMs are bound to nodes, compared with how fast keys are written.

A bind is two keys: the VM and an event. The leader's own loop places the VMs, with the real
applier, store client and etcd, as in ``bench_applier``. Each turn creates VMs for a while, which
tells how many keys a second the applier and etcd write just then, and binds all of these VMs.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from typing import Any, cast

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.transaction import Transaction
from controlplane.reconcilers.placement.capacity import Capacity
from controlplane.reconcilers.placement.placement import PlaceVms
from controlplane.scheduler.request import SchedulerSettings
from controlplane.store.applier import GROUP_WRITES_MAX
from controlplane.telemetry.exporter import unscraped_metrics
from controlplane.telemetry.windows import Windows
from shared.model import Node
from shared.runtime.clock import SystemClock
from shared.runtime.executor import ThreadOffload
from tests.bench.bench_applier import Writer, writing
from tests.bench.bootstrap import lower_bound
from tests.bench.result import BenchResult, at_least, figure
from tests.contract.store.etcd_process import EtcdCluster
from tests.worlds.core.term_parts import term_parts
from tests.worlds.scheduler.cluster_text import make_node

NODES = 1_000
KEYS_PER_BIND = 2
TURNS = 10
# The first turns pay for caches and connections that later ones find warm.
WARM_UP_TURNS = 2
# Binds a second, compared with the keys a second at two keys each.
SHARE_MIN = 0.5


class Turn(Struct, frozen=True):
    """Keys and binds per second, one after the other."""

    keys: float
    binds: float


class AddNodes(Struct, frozen=True):
    """Writes the records of nodes, as their agents' reports do."""

    nodes: tuple[Node, ...]

    def decide(self, transaction: Transaction) -> None:
        for node in self.nodes:
            transaction.put(node)


class TrustedSessions:
    """Agents' sessions in which every node is connected."""

    def trusts(self, node_id: str) -> bool:
        return True

    def on_trust_change(self, observer: object) -> None:
        pass


def run() -> list[BenchResult]:
    with EtcdCluster(1) as cluster:
        turns = asyncio.run(_measure(cluster))
    shares = [turn.binds / (turn.keys / KEYS_PER_BIND) for turn in turns]
    bound = f"95 % lower bound of the median of {len(turns)} turns"
    return [
        figure("placement.keys", statistics.median(turn.keys for turn in turns), "keys/s"),
        figure("placement.binds", statistics.median(turn.binds for turn in turns), "1/s"),
        at_least("placement.binds_to_keys", lower_bound(shares), "ratio", SHARE_MIN, bound),
    ]


async def _measure(cluster: EtcdCluster) -> list[Turn]:
    planning = ThreadOffload("planning")
    try:
        async with writing(cluster) as writer:
            await _add_nodes(writer)
            sessions = cast(Any, TrustedSessions())
            capacity = Capacity(writer.state, sessions, SchedulerSettings())
            await capacity.build(planning)
            turns = [await _turn(writer, capacity, planning) for _ in range(WARM_UP_TURNS + TURNS)]
            capacity.close()
            assert writer.informer.mismatches == 0, "the leader alone writes"
    finally:
        planning.close()
    return turns[WARM_UP_TURNS:]


async def _turn(writer: Writer, capacity: Capacity, planning: ThreadOffload) -> Turn:
    keys = await writer.turn(GROUP_WRITES_MAX)
    waiting = len(writer.state.vm_ids_to_place())
    async with writer.applying(GROUP_WRITES_MAX) as applier:
        metrics, clock = unscraped_metrics(Windows()), SystemClock()
        place = PlaceVms(
            term_parts(applier=applier, state=writer.state, clock=clock, offload=planning),
            capacity,
            metrics,
        )
        began_s = time.perf_counter()
        while writer.state.vm_ids_to_place():
            await place.reconcile()
        return Turn(keys, waiting / (time.perf_counter() - began_s))


async def _add_nodes(writer: Writer) -> None:
    nodes = [_node(number) for number in range(NODES)]
    async with writer.applying(GROUP_WRITES_MAX) as applier:
        for start in range(0, NODES, 100):
            await applier.submit(AddNodes(tuple(nodes[start : start + 100])))


def _node(number: int) -> Node:
    node = make_node(
        f"n{number:05}",
        cpus="64",
        memory=str(512 * 1024),
        pools="default:20000:20000",
        networks="lan",
        artefacts="tiny-kernel,tiny-initrd",
    )
    return replace(node, id=f"node-{number:05}")
