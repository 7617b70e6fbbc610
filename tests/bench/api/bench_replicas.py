"""Measures how reads grow with replicas: real ones, which answer from their own memory.

Two clients read one VM, both from one replica or each from its own; the turns alternate. Clients
and replicas share the machine's cores, which limits the growth. So the rate for sizing is that per
second of the replicas' CPU time.
"""

from __future__ import annotations

import asyncio
import statistics
from collections.abc import Sequence
from pathlib import Path
from urllib.parse import urlsplit

from tests.bench.bench_footprint import cpu_s, small_vm
from tests.bench.bootstrap import lower_bound
from tests.bench.result import BenchResult, at_least, figure
from tests.bench.rigs.served_apps import load_client, send
from tests.lab.cluster import Lab, LabPlan
from tests.lab.novacron import Novacron
from tests.lab.state import LabState, ReplicaState

PAIRS = 12
RUN_S = 1.0
GROWTH_MIN = 1.2
NO_LIMITS = ("--set", "requests.per_second=100000", "--set", "requests.at_once=100000")


def run() -> list[BenchResult]:
    with Lab(LabPlan(nodes=1, replicas=2)) as lab:
        Novacron(lab.state())("cluster", "settings", *NO_LIMITS)
        api = lab.api()
        vm_id = api.wait(api.create_vm(small_vm(0))).target
        api.wait(api.act(vm_id, "stop"))
        api.close()
        pairs = asyncio.run(_pairs(lab.state(), vm_id))
    (one, one_cost), (two, two_cost) = (
        zip(*side, strict=True) for side in zip(*pairs, strict=True)
    )
    growth = lower_bound([more / fewer for fewer, more in zip(one, two, strict=True)])
    bound = f"95 % lower bound of the median of {PAIRS} pairs"
    return [
        figure("replicas.one", statistics.median(one), "requests/s"),
        figure("replicas.two", statistics.median(two), "requests/s"),
        at_least("replicas.growth", growth, "ratio", GROWTH_MIN, bound),
        figure("replicas.one_per_core", statistics.median(one_cost), "requests/s"),
        figure("replicas.two_per_core", statistics.median(two_cost), "requests/s"),
    ]


async def _pairs(state: LabState, vm_id: str) -> list[list[tuple[float, float]]]:
    token = Path(state.token).read_text().strip()  # noqa: ASYNC240
    order = {"path": f"/api/v1/vms/{vm_id}", "token": token, "ca": state.ca}
    order |= {"seconds": RUN_S, "connections": 8}
    first, second = state.replicas
    async with load_client() as client, load_client() as other:

        async def turn(replicas: Sequence[ReplicaState]) -> tuple[float, float]:
            """Return the requests in a second, and in a second of the replicas' CPU time."""
            pids = {replica.pid for replica in replicas}
            before_s = sum(map(cpu_s, pids))
            places = [urlsplit(replica.url) for replica in replicas]
            answers = await asyncio.gather(
                *(
                    send(sender, order | {"host": place.hostname, "port": place.port})
                    for sender, place in zip((client, other), places, strict=True)
                )
            )
            answered = sum(answer["answered"] for answer in answers)
            return answered / RUN_S, answered / (sum(map(cpu_s, pids)) - before_s)

        await turn((first, second))
        return [[await turn((first, first)), await turn((first, second))] for _ in range(PAIRS)]
