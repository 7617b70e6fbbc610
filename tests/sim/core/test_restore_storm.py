"""Restores after everything that can have happened since the backup, seed by seed.

Users create, delete, move, stop and drain; nodes fall; etcd is lost at any moment of that and a
backup of earlier restored at any moment after. Judged at every step, and by what becomes of guests.
"""

from __future__ import annotations

import pytest

from tests.sim.cluster import ClusterSettings
from tests.sim.workloads.ledger import before_midnight
from tests.worlds.sim.restore_storm import USED_S, Storm, play, story

SEEDS_ALWAYS, SEEDS_LONG = 15, 200


@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(seed, marks=() if seed < SEEDS_ALWAYS else pytest.mark.long)
        for seed in range(SEEDS_LONG)
    ],
)
def test_no_guest_is_lost_or_doubled_by_a_restore(seed: int) -> None:
    shape = before_midnight(ClusterSettings(), seed, USED_S) if seed % 2 else ClusterSettings()
    play(lambda: Storm(seed, birth=shape.birth, ledger=shape.ledger), story)
