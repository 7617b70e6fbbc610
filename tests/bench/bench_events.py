"""The gates of webhooks and sinks: how fast events leave, and that dead receivers slow nobody.

Real replicas, each with its etcd, send over TLS to receivers in this process. Stopped VMs are made
in a cell with ten dead webhooks and in one with none, in short rounds that alternate, so that
whatever else the machine does falls on both. The events of these VMs are then replayed to a
receiver that answers after 20 ms.
"""

from __future__ import annotations

import asyncio
import socket
import statistics
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from controlplane.features.webhooks.services.state import DeliveryPhase
from controlplane.features.webhooks.services.webhooks import WebhookView
from tests.bench.bootstrap import lower_bound
from tests.bench.result import BenchResult, at_least, figure
from tests.bench.rigs import jetstream
from tests.integration.replica_api import BASE, Api, until
from tests.integration.world import LONG_LEASE, new_world
from tests.outbound.webhook_api import allow, create_webhook, delivery_in
from tests.outbound.webhook_receiver import LOOPBACK, SILENCE, Receiver, answer
from tests.outbound.webhook_tls import Certificates

PAIRS = 100
VMS_A_ROUND = 32
CLIENTS = 8
DEAD = 10
RATIO_MIN = 0.9

ANSWER_S = 0.02
REPLAYS = 7
MESSAGES = 2000
RATE_MIN = 200


def run() -> list[BenchResult]:
    """Measure, and hold the figures against their gates."""
    with tempfile.TemporaryDirectory(prefix="novacron-bench-") as folder:
        of_webhooks = asyncio.run(_webhooks(Certificates(Path(folder))))
    return [*of_webhooks, *jetstream.run()]


async def _webhooks(certificates: Certificates) -> list[BenchResult]:
    async with _cell(certificates) as plain:
        async with _cell(certificates) as burdened, _dead_webhooks(burdened, certificates):
            pairs = [await _pair(plain, burdened, number) for number in range(PAIRS)]
        rates = [await _replay_rate(plain, certificates) for _ in range(REPLAYS)]
    ratios, median = [dead / none for none, dead in pairs], statistics.median
    bound = "95 % lower bound of the median of"
    return [
        figure("events.webhook_median", median(rates), "events/s"),
        at_least("events.webhook", lower_bound(rates), "events/s", RATE_MIN, f"{bound} {REPLAYS}"),
        figure("events.create_without_webhooks", median(none for none, _ in pairs), "VMs/s"),
        figure("events.create_with_dead_median", median(ratios), "ratio"),
        at_least(
            "events.create_with_dead", lower_bound(ratios), "ratio", RATIO_MIN, f"{bound} {PAIRS}"
        ),
    ]


@asynccontextmanager
async def _cell(certificates: Certificates) -> AsyncIterator[Api]:
    async with new_world({**LONG_LEASE, "alerts": {"ca": str(certificates.ca)}}) as world:
        unlimited = {"requests": {"per_second": 1_000_000}}
        (await world.api.send("PATCH", f"{BASE}/cluster/settings", unlimited)).raise_for_status()
        yield world.api


@asynccontextmanager
async def _dead_webhooks(api: Api, certificates: Certificates) -> AsyncIterator[None]:
    """Make webhooks whose receivers refuse connections, never answer, or answer 500."""
    async with (
        Receiver(SILENCE).listening(tls=certificates.valid) as silent,
        Receiver(answer(500)).listening(tls=certificates.valid) as failing,
    ):
        with socket.socket() as closed:
            closed.bind((LOOPBACK, 0))
            origins = (f"{LOOPBACK}:{closed.getsockname()[1]}", silent.origin, failing.origin)
            await allow(api, *origins)
            for number in range(DEAD):
                await create_webhook(api, f"dead-{number}", f"https://{origins[number % 3]}/")
            yield
            for number in range(DEAD):
                await delivery_in(api, f"dead-{number}", DeliveryPhase.DOWN)


async def _pair(plain: Api, burdened: Api, number: int) -> tuple[float, float]:
    """Return the VMs a second in both cells; neither always comes second."""
    order = (plain, burdened) if number % 2 else (burdened, plain)
    rates = {api: await _creation_rate(api, f"vm-{number}") for api in order}
    return rates[plain], rates[burdened]


async def _creation_rate(api: Api, prefix: str) -> float:
    numbers = iter(range(VMS_A_ROUND))

    async def client() -> None:
        for number in numbers:
            await api.create(f"{prefix}-{number}", power="stopped")

    began_s = time.monotonic()
    await asyncio.gather(*(client() for _ in range(CLIENTS)))
    return VMS_A_ROUND / (time.monotonic() - began_s)


async def _replay_rate(api: Api, certificates: Certificates) -> float:
    """Return the different events a second that a receiver takes, from its first message on."""
    async with Receiver(delay_s=ANSWER_S).listening(tls=certificates.valid) as receiver:
        await allow(api, receiver.origin)
        await create_webhook(api, "live", f"https://{receiver.origin}/")
        await api.post(WebhookView, "/webhooks/live/actions/replay", {"last_s": 86400})

        async def has_enough() -> bool:
            return len(receiver.taken) >= MESSAGES

        await until(has_enough, f"{MESSAGES} messages")
        taken = receiver.taken[:MESSAGES]
        (await api.send("DELETE", f"{BASE}/webhooks/live")).raise_for_status()
    return len({each.id for each in taken}) / (taken[-1].at_s + ANSWER_S - taken[0].at_s)
