"""Shares the fixtures of ``tests/sim/features/test_ledger.py``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import date, timedelta
from typing import Any

from controlplane.features.ledger.times import LedgerTimes
from controlplane.services.vm.vms import act_on_vm
from shared.derived.states import VmAction
from shared.model import SCHEMA_LEVEL
from shared.records.ledger import ONE_DAY, Day, LedgerHead, seconds_of, start_of
from tests.sim.bench import ADMIN, Bench
from tests.sim.components.clocks import BIRTH
from tests.sim.components.process import adopt_by_context
from tests.sim.components.replica import SimReplica
from tests.sim.disaster import Disaster
from tests.sim.observers.events import Committed, SimEvent
from tests.sim.settings import ELECTION, SESSIONS, STORE
from tests.sim.virtual_loop import run_virtual
from tests.sim.workloads.ledger import audit, days_at
from tests.worlds.sim.node_loss import SHARED

FIRST = BIRTH.date()
SECOND = FIRST + ONE_DAY
HOUR_S = 3600
# The product's own delays; stories skip the hours between.
TIMES = LedgerTimes(period_s=5.0)


class Office(Bench):
    """Three replicas and two nodes. ``at_head`` is called in the commit of each ``LedgerHead``."""

    def __init__(self, schema_level: int) -> None:
        self.at_head: Callable[[LedgerHead], None] = lambda _: None
        timings: dict[str, Any] = {"election": ELECTION, "sessions": SESSIONS, "store": STORE}
        birth = BIRTH + timedelta(hours=12)
        super().__init__(2, schema_level, replicas=3, birth=birth, ledger=TIMES, **timings)
        self.witness = self.judge.replay.holdings
        self.disaster = Disaster(self)

    def observe(self, event: SimEvent) -> None:
        super().observe(event)
        for _, _, record in event.records if isinstance(event, Committed) else ():
            if isinstance(record, LedgerHead):
                self.at_head(record)

    @property
    def now_s(self) -> int:
        return seconds_of(self.cluster.clock.now())

    @property
    def leader(self) -> SimReplica:
        assert self.judge.replay.leader is not None
        return self.cluster.replicas[self.judge.replay.leader.replica]

    @property
    def followers(self) -> list[SimReplica]:
        return [each for each in self.cluster.replicas.values() if each is not self.leader]

    def skip_to(self, day: date, hours: float) -> None:
        self.cluster.skip(start_of(day) + hours * HOUR_S - self.now_s)

    async def close(self, day: date) -> None:
        self.skip_to(day + ONE_DAY, 6)
        await self.until(lambda: day in self.witness.closed)

    async def act(self, action: VmAction) -> None:
        await self.ended(await act_on_vm(self.cluster.context(), ADMIN, "web-1", action))

    async def audited(self) -> list[Day]:
        """Return all days, which are right at every replica."""
        if (violation := await audit(self.cluster, self.witness)) is not None:
            raise violation
        return await days_at(self.cluster, "replica-1")


def play(story: Callable[[Office], Awaitable[None]], schema_level: int = SCHEMA_LEVEL) -> None:
    async def main() -> None:
        it = Office(schema_level)
        try:
            await it.start(disks=SHARED)
            await story(it)
        finally:
            await it.cluster.stop()

    run_virtual(main(), adopt_by_context)
