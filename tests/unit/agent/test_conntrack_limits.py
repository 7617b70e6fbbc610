"""Tests how the role's ``ovn_conntrack.py`` divides the connection tracking table among zones."""

from __future__ import annotations

import runpy

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.lab.layout import REPOSITORY

PROGRAM = REPOSITORY / "ansible/roles/agent/files/ovn_conntrack.py"
plan_limits = runpy.run_path(str(PROGRAM))["plan_limits"]
BUDGET = 500_000


def fill(counts: dict[int, int], *greedy: int) -> None:
    """Let some zones open all the connections that they may, for ten periods."""
    for _ in range(10):
        limits = plan_limits(counts, BUDGET)
        counts |= {zone: max(counts[zone], limits[zone]) for zone in greedy}


@settings(max_examples=20)
@given(st.lists(st.tuples(st.integers(1, 60), st.integers(1, 7)), max_size=6))
def test_zones_together_never_exceed_the_budget(steps: list[tuple[int, int]]) -> None:
    counts: dict[int, int] = {}
    for added, every in steps:
        counts |= dict.fromkeys(range(len(counts), len(counts) + added), 0)
        fill(counts, *list(counts)[::every])
        # Each zone may always have one connection.
        assert sum(counts.values()) <= BUDGET + len(counts)


def test_greedy_zones_leave_each_other_zone_its_share() -> None:
    counts = dict.fromkeys(range(100), 0)
    fill(counts, 0)
    assert counts[0] == BUDGET // 4
    fill(counts, *range(50))
    limits = plan_limits(counts, BUDGET)
    assert {limits[zone] for zone in range(50, 100)} == {2_500}
    assert limits[0] == 7_500, "the first one gets no new connections until it is like the others"
