"""The gate of rebalancing with real load: 499 VMs on 16 nodes, for 12 weeks.

The first week only gives figures. Then the same cluster runs three times: without a balancer, as
under ``rebalance.mode = auto``, and with a plan every hour by the load of the last half hour. Moves
take no time. The nodes are so small that the VMs need 90 % of all CPUs at their busiest times.

``tests/data/vm-cpu.npz`` has the VMs' vCPUs, memory, and CPU use in quarter hours from July to
September 2013. It is derived from the trace GWA-T-12 ("rnd") of the Grid Workloads Archive,
provided by Bitbrains IT Services Inc. See S. Shen, V. van Beek and A. Iosup, "Statistical
Characterization of Business-Critical Workloads Hosted in Cloud Datacenters", CCGrid 2015.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from datetime import datetime, timedelta

import numpy as np
from msgspec.structs import replace

from controlplane.features.rebalance.reconcilers.automatic import EFFECT_SHOWN_S
from controlplane.scheduler.balance.plan import plan_balance
from controlplane.scheduler.balance.plans import Situation
from controlplane.scheduler.planner import Planner
from controlplane.scheduler.request import SchedulerSettings, memory_needed_mib
from controlplane.scheduler.snapshot import build_snapshot
from controlplane.sessions.peer_cpu_use import HOT_PART
from controlplane.telemetry.points import Floats
from controlplane.telemetry.quarter_hours import (
    DAY,
    QUARTER_S,
    WEEK,
    QuarterTotal,
    busiest_quarters,
    cpus_by_vm,
    cpus_in,
    encode_rows,
    keys_of,
)
from shared.derived.busy_moments import BusyMoments
from shared.journals.rebalancing import RebalanceOrder
from shared.model import Vm
from shared.parts.spec_parts import HaSpec
from tests.bench.result import BenchResult, at_most, figure
from tests.source_tree import ROOT
from tests.worlds.scheduler.cluster_text import EPOCH, make_node, make_vm

TRACE = ROOT / "tests" / "data" / "vm-cpu.npz"
NODES = 16
CPUS_AT_BUSIEST = 0.9
MEMORY_PROMISED = 0.78
# Guests wait for CPUs on a node that is busier than this.
BUSY_PART = 0.85
# Without a balancer the first places decide all: from 4 to 8 % of the load lack CPUs, by luck.
STARTS = 13
LEFT_MAX = 0.25
MOVES_PART_MAX = 0.1
# These VMs have 3.3 vCPUs for each CPU. The default limit of 4 keeps idle ones from gathering.
SETTINGS = SchedulerSettings(cpu_overcommit=8.0)


class Replay:
    """The cluster under one balancer; ``now`` is the first quarter hour that has not passed.

    ``seed`` decides the first places. The VMs do not restart elsewhere: to keep room for lost nodes
    would make each of the 1,900 hourly plans several times as slow.
    """

    def __init__(self, seed: int = 0) -> None:
        with np.load(TRACE) as trace:
            self.use: Floats = (trace["use"] / 255.0) ** 2 * 32
            self.cpus = round(np.percentile(self.use.sum(axis=0), 99.5) / CPUS_AT_BUSIEST / NODES)
            # No node takes a VM with more vCPUs than it has CPUs, so such a VM could never move.
            vcpus = np.clip(trace["vcpus"], 1, self.cpus).astype(int).tolist()
            memory_mib = np.ceil(np.maximum(trace["memory_gib"], 0.25) * 1024).astype(int).tolist()
        needed_mib = list(map(memory_needed_mib, memory_mib, vcpus))
        node_mib = math.ceil(sum(needed_mib) / MEMORY_PROMISED / NODES)
        memory = str(node_mib + SETTINGS.memory_reserve_mib)
        self.nodes = [make_node(f"n{n}", cpus=str(self.cpus), memory=memory) for n in range(NODES)]
        promised = np.column_stack((vcpus, needed_mib))
        self.places = _spread(promised / (self.cpus * SETTINGS.cpu_overcommit, node_mib), seed)
        vms = [
            make_vm(f"v{n}", on=f"n{place}", vcpus=str(vcpus[n]), memory=str(memory_mib[n]))
            for n, place in enumerate(self.places)
        ]
        self.vms = [replace(vm, spec=replace(vm.spec, ha=HaSpec(restart=False))) for vm in vms]
        self.planner = Planner(build_snapshot(self.nodes, self.vms, SETTINGS))
        self.vm_ids = [vm.id for vm in self.vms]
        self.vcpus = sum(vcpus)
        self.now = WEEK
        self.moves = 0
        # The CPUs in use on each node in the last two quarter hours, and when it may be relieved.
        self.half_hour = [self.node_loads(WEEK - 2), self.node_loads(WEEK - 1)]
        self.rests_until = np.zeros(NODES)

    def lacking_part(self, balance: Callable[[Replay], None]) -> float:
        """Run to the trace's end; return the part of all load that was above ``BUSY_PART``."""
        lacking = 0.0
        for quarter in range(WEEK, self.use.shape[1]):
            self.now = quarter
            balance(self)
            self.half_hour = [self.half_hour[1], self.node_loads(self.now)]
            lacking += np.maximum(self.half_hour[1] - BUSY_PART * self.cpus, 0).sum()
        return float(lacking / self.use[:, WEEK:].sum())

    def node_loads(self, quarter: int) -> Floats:
        return np.bincount(self.places, self.use[:, quarter], NODES).astype(np.float64)

    def moments(self) -> BusyMoments:
        """Return what replicas make of the last week."""
        totals = (
            QuarterTotal(
                quarter=quarter,
                used_s=cpus * QUARTER_S,
                covered_vcpu_s=self.vcpus * QUARTER_S,
                running_vcpus=self.vcpus,
            )
            for quarter, cpus in enumerate(
                self.use[:, self.now - WEEK : self.now].sum(axis=0).tolist(), self.now - WEEK
            )
        )
        quarters, keys = busiest_quarters(totals), keys_of(self.vm_ids)
        covered_s = np.full(len(keys), float(QUARTER_S))
        columns = [cpus_in(keys, [encode_rows(keys, self.use[:, q], covered_s)]) for q in quarters]
        cpus = cpus_by_vm(self.vm_ids, columns, ())
        return BusyMoments(at=tuple(map(_date, quarters)), cpus=cpus)

    def recent(self) -> dict[str, float]:
        means = self.use[:, self.now - 2 : self.now].mean(axis=1)
        return dict(zip(self.vm_ids, means.tolist(), strict=True))

    def carry_out(self, order: RebalanceOrder, moments: BusyMoments) -> None:
        situation = Situation(
            order=order,
            planner=self.planner.copy(),
            nodes={node.id: node for node in self.nodes},
            vms=tuple(self.vms),
            now=_date(self.now),
            moments=moments,
            recent_cpus=self.recent() if order.relieves else {},
        )
        for move in plan_balance(situation).moves:
            number = self.vm_ids.index(move.vm)
            moved = _moved(self.vms[number], move.destination, situation.now)
            self.planner.put_vm(self.vms[number], moved)
            self.vms[number] = moved
            self.rests_until[self.places[number]] = self.now + EFFECT_SHOWN_S / QUARTER_S
            self.places[number] = list(situation.nodes).index(move.destination)
            self.moves += 1


