"""The gates of forecasts and right sizes, on what real fleets did.

``fleet.npz`` has a row a day with the VMs, GiB of memory, vCPUs and GiB of disks of two sites and
their parts, July 2013 to May 2025, counted from the history of the inventory in the public
repository ``fedora-infra/ansible``. ``vm-cpu.npz`` is described in ``rebalance_replay.py``.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date
from pathlib import Path
from statistics import fmean

import numpy as np

from controlplane.features.forecast.simulation import (
    TRIED_DAYS_AHEAD,
    YEAR,
    Series,
    Trial,
    try_forecast,
)
from tests.bench.result import BenchResult, at_least, at_most, figure
from tests.bench.rigs import rebalance_replay, right_sizes

FLEET = "fleet.npz"
# Dates only seed the random numbers.
LAST_DAY = date(2025, 5, 31)
# Until July 2014, VMs were only entered into the first site's inventory, not made.
FIRST_SITE, ENTERED_DAYS = "phx2", 550
DAYS_APART = 14
GATED_DAYS_AHEAD = (30, 90)
IN_RANGE_PERCENT = (75, 90)
OFF_RATIO_MAX = 1.05


def run(data: Path | None) -> list[BenchResult]:
    if data is None or not (data / FLEET).is_file():
        print(f"there is no data: give the folder with {FLEET} (--data DIR)")
        return [figure("forecast.series", 0, "series")]
    use = data / right_sizes.FILE
    return [*_forecasts(data / FLEET), *_sizes(use if use.is_file() else rebalance_replay.TRACE)]


def _trials(file: Path) -> Iterator[Trial]:
    """Yield the forecasts that had a year of history, and half a year after them."""
    with np.load(file) as fleet:
        parts = [fleet[name][ENTERED_DAYS * name.startswith(FIRST_SITE) :] for name in fleet.files]
    for values in (column for part in parts for column in part[:, 1:].astype(float).T):
        for days_ago in range(len(values) - YEAR - 2, TRIED_DAYS_AHEAD[-1] - 1, -DAYS_APART):
            yield from try_forecast(Series(LAST_DAY, values), days_ago)


def _forecasts(file: Path) -> Iterator[BenchResult]:
    trials = list(_trials(file))
    for days in TRIED_DAYS_AHEAD:
        tried = [trial for trial in trials if trial.days_ahead == days]
        name, is_gated = f"forecast, {days} days ahead", days in GATED_DAYS_AHEAD
        in_range = 100 * fmean(trial.is_in_range for trial in tried)
        off = fmean(abs(trial.middle - trial.truth) / trial.start for trial in tried)
        unchanged = fmean(abs(trial.start - trial.truth) / trial.start for trial in tried)
        low, high = IN_RANGE_PERCENT
        yield BenchResult(
            name=f"{name}: truth in the 80 % range, of {len(tried)}",
            value=round(in_range, 1),
            unit="%",
            gate=f"{low} to {high}" if is_gated else "",
            holds=low <= in_range <= high or not is_gated,
        )
        yield figure(f"{name}: the middle is off by", 100 * off, "%")
        ratio_max = OFF_RATIO_MAX if is_gated else 0
        yield at_most(f'{name}: against "it stays as it is"', off / unchanged, "times", ratio_max)


def _sizes(file: Path) -> Iterator[BenchResult]:
    found = right_sizes.measure(file)
    yield figure("right sizes: VMs made smaller", 100 * found.smaller, "%")
    name = f"right sizes: of these, lack CPU for more than {right_sizes.LACK_MAX_MIN} minutes"
    yield at_most(name, 100 * found.short, "%", 100 * right_sizes.SHORT_MAX)
    saved_min = 100 * right_sizes.SAVED_MIN
    yield at_least("right sizes: vCPUs saved", 100 * found.saved, "%", saved_min, "mean")
