"""Measures how fast a sink's sender brings events from a history on disk into nats-server.

The rate is by this process's CPU time. The baseline is a bare loop over the same client, which
publishes ready messages of the same size and waits for each answer; the two take turns, and are
compared on the clock.
"""

from __future__ import annotations

import asyncio
import statistics
import tempfile
import time
from contextlib import closing
from pathlib import Path

from msgspec.structs import replace

from controlplane.store.history import History
from controlplane.store.history_reader import ENTRIES_AT_ONCE
from shared.records.history_entries import Event
from shared.runtime.executor import ThreadOffload
from tests.bench.bootstrap import lower_bound
from tests.bench.result import BenchResult, at_least, figure
from tests.outbound.sink_servers import Nats
from tests.outbound.sink_world import STREAM, SinkWorld
from tests.worlds.core.world import BORN

EVENTS = 100_000
PAIRS = 9
RATE_MIN = 100_000
RATIO_MIN = 0.15


def run() -> list[BenchResult]:
    """Measure, and hold the figures against their gates."""
    with (
        tempfile.TemporaryDirectory(prefix="novacron-bench-") as folder,
        Nats(Path(folder), certificate=True) as nats,
    ):
        rounds = asyncio.run(_rounds(nats))
    of_cpu, on_clock, bare = zip(*rounds, strict=True)
    ratios = [own / other for _, own, other in rounds]
    bound, median = f"95 % lower bound of the median of {PAIRS}", statistics.median
    return [
        figure("events.jetstream_on_clock", median(on_clock), "events/s"),
        figure("events.jetstream_bare_loop", median(bare), "events/s"),
        at_least("events.jetstream_of_cpu", lower_bound(of_cpu), "events/s", RATE_MIN, bound),
        at_least("events.jetstream_to_bare", lower_bound(ratios), "ratio", RATIO_MIN, bound),
    ]


async def _rounds(nats: Nats) -> list[tuple[float, float, float]]:
    """Return events a second: the sender's of CPU time and on the clock, and the bare loop's."""
    world, rounds = SinkWorld(nats), []
    with closing(ThreadOffload("history", 1)) as thread:
        world.history = History(nats.folder / "history.sqlite", thread)
        await _fill(world)
        for _ in range(PAIRS):
            cpu_s, clock_s = time.process_time(), time.perf_counter()
            async with world.leader() as sender:
                await world.caught_up(sender)
            cpu_s, clock_s = time.process_time() - cpu_s, time.perf_counter() - clock_s
            rounds.append((EVENTS / cpu_s, EVENTS / clock_s, await _bare_rate(nats)))
        await world.history.close()
    return rounds


async def _fill(world: SinkWorld) -> None:
    """Add events that only the file has, as for a sink that was away."""
    event = Event(
        seq=0,
        id="",
        kind="vm.running",
        object="vm-k3f9q2000000000000000000aa",
        at=BORN,
        by="agent:kvm1",
        data={"generation": 7, "node": "node-k3f9q2000000000000000000bb"},
        name="web-1",
    )
    first = world.state.last_seq + 1
    seqs = range(first, first + EVENTS)
    await world.history.append([replace(event, seq=seq, id=f"event-{seq}") for seq in seqs])
    world.state.last_seq = seqs[-1]


async def _bare_rate(nats: Nats) -> float:
    """Publish the stream's messages once more; then delete it, so that it is filled again."""
    messages = await nats.messages(STREAM)
    assert len(messages) == EVENTS // ENTRIES_AT_ONCE, "the sender has sent full messages"
    async with nats.streams() as streams:
        began_s = time.perf_counter()
        for each in messages:
            await streams.publish(each.subject or "", each.data or b"")
        rate = EVENTS / (time.perf_counter() - began_s)
        await streams.delete_stream(STREAM)
    return rate
