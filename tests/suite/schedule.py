"""Decides which targets run next, from their recorded times and the time that is left."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from pathlib import PurePosixPath

from tests.suite.selection import module_of

# Assumed for a target without a recorded time.
UNKNOWN_S = 30.0
# A job has targets of one folder up to this time. Starting pytest and importing the product cost
# three seconds, so jobs are long; near the end they are short, so that the workers finish together.
JOB_MAX_S, JOB_MIN_S = 120.0, 15.0
# A job starts only if this multiple of its expected time fits into the time that is left.
MARGIN = 1.25
# The speed of the machine is estimated as if this much work had already run at the recorded speed.
PRIOR_S = 60.0
# Counts as one folder: most of those below it take less time than a job's start.
UNIT_TESTS = PurePosixPath("tests/unit")


class Schedule:
    """The targets that have not started, in stages by priority."""

    def __init__(self, stages: Sequence[Sequence[str]], times: Mapping[str, float]) -> None:
        self._times = times
        self._stages = [list(stage) for stage in stages]
        self._recorded_s = self._measured_s = PRIOR_S

    def expected_s(self, targets: Sequence[str]) -> float:
        """Return how long targets should take on this machine, by its speed so far."""
        return self._total_s(targets) * max(1.0, self._measured_s / self._recorded_s)

    def observe(self, targets: Sequence[str], seconds: float) -> None:
        """Note how long a job took."""
        self._recorded_s += self._total_s(targets)
        self._measured_s += seconds

    def take(self, left_s: float = math.inf, *, with_lab: bool = True) -> list[str]:
        """Remove and return the targets of the next job; none if nothing fits into ``left_s``."""
        fits_s = left_s / MARGIN
        pending_s = self.expected_s([target for stage in self._stages for target in stage])
        job_s = min(fits_s, JOB_MAX_S, max(JOB_MIN_S, pending_s / 4))
        for stage in self._stages:
            allowed = [target for target in stage if with_lab or not needs_lab(target)]
            fitting = [target for target in allowed if self.expected_s([target]) <= fits_s]
            if not fitting:
                continue
            # A long module that started last would run alone, or no longer fit.
            is_long = self.expected_s([longest := max(fitting, key=self._time_s)]) > JOB_MAX_S
            job = [longest if is_long else fitting[0]]
            for target in fitting:
                is_neighbour = target != job[0] and _folder(target) == _folder(job[0])
                if is_neighbour and self.expected_s([*job, target]) <= job_s:
                    job.append(target)
            stage[:] = [target for target in stage if target not in job]
            return job
        return []

    def _time_s(self, target: str) -> float:
        return self._times.get(target, UNKNOWN_S)

    def _total_s(self, targets: Sequence[str]) -> float:
        return sum(map(self._time_s, targets))


def needs_lab(target: str) -> bool:
    return target.startswith("tests/system/")


def _folder(target: str) -> PurePosixPath:
    if target.startswith(f"{UNIT_TESTS}/"):
        return UNIT_TESTS
    return PurePosixPath(module_of(target)).parent
