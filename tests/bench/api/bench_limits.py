"""Measures how much a greedy client slows a modest one, with and without limits on requests.

Both ask for one VM as in ``bench_api``, with accounts of their own. The greedy one has 64
connections. In turn it keeps to the limit by itself, sends all it can and is paced, and sends all
it can without a limit. ``NOVACRON_BENCH_RUNS`` is the number of such rounds.
"""

from __future__ import annotations

import asyncio
import os
import statistics
import tempfile
from pathlib import Path
from typing import Any

from shared.parts.cluster.settings import RequestLimits
from tests.bench.api.bench_login import log_in
from tests.bench.bootstrap import upper_bound
from tests.bench.result import BenchResult, figure
from tests.bench.rigs.served_apps import (
    VMS,
    access_log,
    large_cell,
    load_client,
    next_answer,
    send,
    serving,
    write_certificate,
)
from tests.worlds.api.world import HIGHEST_LIMITS

ROUNDS = int(os.environ.get("NOVACRON_BENCH_RUNS", "15"))
CONNECTIONS = 64
# The default pace, with so few requests at once that the greedy client has used them up in LEAD_S.
LIMITS = RequestLimits(at_once=100)
LEAD_S = 0.5
MEASURED_S = 2.0
# No multiple of the greedy client's period, so that the two do not fall into step.
MODEST_PERIOD_S = 0.0107
# The limits, and the time between two requests of the greedy client.
SITUATIONS = {
    "polite": (LIMITS, 1 / LIMITS.per_second),
    "paced": (LIMITS, 0.0),
    "unlimited": (HIGHEST_LIMITS, 0.0),
}
# A figure beside the paced client, the situation that it is compared with, and the highest ratio.
GATES = (("p50", "polite", 3.0), ("p95", "unlimited", 0.75))
UNITS = {"p50": "ms", "p95": "ms", "greedy_rate": "requests/s"}

# The figures of a round by their situation and name.
Round = dict[tuple[str, str], float]


def run() -> list[BenchResult]:
    """Measure, and hold the ratios against their gates."""
    with tempfile.TemporaryDirectory(prefix="novacron-bench-") as folder:
        directory = Path(folder)
        write_certificate(directory)
        with access_log(directory):
            return _results(asyncio.run(_rounds(directory)))


async def _rounds(directory: Path) -> list[Round]:
    world = large_cell()
    token = log_in(world)
    async with (
        serving(world.app(), directory) as port,
        load_client() as greedy,
        load_client() as modest,
    ):
        path = f"/api/v1/vms/{sorted(world.state.vms)[VMS // 2]}"
        common = {"port": port, "ca": str(directory / "ca.crt"), "path": path}
        flood = {**common, "token": world.token, "connections": CONNECTIONS}
        reads = {**common, "token": token, "connections": 1, "period_s": MODEST_PERIOD_S}
        rounds: list[Round] = []
        for number in range(ROUNDS):
            rounds.append({})
            # The order changes, so that none always comes after the same one.
            for name in SITUATIONS if number % 2 else reversed(SITUATIONS):
                limits, period_s = SITUATIONS[name]
                world.limit_requests(limits)
                found = await _beside(greedy, {**flood, "period_s": period_s}, modest, reads)
                rounds[-1] |= {(name, each): value for each, value in found.items()}
    return rounds


async def _beside(
    greedy: asyncio.subprocess.Process,
    flood: dict[str, Any],
    modest: asyncio.subprocess.Process,
    reads: dict[str, Any],
) -> dict[str, float]:
    """Measure the modest client while the greedy one runs, which begins earlier and ends later."""
    await send(greedy, {**flood, "seconds": MEASURED_S + 2 * LEAD_S})
    await asyncio.sleep(LEAD_S)
    await send(modest, {**reads, "seconds": MEASURED_S})
    read, flooded = await next_answer(modest), await next_answer(greedy)
    return {
        "p50": 1000 * read["p50_s"],
        "p95": 1000 * read["p95_s"],
        "greedy_rate": flooded["answered"] / flooded["seconds"],
    }


def _results(rounds: list[Round]) -> list[BenchResult]:
    results = [
        figure(
            f"limits.{situation}.{name}",
            statistics.median(r[situation, name] for r in rounds),
            unit,
        )
        for situation in SITUATIONS
        for name, unit in UNITS.items()
    ]
    for name, other, most in GATES:
        high = upper_bound([each["paced", name] / each[other, name] for each in rounds])
        results.append(
            BenchResult(
                name=f"limits.{name}_paced_to_{other}",
                value=round(high, 3),
                unit="ratio",
                gate=f"at most {most:g} (95 % upper bound of the median of {len(rounds)} pairs)",
                holds=high <= most,
            )
        )
    return results
