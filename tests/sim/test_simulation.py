"""Whole clusters through crashes of every part; and bugs planted in them, which must be found."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.sim.cli import coverage_table, main
from tests.sim.faults.injector import Pair
from tests.sim.faults.kinds import FAULTS
from tests.sim.planted import BUSY, PLANTED, PlantedBug, find
from tests.sim.simulation import simulate
from tests.sim.workloads.upgrade import EVERY

ROOT = Path(__file__).parents[2]
SEEDS = 100
# Beside the lab's tests a seed takes twenty seconds: the others belong to the long suite.
SHORT_SEEDS = 30
# A planted bug is searched for in so many seeds, from one that is known to be near.
SEARCH_MAX = 60
BUSY_SEEDS = range(100, 107)


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=() if seed < SHORT_SEEDS else pytest.mark.long)
        for seed in range(SEEDS)
    ],
)
def test_random_clusters_keep_every_invariant(seed: int) -> None:
    assert main(["--start", str(seed), "--seeds", "1"]) == 0


def test_the_same_seed_is_the_same_history() -> None:
    first, second = simulate(11), simulate(11)
    assert first.digest == second.digest
    assert first.trace_lines > 100
    assert simulate(12).digest != first.digest


def test_the_history_does_not_depend_on_the_process() -> None:
    """Neither the hash of strings nor the addresses of objects may decide anything."""
    seeds = (3, EVERY - 1)
    script = (
        "from tests.sim.simulation import simulate; "
        f"print([simulate(seed).digest for seed in {seeds}])"
    )
    digests = {
        subprocess.run(
            [sys.executable, "-c", script],
            cwd=ROOT,
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            capture_output=True,
            text=True,
            check=True,
        ).stdout
        for hash_seed in ("1", "2", "3")
    }
    assert len(digests) == 1


def test_every_kind_of_fault_meets_operations() -> None:
    coverage: Counter[Pair] = Counter()
    for seed in BUSY_SEEDS:
        outcome = simulate(seed, BUSY)
        assert not outcome.violated, f"seed {seed}: {outcome.complaint}"
        coverage.update(outcome.coverage)
    met = {fault for fault, phase in coverage if phase != "at rest"}
    assert met == {fault.__name__ for fault in FAULTS}
    assert "vm.create:run" in coverage_table(coverage)


def test_a_failure_prints_the_command_that_replays_it(capsys: pytest.CaptureFixture[str]) -> None:
    bug = next(each for each in PLANTED if each.plant.__name__ == "stop_removes")
    with bug.plant():
        assert main(["--start", "0", "--seeds", "1"]) == 1
    assert "./dev sim --start 0 --seeds 1" in capsys.readouterr().out


@pytest.mark.parametrize("bug", PLANTED, ids=lambda bug: bug.plant.__name__)
def test_a_planted_bug_is_found(bug: PlantedBug) -> None:
    for seed in range(bug.first, bug.first + SEARCH_MAX):
        violated = find(bug, seed)
        if violated is not None:
            assert violated == bug.found_by.__name__
            return
    pytest.fail(
        f"{SEARCH_MAX} seeds from {bug.first} did not find it; one that does: "
        f"python -m tests.sim.planted {bug.plant.__name__}"
    )
