"""Guests keep the secrets in their TPMs through stops, moves, reverts, failures and damage."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.sim.planted import TPMS
from tests.sim.simulation import simulate


@pytest.mark.parametrize(
    "seeds", [range(4, 6), pytest.param(range(6, 62), marks=pytest.mark.long)], ids=["few", "many"]
)
def test_guests_keep_their_secrets(seeds: range) -> None:
    outcomes: Counter[str] = Counter()
    for seed in seeds:
        outcome = simulate(seed, TPMS)
        assert not outcome.violated, f"seed {seed}: {outcome.complaint}"
        outcomes += outcome.outcomes
    for how in ("on another node", "after a revert", "after damage", "after fencing"):
        assert outcomes[f"secret read {how}"], f"no guest has read a secret {how}"
