"""Random clusters keep every invariant while they are rolled, and planted bugs are found."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.sim.maintenance import planted
from tests.sim.maintenance.storm import simulate_rolls

pytestmark = pytest.mark.long

SEEDS = range(12)


def test_invariants_hold_amid_faults_and_lost_nodes() -> None:
    outcomes = [simulate_rolls(seed) for seed in SEEDS]
    assert {outcome.seed: outcome.complaint for outcome in outcomes if outcome.complaint} == {}
    for kind in ("node.updated", "vm.stopping_for_maintenance", "maintenance_run.resumed"):
        assert any(outcome.outcomes[f"rolls: {kind}"] for outcome in outcomes)


def test_seed_plays_the_same_twice() -> None:
    assert simulate_rolls(1).digest == simulate_rolls(1).digest


@pytest.mark.parametrize(
    ("bug", "invariant"),
    [
        (planted.evacuated_node_permits_starts, "updated_node_has_no_guest"),
        (planted.held_guest_ends_for_good, "hold_keeps_desired_power"),
        (planted.reboot_is_not_awaited, "node_returns_after_its_command"),
    ],
)
def test_planted_bug_is_found(bug: Callable[[], planted.Planted], invariant: str) -> None:
    with bug():
        assert any(simulate_rolls(seed).violated == invariant for seed in range(100))
