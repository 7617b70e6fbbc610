"""Shares the fixtures of ``tests/unit/core/telemetry/test_metrics_history.py``."""

from __future__ import annotations

from datetime import datetime, timedelta

from controlplane.telemetry.metrics_history import MetricsHistory
from controlplane.telemetry.point_files import PointFiles
from controlplane.telemetry.points import FIGURES, MINUTE_S
from controlplane.telemetry.windows import PERIOD_S, Windows
from shared.messages.samples import Sample
from shared.runtime.executor import inline
from tests.worlds.core.world import BORN, HandClock

VM = f"vm-{0:026}"
NOON = datetime(2026, 12, 1, 12, tzinfo=BORN.tzinfo)
CPU = FIGURES.index("cpu_percent")


class Recorded:
    """A replica's history on given files; ``run`` lets a VM use CPUs, as its agent reports it."""

    def __init__(self, files: PointFiles, start: datetime = NOON) -> None:
        self.clock = HandClock()
        self.clock.at = start
        self.windows = Windows()
        self.history = MetricsHistory(self.windows, files, inline, self.clock)
        self._cpu_s = 0.0

    def run(self, minutes: float, cpu_percent: float) -> None:
        for _ in range(round(minutes * MINUTE_S / PERIOD_S)):
            self.clock.at += timedelta(seconds=PERIOD_S)
            self._cpu_s += PERIOD_S * cpu_percent / 100
            at = self.clock.at.timestamp() - 1
            self.windows.add(Sample(object=VM, at=at, cpu_s_total=self._cpu_s))

    async def record(self, minutes: int, cpu_percent: float) -> None:
        """The same, with a pass every four minutes."""
        for _ in range(minutes // 4):
            self.run(4, cpu_percent)
            await self.history.record()

    async def cpu(self, since: datetime, period_min: int) -> dict[str, float]:
        """Return the mean CPU use by the begin of each period."""
        points = await self.history.points(VM, since.timestamp(), period_min)
        begins = [since + timedelta(minutes=m - since.timestamp() // 60) for m in points.minutes]
        return {
            f"{begin:%d %H:%M}": round(float(row[CPU]), 1)
            for begin, row in zip(begins, points.means, strict=True)
        }
