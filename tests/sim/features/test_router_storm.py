"""Security groups and routers change at random, among faults of gateways and of all else."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.sim.planted import ROUTERS
from tests.sim.simulation import simulate
from tests.sim.workloads.losses import LossSettings

STORM = replace(ROUTERS, faults=15, losses=LossSettings(), duration_s=300.0)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 7))
def test_only_allowed_packets_pass_and_gateways_work(seed: int) -> None:
    outcome = simulate(seed, STORM)

    assert outcome.complaint == ""
    assert outcome.outcomes["packet passed"] > 0
