"""Every installed feature takes part in the random simulation, or has a reason not to."""

from __future__ import annotations

from controlplane.features.installed import INSTALLED
from tests.sim import simulation
from tests.sim.workloads.features import WITHOUT_WORKLOAD, WORKLOADS


def test_every_feature_has_a_workload() -> None:
    missing = sorted(INSTALLED.keys() - WORKLOADS.keys() - WITHOUT_WORKLOAD.keys())
    assert not missing, f"add a workload for {missing}: see tests/sim/workloads/features.py"


def test_each_entry_is_of_one_installed_feature() -> None:
    assert INSTALLED.keys() >= {*WORKLOADS, *WITHOUT_WORKLOAD}
    assert WORKLOADS.keys().isdisjoint(WITHOUT_WORKLOAD)


def test_the_simulation_has_each_workload() -> None:
    assert [
        workload for workload in WORKLOADS.values() if workload not in vars(simulation).values()
    ] == []
