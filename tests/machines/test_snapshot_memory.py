"""Tests snapshots with memory under AppArmor, in a local pool and on NFS."""

from __future__ import annotations

import pytest

from tests.machines.cluster import IMAGE, Cluster
from tests.machines.emulator import M1, M2

pytestmark = pytest.mark.machines


@pytest.mark.parametrize("pool", ["default", "shared"])
def test_guest_resumes_on_both_nodes(cluster: Cluster, pool: str) -> None:
    guest = cluster.create_guest("db", M2, f"--image {IMAGE} --disk root=1@{pool} --disk data=1")
    then = (guest.boot_id(), guest.write(0))
    cluster.novacron("vm snapshot take db then --memory")
    for machine in (M2, M1):
        assert cluster.guest("db").write(1) != then[1]
        if machine is M1:
            cluster.novacron(f"vm migrate db --to {M1.name}")
        cluster.novacron("vm snapshot revert db then --restart --yes")
        guest = cluster.guest("db")
        assert (guest.boot_id(), guest.checksums()) == then
    cluster.novacron("vm snapshot rm db then --yes")
