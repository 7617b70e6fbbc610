"""Receivers with faults in whole clusters with faults, seed by seed."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any

import pytest

from tests.sim.observers.webhook_witness import NEVER_MORE, NOTHING_PASSED
from tests.sim.planted import outbound
from tests.sim.settings import SimulationSettings
from tests.sim.simulation import simulate

STORM = SimulationSettings(
    webhooks=True, operations=32, faults=12, duration_s=300.0, backups=False, restarts=0
)
SEEDS_ALWAYS, SEEDS_LONG = 1, 100
SEARCH_MAX = 20


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=() if seed < SEEDS_ALWAYS else pytest.mark.long)
        for seed in range(SEEDS_LONG)
    ],
)
def test_each_receiver_gets_what_its_tenant_sees(seed: int) -> None:
    outcome = simulate(seed, STORM)
    assert outcome.complaint == ""
    assert outcome.outcomes["webhook: events"] > 0


@pytest.mark.parametrize(
    ("plant", "found_by"),
    [
        (outbound.tenants_get_events_of_others, NEVER_MORE),
        (outbound.position_passes_what_is_under_way, NOTHING_PASSED),
    ],
)
def test_a_planted_bug_is_found(
    plant: Callable[[], AbstractContextManager[Any]], found_by: str
) -> None:
    with plant():
        violated = (simulate(seed, STORM).violated for seed in range(SEARCH_MAX))
        assert next(filter(None, violated), "nothing") == found_by
