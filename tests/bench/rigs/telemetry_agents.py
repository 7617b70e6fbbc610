"""Sends the samples of many agents from one process, over a connection for each, as agents do.

Arguments: the directory of the CA, the replica's address, and the first and last number of a node.
Ends with standard input.
"""

from __future__ import annotations

import asyncio
import logging
import random
import sys
import time
from pathlib import Path

from agent.config import TelemetryConfig
from agent.session.grpc import Dialler
from agent.telemetry.sample_buffer import SampleBuffer
from agent.telemetry.uploader import SampleUploader, TelemetryChannel
from shared.messages.samples import Sample
from shared.messages.telemetry import TelemetryHello
from shared.runtime.clock import SystemClock
from shared.transport.tls import ProcessRole
from tests.bench.rigs.telemetry_cell import Certificates, node_id, node_name, vm_ids

PERIODS = TelemetryConfig()
# Connections that one process opens at a time. More would only wait for its processor, and give up.
CONNECTING_MAX = 50


async def send(
    number: int, address: str, certificates: Certificates, places: asyncio.Semaphore
) -> None:
    """Send the samples of one node until cancelled."""
    rng = random.Random(number)
    hello = TelemetryHello(node_name=node_name(number), node_id=node_id(number), incarnation="1")
    buffer = SampleBuffer(PERIODS.batch_period_s)
    dialler = Dialler(certificates.of(ProcessRole.AGENT, hello.node_name), rng)

    async def dial(replica: str) -> TelemetryChannel:
        async with places:
            return await dialler.telemetry(replica)

    uploader = SampleUploader((address,), dial, buffer, lambda: hello, SystemClock(), rng)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(uploader.run())
        tasks.create_task(_sample(number, buffer, rng))


async def _sample(number: int, buffer: SampleBuffer, rng: random.Random) -> None:
    await asyncio.sleep(rng.uniform(0, PERIODS.batch_period_s))
    rounds = round(PERIODS.batch_period_s / PERIODS.sample_period_s)
    while True:
        for _ in range(rounds):
            at = time.time()
            buffer.add(
                Sample(
                    object=each,
                    at=at,
                    cpu_s_total=at % 1e6,
                    memory_bytes=rng.uniform(1e9, 4e9),
                    disk_write_bytes_total=1e4 * (at % 1e6),
                    network_receive_bytes_total=1e5 * (at % 1e6),
                )
                for each in (node_id(number), *vm_ids(number))
            )
            await asyncio.sleep(PERIODS.sample_period_s)
        buffer.close_batch()


async def main(directory: Path, address: str, first: int, last: int) -> None:
    certificates, places = Certificates(directory), asyncio.Semaphore(CONNECTING_MAX)
    agents = [
        asyncio.ensure_future(send(number, address, certificates, places))
        for number in range(first, last + 1)
    ]
    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)
    for each in agents:
        each.cancel()
    await asyncio.gather(*agents, return_exceptions=True)


if __name__ == "__main__":
    # Each agent warns when it loses the replica, which the bench kills.
    logging.disable(logging.WARNING)
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3]), int(sys.argv[4])))
