"""Measures graphs of 30 days of one VM, the size of their files, and what recording them costs.

Three replicas each have a month of every VM, which is more than agents ever send them together. One
answers over TLS, and reads the parts of the other two.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, cast

import numpy as np
from msgspec.structs import replace

from controlplane.api.app import build_app
from controlplane.registry import ROUTES
from controlplane.sessions.peer_messages import FiguresRead, PeerAnswer, PeerRequest, ReadFigures
from controlplane.sessions.peer_reads import PeerReads
from controlplane.telemetry.metrics_history import MINUTES, PASS_S, QUARTERS, MetricsHistory, Ring
from controlplane.telemetry.point_files import PointFolder
from controlplane.telemetry.points import FIGURES, MINUTE_S, PEAKS, Points, encode
from controlplane.telemetry.windows import PERIOD_S, WINDOW_S, Windows
from shared.messages.samples import Sample
from shared.runtime.codec import pack, unpack
from shared.runtime.executor import ThreadOffload, inline
from tests.bench.result import BenchResult, at_most, figure
from tests.bench.rigs.served_apps import access_log, load_client, send, serving, write_certificate
from tests.running_vms import running_vm
from tests.worlds.api.world import BORN, World

VMS = 200
REPLICAS = ("r1", "r2", "r3")
SECONDS = 3.0
GRAPH_MAX_MS = 50.0
FILE_MAX_KB = 250.0
# As many as the largest cell has.
RECORDED = 50_000


def run() -> list[BenchResult]:
    """Measure, and hold the time of a graph and the size of a file against their gates."""
    with tempfile.TemporaryDirectory(prefix="novacron-bench-") as folder:
        return asyncio.run(_measure(Path(folder)))


async def _measure(directory: Path) -> list[BenchResult]:
    write_certificate(directory)
    world = World()
    world.limit_requests()
    node_id = world.join("n1")
    vm_ids = [world.ids.new("vm") for _ in range(VMS)]
    for number, vm_id in enumerate(vm_ids):
        world.state.put(running_vm(vm_id, number, node_id, "boot", BORN), number + 1)
    thread = ThreadOffload("metrics")
    histories = {}
    for name in REPLICAS:
        files = PointFolder(directory / name)
        files.free_bytes()
        for vm_id in vm_ids:
            for ring in (MINUTES, QUARTERS):
                files.write(vm_id, ring.pieces(_full(ring, world.clock.now().timestamp())))
        histories[name] = MetricsHistory(world.windows, files, thread, world.clock)
    reads = PeerReads(
        world.windows, histories["r1"], lambda: REPLICAS[1:], partial(_answer, histories)
    )
    app = build_app(replace(world.context, figures=reads), world.metrics, ROUTES)
    async with AsyncExitStack() as stack:
        stack.enter_context(access_log(directory))
        port = await stack.enter_async_context(serving(app, directory))
        client = await stack.enter_async_context(load_client())
        order = {
            "port": port,
            "ca": str(directory / "ca.crt"),
            "token": world.token,
            "path": f"/api/v1/vms/{vm_ids[VMS // 2]}/metrics?since=30d",
            "connections": 1,
            "seconds": SECONDS,
        }
        answered = await send(client, order)
    thread.close()
    size_kb = (directory / "r1" / vm_ids[0]).stat().st_size / 1000
    return [
        at_most("metrics.month_p95", 1000 * answered["p95_s"], "ms", GRAPH_MAX_MS),
        at_most("metrics.file", size_kb, "kB", FILE_MAX_KB),
        figure("metrics.recording", await _recording_percent(world, directory), "% of a core"),
    ]


def _full(ring: Ring, now_s: float) -> Points:
    """Return points of different values for every place of a ring."""
    last = int(now_s // MINUTE_S) // ring.period_min
    minutes = np.arange(last + 1 - ring.places, last + 1) * ring.period_min
    values = np.arange(ring.places, dtype=np.float64)[:, None]
    return Points(
        minutes,
        np.full(ring.places, float(MINUTE_S * ring.period_min)),
        np.repeat(values, len(FIGURES), axis=1),
        np.repeat(values, len(PEAKS), axis=1),
    )


async def _answer(
    histories: dict[str, MetricsHistory], address: str, request: PeerRequest, limit_s: float
) -> PeerAnswer:
    """Answer as a peer does, through the same encoding."""
    assert isinstance(request, ReadFigures), "only figures are asked for"
    (vm_id,) = request.objects
    points = await histories[address].points(vm_id, request.since, request.period_min)
    read = FiguresRead(points={vm_id: encode(points, request.period_min)})
    return unpack(pack(read), cast(Any, PeerAnswer))


async def _recording_percent(world: World, directory: Path) -> float:
    """Return the share of a core that it takes to record all VMs of the largest cell."""
    windows, now_s = Windows(), world.clock.now().timestamp()
    for number in range(VMS):
        for age_s in np.arange(WINDOW_S, -1, -PERIOD_S):
            windows.add(Sample(object=f"vm-{number}", at=now_s - float(age_s), memory_bytes=1.0))
    history = MetricsHistory(windows, PointFolder(directory / "recorded"), inline, world.clock)
    await history.record()
    began_s = time.process_time()
    await history.record()
    each_s = (time.process_time() - began_s) / VMS
    return 100 * each_s * RECORDED / PASS_S
