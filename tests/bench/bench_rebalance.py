"""The gates of the balancer's search: against Ganeti's hbal, and in a cell of 1,000 nodes.

Both balancers get the same cluster in the same run, and hbal scores both results. It takes every
vCPU as busy, so the VMs' figures say the same.
"""

from __future__ import annotations

import itertools
import random
import re
import resource
import subprocess
import tempfile
import time
from collections import Counter
from pathlib import Path

from msgspec.structs import replace

from controlplane.scheduler.balance.plan import plan_balance
from controlplane.scheduler.balance.plans import BalancePlan, Situation
from controlplane.scheduler.balance.recheck import why_dropped
from shared.journals.rebalancing import MOVES_MAX, MovePurpose, PlannedMove
from shared.model import Vm
from shared.parts.node_power import NodeLoss
from tests.bench.result import BenchResult, at_most, figure, none
from tests.bench.rigs import rebalance_empty_node, rebalance_replay
from tests.worlds.scheduler.balance_cases import (
    cannot_lose,
    carried_out,
    situation_of,
    with_records,
)
from tests.worlds.scheduler.cluster_text import make_node, make_vm

VMS_EACH = 20
CPUS, MEMORY_MIB, SYSTEM_MIB = 64, 512 * 1024, 4 * 1024
# vCPUs, GiB of memory, and how frequent such a VM is.
SIZES = (
    (4, 4, 0.33),
    (4, 8, 0.22),
    (4, 16, 0.02),
    (8, 16, 0.16),
    (8, 32, 0.06),
    (16, 32, 0.11),
    (16, 64, 0.03),
    (32, 64, 0.04),
    (32, 128, 0.025),
    (32, 256, 0.005),
)
TIME_PART = 1 / 50
LARGE_GATE_S = 2.0
_POLICY = "4096,2,20480,1,1,1|128,1,1024,1,1,1;524288,64,8388608,16,8,12|ext|4.0|64.0"


def run() -> list[BenchResult]:
    return [*_against_hbal(), *rebalance_empty_node.run(), *_large(), *rebalance_replay.run()]


def cell(count: int, seed: int = 1) -> Situation:
    """Return a cluster whose VMs have chosen their nodes with a strong bias."""
    chance = random.Random(seed)
    options = {"cpus": str(CPUS), "pools": "san:100000000:100000000:shared"}
    nodes = [
        make_node(f"n{number:05}", memory=str(MEMORY_MIB - SYSTEM_MIB + 512), **options)
        for number in range(count)
    ]
    bias = list(itertools.accumulate(chance.random() ** 2 for _ in nodes))
    memory, vcpus, vms = Counter[int](), Counter[int](), list[Vm]()
    while len(vms) < count * VMS_EACH:
        ((cpus, gib, _),) = chance.choices(SIZES, [weight for _, _, weight in SIZES])
        (row,) = chance.choices(range(count), cum_weights=bias)
        if memory[row] + gib * 1024 > MEMORY_MIB - SYSTEM_MIB or vcpus[row] + cpus > 4 * CPUS:
            continue
        memory[row] += gib * 1024
        vcpus[row] += cpus
        size = {"vcpus": str(cpus), "memory": str(gib * 1024), "disks": "san:20"}
        vms.append(make_vm(f"v{len(vms):06}", on=nodes[row].name, **size))
    return situation_of(nodes, vms, cpus={vm.id: float(vm.spec.vcpus) for vm in vms})


