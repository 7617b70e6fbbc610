"""Tests the time limits of a saga's steps when the leader's clock is corrected."""

from __future__ import annotations

from datetime import timedelta
from types import SimpleNamespace

import pytest

from controlplane.sagas.context import SagaDependencies, StepContext
from tests.worlds.core.world import BORN

LIMIT = timedelta(seconds=20)


@pytest.mark.parametrize(
    ("term_h", "steps_h"), [(0, [0]), (-1, [10]), (10, [10]), (-1, [10, 0]), (10, [0])]
)
def test_step_gets_its_time_limit_even_if_it_is_dated_in_the_future(term_h, steps_h):
    clock = SimpleNamespace(now=lambda: BORN)
    unused = dict.fromkeys(SagaDependencies.__struct_fields__[:9])
    parts = SagaDependencies(**unused | {"clock": clock, "since": BORN + timedelta(hours=term_h)})
    steps = [SimpleNamespace(at=BORN + timedelta(hours=hours)) for hours in steps_h]
    context = StepContext(parts, SimpleNamespace(steps=steps))

    answers = []
    for elapsed in (timedelta(), LIMIT, LIMIT + timedelta(seconds=1)):
        clock.now = lambda elapsed=elapsed: BORN + elapsed
        answers.append(context.is_over_limit(LIMIT))

    assert answers == [False, False, True]
