"""The cost of traces: replicas with traces off, on, and on while the collector hangs.

Each of the three has its own etcd and a simulated node. Short runs alternate between them, so that
whatever else the machine does falls on all. The agent's memory is measured in two labs.
"""

from __future__ import annotations

import asyncio
import random
import statistics
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from urllib.parse import urlsplit

from controlplane.features.traces import otlp
from controlplane.features.traces.exporter import BATCH_SPANS_MAX
from tests.bench.bench_footprint import SETTLE_S, VMS, resident_mib, small_vm
from tests.bench.bootstrap import lower_bound
from tests.bench.result import BenchResult, at_least, at_most, figure
from tests.bench.rigs.served_apps import load_client, rate
from tests.integration.replica_api import BASE
from tests.integration.simulated_agent import WitnessNode
from tests.integration.world import LONG_LEASE, World, new_world
from tests.lab.cluster import Lab, LabPlan
from tests.otlp_receiver import Receiver
from tests.worlds.features.traces import a_span

READ_ROUNDS = 80
CREATE_ROUNDS = 80
WARM_UP_ROUNDS = 3
VMS_PER_RUN = 12
READS_MIN = 0.95
CREATIONS_MIN = 0.9
AGENT_MEMORY_MAX = 1.02
STALL_MAX_MS = 20.0


def run() -> list[BenchResult]:
    with Receiver() as working, Receiver() as hanging:
        hanging.responds.clear()
        results = asyncio.run(_replicas({"off": None, "on": working, "hanging": hanging}))
        assert hanging.requests, "the replica has tried to export"
        assert sum(span.name == "vm.create" for span in working.spans()) >= CREATE_ROUNDS
    with Receiver() as working:
        off_mib, on_mib = _agent_mib(""), _agent_mib(working.url)
        assert any(span.instance == "n1" for span in working.spans()), "the agent has sent spans"
    return [
        *results,
        figure("traces.agent_memory_off", off_mib, "MiB"),
        at_most("traces.agent_memory", on_mib / off_mib, "ratio", AGENT_MEMORY_MAX),
        at_most("traces.encoding_stall", asyncio.run(_longest_stall_ms()), "ms", STALL_MAX_MS),
    ]


async def _replicas(receivers: dict[str, Receiver | None]) -> list[BenchResult]:
    async with AsyncExitStack() as stack:
        worlds = {}
        for name, receiver in receivers.items():
            traces = {} if receiver is None else {"traces": {"url": receiver.url}}
            world = worlds[name] = await stack.enter_async_context(new_world(LONG_LEASE | traces))
            unlimited = {"requests": {"per_second": 1_000_000, "at_once": 1_000_000}}
            answer = await world.api.send("PATCH", f"{BASE}/cluster/settings", unlimited)
            answer.raise_for_status()
            await stack.enter_async_context(world.agent(WitnessNode("n1"), telemetry=False))
            await world.api.done(await world.api.create("read"))
        reads = partial(_reads_per_s, await stack.enter_async_context(load_client()))
        return [
            *await _compare("reads", worlds, reads, READ_ROUNDS, READS_MIN),
            *await _compare("creations", worlds, _creations_per_s, CREATE_ROUNDS, CREATIONS_MIN),
        ]


async def _compare(
    what: str,
    worlds: dict[str, World],
    measure: Callable[[World], Awaitable[float]],
    rounds: int,
    ratio_min: float,
) -> list[BenchResult]:
    rates: dict[str, list[float]] = {name: [] for name in worlds}
    rng = random.Random(1)
    for number in range(WARM_UP_ROUNDS + rounds):
        for name in rng.sample(list(worlds), len(worlds)):
            measured = await measure(worlds[name])
            if number >= WARM_UP_ROUNDS:
                rates[name].append(measured)
    off = rates.pop("off")
    results = [figure(f"traces.{what}_off", statistics.median(off), "a second")]
    for name, on in rates.items():
        ratios = [with_traces / without for with_traces, without in zip(on, off, strict=True)]
        bound = f"95 % lower bound of the median of {rounds} rounds"
        results += [
            figure(f"traces.{what}_{name}_median", statistics.median(ratios), "ratio"),
            at_least(f"traces.{what}_{name}", lower_bound(ratios), "ratio", ratio_min, bound),
        ]
    return results


async def _reads_per_s(client: asyncio.subprocess.Process, world: World) -> float:
    order = {"port": urlsplit(world.replica.api_url).port, "path": f"{BASE}/vms/read"}
    return await rate(
        client, order | {"token": world.cell.token, "ca": str(world.cell.files.ca_file)}
    )


async def _creations_per_s(world: World) -> float:
    """Create stopped VMs, for which no simulated guest's start is awaited, and delete them."""
    api, names = world.api, [f"web-{number}" for number in range(VMS_PER_RUN)]

    async def create(name: str) -> None:
        await api.done(await api.create(name, power="stopped"))

    async def delete(name: str) -> None:
        await api.done(await api.delete(name))

    started = time.perf_counter()
    await asyncio.gather(*map(create, names))
    took_s = time.perf_counter() - started
    await asyncio.gather(*map(delete, names))
    return VMS_PER_RUN / took_s


def _agent_mib(collector: str) -> float:
    with Lab(LabPlan(nodes=1, cpus=8, memory_mib=8192, collector=collector)) as lab:
        api = lab.api()
        for operation in [api.create_vm(small_vm(number)) for number in range(VMS)]:
            assert api.wait(operation).state == "succeeded"
        api.close()
        time.sleep(SETTLE_S)
        agent_pid = lab.state().nodes[0].agent_pid
        assert agent_pid is not None, "the agent runs"
        return resident_mib(agent_pid)


async def _longest_stall_ms() -> float:
    """Return the most CPU time that encoding a full batch takes between two turns of the loop."""
    batch = [("n1", a_span(number)) for number in range(1, BATCH_SPANS_MAX + 1)]
    encoding = asyncio.create_task(otlp.encode(batch, lambda source: {}))
    longest_s = 0.0
    while not encoding.done():
        before_s = time.thread_time()
        await asyncio.sleep(0)
        longest_s = max(longest_s, time.thread_time() - before_s)
    return longest_s * 1000