def _against_hbal() -> list[BenchResult]:
    """hbal fills the room that the VMs of a lost node would need, so the gates are for VMs that
    wait for their node. What keeping that room costs is a figure.
    """
    restarting = cell(20)
    waiting = replace(restarting, vms=[_waits_for_its_node(vm) for vm in restarting.vms])
    _, their_moves, their_s = _hbal(waiting)
    theirs = carried_out(restarting, their_moves)
    plan, took_s = min((_timed(waiting) for _ in range(5)), key=lambda each: each[1])
    ours = carried_out(waiting, plan.moves)
    careful, careful_s = _timed(restarting)
    spared = carried_out(restarting, careful.moves)
    return [
        figure("rebalance.score_before", _score(waiting), "score"),
        at_most("rebalance.score", _score(ours), "score", _score(theirs)),
        at_most("rebalance.moves", len(plan.moves), "moves", len(their_moves)),
        at_most("rebalance.time", took_s, "s of CPU", round(their_s * TIME_PART, 3)),
        none("rebalance.next_plan", len(plan_balance(ours).moves), "moves"),
        figure("rebalance.hbal.time", their_s, "s of CPU"),
        figure("rebalance.hbal.cannot_be_lost", cannot_lose(theirs), "nodes"),
        figure("rebalance.spare.score", _score(spared), "score"),
        figure("rebalance.spare.moves", len(careful.moves), "moves"),
        figure("rebalance.spare.time", careful_s, "s of CPU"),
        none("rebalance.spare.cannot_be_lost", cannot_lose(spared), "nodes"),
    ]


def _large() -> list[BenchResult]:
    plan, took_s = _timed(situation := cell(1000))
    began_s = time.process_time()
    dropped = why_dropped(situation, plan.moves[0])
    return [
        at_most("rebalance.large.time", took_s, "s of CPU", LARGE_GATE_S),
        figure("rebalance.large.check_again", time.process_time() - began_s, "s of CPU"),
        none("rebalance.large.too_few", MOVES_MAX - len(plan.moves) + bool(dropped), "moves"),
    ]


def _timed(situation: Situation) -> tuple[BalancePlan, float]:
    """Plan without the answers that a planner keeps from earlier plans."""
    situation = with_records(situation)
    began_s = time.process_time()
    plan = plan_balance(situation)
    return plan, time.process_time() - began_s


def _waits_for_its_node(vm: Vm) -> Vm:
    return replace(vm, spec=replace(vm.spec, ha=replace(vm.spec.ha, on_node_loss=NodeLoss.WAIT)))


def _score(situation: Situation) -> float:
    return _hbal(situation, "--max-length=0")[0]


def _hbal(situation: Situation, *options: str) -> tuple[float, list[PlannedMove], float]:
    """Return hbal's score of a cluster, its moves, and the CPU time that it took."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "cluster.data")
        path.write_text(_as_text(situation))
        before_s = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime
        command = ["hbal", "-t", str(path), "--ignore-dynu", *options]
        text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        took_s = resource.getrusage(resource.RUSAGE_CHILDREN).ru_utime - before_s
    (score,) = re.findall(r"^Initial score: ([\d.]+)", text, re.MULTILINE)
    moves = [
        PlannedMove(vm=vm, name=vm, source=source, destination=to, purpose=MovePurpose.EVEN)
        for vm, source, to in re.findall(r"^ +\d+\. (\S+) +(\S+) +=> (\S+)", text, re.MULTILINE)
    ]
    return float(score), moves, took_s


def _as_text(situation: Situation) -> str:
    """Return a cluster in the format of ganeti-htools."""
    free = dict.fromkeys(situation.nodes, MEMORY_MIB - SYSTEM_MIB)
    vms = []
    for vm in situation.vms:
        spec, node = vm.spec, vm.status.node or ""
        free[node] -= spec.memory_mib
        vms.append(f"{vm.id}|{spec.memory_mib}|20480|{spec.vcpus}|running|Y|{node}||ext||1\n")
    nodes = [
        f"{node}|{MEMORY_MIB}|{SYSTEM_MIB}|{mib}|8388608|8388608|{CPUS}|{'N' if row else 'M'}|g|1\n"
        for row, (node, mib) in enumerate(free.items())
    ]
    policies = f"|{_POLICY}\nall|{_POLICY}\n"
    return "\n".join(("all|g|preferred||\n", "".join(nodes), "".join(vms), "", policies))
