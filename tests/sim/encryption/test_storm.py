"""Encrypted and mixed disks are copied, moved and salvaged at random, among many faults."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.sim.planted import ENCRYPTION
from tests.sim.simulation import simulate
from tests.sim.workloads.losses import LossSettings

STORM = replace(
    ENCRYPTION,
    operations=32,
    faults=12,
    losses=LossSettings(count=3),
    standbys=(0, 1, 2),
    clones=True,
    disk_moves=True,
    stopped_moves=True,
    direct_copies=True,
    merges_every=2,
    ceph_every=3,
    duration_s=300.0,
)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(6))
def test_data_and_keys_stay_where_they_belong(seed: int) -> None:
    outcome = simulate(seed, STORM)

    assert outcome.complaint == ""
    assert outcome.outcomes["create key succeeded"] > 0
