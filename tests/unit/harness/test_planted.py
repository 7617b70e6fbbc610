"""The simulation's planted bugs still have the places that they patch."""

from __future__ import annotations

import pytest

from tests.sim.planted import PLANTED, PlantedBug


@pytest.mark.parametrize("bug", PLANTED, ids=lambda bug: bug.plant.__name__)
def test_a_bug_can_be_planted(bug: PlantedBug) -> None:
    with bug.plant():
        pass
