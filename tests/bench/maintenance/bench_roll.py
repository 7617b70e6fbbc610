"""The gates of a rolling update: its migrations, and the time to plan one for a large cluster.

The leader takes simulated nodes through a whole run, in virtual time.
"""

from __future__ import annotations

import random
import time
from collections import Counter

from controlplane.features.maintenance.pins import Records, pins_of
from controlplane.features.maintenance.plan import PlanInputs, plan_run
from controlplane.scheduler.request import SchedulerSettings, unruled
from controlplane.scheduler.snapshot import build_snapshot
from shared.records.maintenance import RunOptions
from tests.bench.result import BenchResult, at_most, figure, none
from tests.sim.bench import Bench
from tests.sim.bench import run as simulate
from tests.sim.maintenance.planned_roll import add_guest, roll_as_planned
from tests.worlds.scheduler.cluster_text import make_node, make_vm

NODES, VMS_EACH = 20, 10
MIGRATIONS_PER_VM_MAX = 1.1
# Together they take 60 % of a simulated node's memory.
MEMORIES_MIB = (640, 512, 384, 256, 256)
LARGE_NODES, LARGE_VMS_EACH = 1000, 20
SIZES = ((1, 1024), (2, 2048), (2, 4096), (4, 8192), (8, 16384))
PLAN_S_MAX = 15.0


def run() -> list[BenchResult]:
    results: list[BenchResult] = []

    async def story(bench: Bench) -> None:
        await bench.cluster.start()
        await bench.cluster.until_ready()
        count = NODES * VMS_EACH
        for number in range(count):
            await add_guest(
                bench, f"vm-{number}", MEMORIES_MIB[number // NODES % len(MEMORIES_MIB)]
            )
        assert set(Counter(bench.places().values()).values()) == {VMS_EACH}, "evenly loaded"
        rolled = await roll_as_planned(bench, RunOptions(), bench.cluster.nodes)
        made, as_planned = len(rolled.moves), Counter(rolled.moves) & Counter(rolled.planned)
        results.extend(
            [
                at_most("roll.migrations", made / count, "per VM", MIGRATIONS_PER_VM_MAX),
                figure("roll.planned", len(rolled.planned) / count, "per VM"),
                figure("roll.as_planned", 100 * as_planned.total() / made, "% of destinations"),
            ]
        )

    simulate(story, NODES)
    return [*results, *_large_plan()]


def _large_plan() -> list[BenchResult]:
    """Plan VMs of five sizes with local disks; every tenth must run apart from two others."""
    rng, vms = random.Random(1), []
    big = {"cpus": "64", "memory": str(256 * 1024), "pools": "default:4000:4000"}
    nodes = [make_node(f"n{number}", **big) for number in range(LARGE_NODES)]
    for number in range(LARGE_NODES * LARGE_VMS_EACH):
        vcpus, memory = map(str, rng.choice(SIZES))
        group = f"g{number // 3}!" if number < LARGE_NODES * LARGE_VMS_EACH // 10 else ""
        place = {"on": f"n{number % LARGE_NODES}", "apart": group, "disks": "default:20"}
        vms.append(make_vm(f"vm-{number}", vcpus=vcpus, memory=memory, **place))
    snapshot = build_snapshot(nodes, vms, SchedulerSettings())
    records = Records({node.id: node for node in nodes}, vms)
    began_s = time.process_time()
    plan = plan_run(PlanInputs(records, {}, {}), snapshot, unruled, records.nodes, RunOptions())
    planned_s = time.process_time()
    pins_of(snapshot, records, vms[::LARGE_NODES], unruled, stop_local=False)
    return [
        at_most("roll.plan", planned_s - began_s, "s of CPU", PLAN_S_MAX),
        figure("roll.pins", 1000 * (time.process_time() - planned_s), "ms of CPU"),
        none("roll.refusals", plan.refusal_count, "VMs"),
    ]
