"""Lets a run cross midnight while disks fail; reads the ledger everywhere, and has it judged."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Sequence
from datetime import date, timedelta

from msgspec.structs import replace

from controlplane.features.ledger.times import LedgerTimes
from controlplane.ports.ledger import LedgerReader
from shared.errors import NovacronError
from shared.records.ledger import DAY_S, Day, seconds_of
from tests.sim.cluster import ClusterSettings, SimCluster
from tests.sim.faults.processes import start_agent, start_replica
from tests.sim.invariants import Check, Violation
from tests.sim.invariants.ledger import LEDGER_CHECKS, Book
from tests.sim.observers.holding_replay import HoldingReplay

# For a follower whose watch has left something out to find that, and for the loops' next turns.
AGREE_LIMIT_S = 300.0
POLL_S = 10.0
# A lost node is proven off within the wait, or else after it.
QUICK = LedgerTimes(close_after_s=15, wait_max_s=200, period_s=10.0)
# In which part of a run midnight comes.
MIDNIGHT = (0.2, 0.7)
DOWN_S = (0.2, 15.0)


def before_midnight(shape: ClusterSettings, seed: int, duration_s: float) -> ClusterSettings:
    early_s = random.Random(f"midnight of {seed}").uniform(*MIDNIGHT) * duration_s
    return replace(shape, birth=shape.birth - timedelta(seconds=early_s), ledger=QUICK)


class DiskTrouble:
    """One replica's disk is full for a while, and one loses its disk, or has damaged files."""

    def __init__(self, cluster: SimCluster, seed: int) -> None:
        self._replicas = list(cluster.replicas.values())
        self._rng = random.Random(f"disks of {seed}")

    async def run(self, duration_s: float) -> None:
        full, lost = self._rng.choices(self._replicas, k=2)
        lost_s = self._rng.uniform(MIDNIGHT[0], 1.0) * duration_s
        full.ledger_files.is_full = True
        await asyncio.sleep(lost_s)
        if self._rng.random() < 0.5:
            await lost.lose_disk()
        else:
            lost.crash(power_loss=True)
            lost.ledger_files.damage()
        await asyncio.sleep(self._rng.uniform(*DOWN_S))
        start_replica(lost)
        await asyncio.sleep(self._rng.uniform(0, duration_s - lost_s))
        full.ledger_files.is_full = False


async def days_at(cluster: SimCluster, name: str) -> list[Day]:
    """Return all days as a replica tells them. Raises NovacronError."""
    process, ledger = (
        cluster.replicas[name].process,
        cluster.control_plane(name).context().ports[LedgerReader],
    )
    assert process is not None, "it has a control plane"
    return await process.spawn(ledger.read(date.min, date.max, list), "report")


async def audit(
    cluster: SimCluster, witness: HoldingReplay, checks: Sequence[Check] = LEDGER_CHECKS
) -> Violation | None:
    """Return what stays wrong with the ledger of a cluster without faults.

    Notes of a leader whose date was ahead count only once that time has come, so it is made to.
    """
    ahead_s = witness.clock_s - seconds_of(cluster.clock.now())
    if ahead_s > 0:
        cluster.skip(ahead_s)
    is_old = 0 < witness.begun_s < seconds_of(cluster.clock.now()) - DAY_S
    if is_old and not cluster.settings.telemetry:
        # A day that ended long ago is closed only if the nodes' samples confirm the date.
        cluster.settings = replace(cluster.settings, telemetry=True)
        for node in cluster.nodes.values():
            node.crash_agent()
            start_agent(node)
    end_s = asyncio.get_running_loop().time() + AGREE_LIMIT_S
    while (violation := await _violation(cluster, witness, checks)) is not None:
        if asyncio.get_running_loop().time() >= end_s:
            break
        await asyncio.sleep(POLL_S)
    return violation


async def _violation(
    cluster: SimCluster, witness: HoldingReplay, checks: Sequence[Check]
) -> Violation | None:
    for name, replica in cluster.replicas.items():
        now_s = seconds_of(cluster.clock_of(name).now())
        try:
            days = await days_at(cluster, name)
        except NovacronError as error:
            return Violation("replicas_agree", f"{name} cannot read the ledger: {error}")
        book = Book(replica=name, now_s=now_s, days=days, files=replica.ledger_files.files)
        for check in checks:
            for complaint in check(witness, book, cluster.settings.ledger):
                return Violation(check.__name__, complaint)
    return None
