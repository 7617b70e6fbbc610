"""Measures scrapes of a replica with 50,000 VMs, and how long they hold its event loop.

So are the looks at all records by which alerts are judged. Held is CPU time, so that other programs
on the machine do not count.
"""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from controlplane.__main__ import COLLECT_AFTER
from controlplane.services.cluster.scrape import CACHE_TTL_S, scrape
from controlplane.services.context import ROLES, Principal, Scope
from controlplane.store.space import StoreHealth
from controlplane.telemetry.health import HealthFigures, HealthSources
from shared.messages.samples import Sample
from tests.bench.result import BenchResult, at_most, figure
from tests.bench.rigs.served_apps import large_cell
from tests.worlds.api.world import World

HELD_MAX_MS = 20.0
ROUNDS = 4
ROUTES = 160
PROMETHEUS = Principal("prometheus", ROLES["admin"], Scope(every=True))


class Held:
    """The longest CPU time of one callback of the event loop, in seconds."""

    longest_s = 0.0


def run() -> list[BenchResult]:
    """Measure a usual large cell, and one with as many nodes as possible."""
    results: list[BenchResult] = []
    for nodes in (500, 10_000):
        results += asyncio.run(_measure(f"scrape.{nodes}_nodes", large_cell(nodes)))
        gc.unfreeze()
    return results


async def _measure(name: str, world: World) -> list[BenchResult]:
    _fill(world)
    # As in a replica: the garbage collector leaves the records alone.
    gc.collect()
    gc.freeze()
    gc.set_threshold(*COLLECT_AFTER)
    health = _health(world)
    context = replace(world.context, health=lambda: health.tables)

    async def scrape_all() -> int:
        pieces = await scrape(context, PROMETHEUS, world.metrics)
        return sum([len(piece) async for piece in pieces])

    looked_s, look_held_s, _ = await _longest(world, health.reconcile)
    took_s, held_s, size = await _longest(world, scrape_all)
    return [
        at_most(f"{name}.held", 1000 * held_s, "ms", HELD_MAX_MS),
        figure(f"{name}.took", 1000 * took_s, "ms"),
        figure(f"{name}.size", size / 1e6, "MB"),
        at_most(f"{name}.health_held", 1000 * look_held_s, "ms", HELD_MAX_MS),
        figure(f"{name}.health_took", 1000 * looked_s, "ms"),
    ]


async def _longest(
    world: World, work: Callable[[], Coroutine[Any, Any, Any]]
) -> tuple[float, float, Any]:
    """Repeat some work; return its longest CPU time, the longest hold, and the last result."""
    took_s, result = 0.0, None
    with _watched() as held:
        for _ in range(ROUNDS):
            world.clock.at += timedelta(seconds=CACHE_TTL_S)
            began_s = time.thread_time()
            result = await asyncio.create_task(work())
            took_s = max(took_s, time.thread_time() - began_s)
    return took_s, held.longest_s, result


@contextmanager
def _watched() -> Iterator[Held]:
    """Measure every callback of the event loop."""
    held, run_callback = Held(), asyncio.Handle._run

    def run_measured(self: asyncio.Handle) -> None:
        began_s = time.thread_time()
        run_callback(self)
        held.longest_s = max(held.longest_s, time.thread_time() - began_s)

    asyncio.Handle._run = run_measured  # type: ignore[method-assign]
    try:
        yield held
    finally:
        asyncio.Handle._run = run_callback  # type: ignore[method-assign]


def _fill(world: World) -> None:
    """Give each node two samples, and count requests to all routes."""
    now = world.clock.now().timestamp()
    for node_id in world.state.nodes:
        for at in (0.0, 5.0):
            world.windows.add(Sample(object=node_id, at=at, cpu_s_total=at))
        world.windows.record_batch(node_id, now, now)
    for number in range(ROUTES):
        for status in (200, 404, 422):
            world.metrics.http_request(f"/api/v1/routes/{number}", "GET", status, 0.01)


def _health(world: World) -> HealthFigures:
    return HealthFigures(
        world.state,
        HealthSources(
            clock=world.clock,
            windows=world.windows,
            progress=world.progress,
            counts=world.metrics,
            replicas=world.context.replicas,
            has_leader=lambda: True,
            store=lambda: StoreHealth(False, 1.0, 1),
        ),
    )
