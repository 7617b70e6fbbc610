"""Tests which changes of a pool's free space a node reports, and what copies leave free."""

from __future__ import annotations

from agent.hypervisor.pool_space import PoolSpace
from shared.messages.pools import DesiredPool
from shared.parts.inventory import PoolFacts
from shared.parts.pools import PoolLimits
from shared.text.units import GIB


def reported(space: PoolSpace, *free_gib: float) -> list[float]:
    measured = (PoolFacts(name="fast", capacity_gib=1000, free_gib=free) for free in free_gib)
    return [space.to_report([facts])[0].free_gib for facts in measured]


def test_small_changes_add_up_before_they_are_reported() -> None:
    space = PoolSpace()
    assert reported(space, 900, 899.5, 899, 0.001, 0) == [900, 900, 899, 0.001, 0]
    assert (space.is_near_limit, space.reserve_bytes("fast")) == (False, 2 * GIB)


def test_crossing_keep_free_is_always_reported() -> None:
    space = PoolSpace()
    space.configure([DesiredPool(id="p", name="fast", limits=PoolLimits(keep_free_percent=10))])
    assert reported(space, 100.001, 99.999, 100.001) == [100.001, 99.999, 100.001]
    assert (space.is_near_limit, space.reserve_bytes("fast")) == (True, 100 * GIB)