def run() -> list[BenchResult]:
    ours, hourly = Replay(), Replay()
    without = sum(Replay(seed).lacking_part(lambda _: None) for seed in range(STARTS)) / STARTS
    left, left_hourly = ours.lacking_part(nightly_with_relief), hourly.lacking_part(every_hour)
    days = (ours.use.shape[1] - WEEK) / DAY
    return [
        figure("rebalance.lacking_without", 100 * without, "% of the load"),
        figure("rebalance.lacking_hourly", 100 * left_hourly, "% of the load"),
        figure("rebalance.lacking", 100 * left, "% of the load"),
        at_most("rebalance.lacking_left", left / without, "× without a balancer", LEFT_MAX),
        figure("rebalance.daily_moves_hourly", hourly.moves / days, "moves a day"),
        figure("rebalance.daily_moves", ours.moves / days, "moves a day"),
        at_most("rebalance.moves_part", ours.moves / hourly.moves, "× hourly", MOVES_PART_MAX),
    ]


def nightly_with_relief(replay: Replay) -> None:
    if replay.now % DAY == 0:
        replay.carry_out(RebalanceOrder(automatic=True), replay.moments())
    is_hot = np.minimum(*replay.half_hour) >= HOT_PART * replay.cpus
    for number in np.flatnonzero(is_hot & (replay.rests_until <= replay.now)):
        order = RebalanceOrder(relieves=replay.nodes[number].id, automatic=True)
        # A relief goes by the last half hour alone.
        replay.carry_out(order, BusyMoments())


def every_hour(replay: Replay) -> None:
    if replay.now % 4 == 0:
        cpus = {vm_id: (used,) for vm_id, used in replay.recent().items()}
        replay.carry_out(RebalanceOrder(), BusyMoments(at=(_date(replay.now),), cpus=cpus))


def _spread(promised: Floats, seed: int) -> list[int]:
    """Place VMs in random order, each on the node of which the least is promised afterwards."""
    places, taken = [0] * len(promised), np.zeros((NODES, 2))
    for number in np.random.default_rng(seed).permutation(len(promised)):
        places[number] = int((taken + promised[number]).max(axis=1).argmin())
        taken[places[number]] += promised[number]
    return places


def _moved(vm: Vm, node_id: str, now: datetime) -> Vm:
    assert vm.status.attempt is not None, "every VM runs"
    attempt = replace(vm.status.attempt, node=node_id, permitted_at=now)
    return replace(vm, status=replace(vm.status, node=node_id, attempt=attempt))


def _date(quarter: int) -> datetime:
    return EPOCH + timedelta(seconds=quarter * QUARTER_S)
