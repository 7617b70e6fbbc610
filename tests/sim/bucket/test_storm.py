"""Tests that random days keep the invariants of a copy, and that planted bugs break them."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.sim.bucket.bugs import BUGS, Patch
from tests.sim.bucket.storm import Broken, play

QUICK_BUGS = 4


@pytest.mark.parametrize("seed", range(12))
def test_random_days_keep_every_invariant(seed: int) -> None:
    play(seed)


@pytest.mark.long
@pytest.mark.parametrize("first", range(100, 600, 100))
def test_many_random_days_keep_every_invariant(first: int) -> None:
    for seed in range(first, first + 100):
        play(seed)


@pytest.mark.parametrize(
    "bug",
    [pytest.param(bug, marks=[pytest.mark.long] * (n >= QUICK_BUGS)) for n, bug in enumerate(BUGS)],
    ids=lambda bug: bug.__name__,
)
def test_a_planted_bug_is_found(bug: Callable[[], Patch]) -> None:
    with bug():
        for seed in range(100):
            try:
                play(seed)
            except Broken as broken:
                if str(broken).startswith(BUGS[bug]):
                    return

    pytest.fail("no seed has found it")
