"""Security groups and routers change at random, among faults of gateways and of all else."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.sim.planted import ROUTERS
from tests.sim.simulation import SimulationSettings, simulate
from tests.sim.workloads.losses import LossSettings

STORM = replace(ROUTERS, faults=15, losses=LossSettings(), duration_s=300.0)


@pytest.mark.parametrize(
    ("seed", "settings"),
    [
        pytest.param(0, ROUTERS, id="calm"),
        *(pytest.param(seed, STORM, marks=pytest.mark.long, id=str(seed)) for seed in range(1, 7)),
    ],
)
def test_only_allowed_packets_pass_and_gateways_work(
    seed: int, settings: SimulationSettings
) -> None:
    outcome = simulate(seed, settings)

    assert outcome.complaint == ""
    judged = ("packet passed", "packet at rest dropped", "set_nic_groups succeeded")
    assert all(outcome.outcomes[verdict] for verdict in judged)
