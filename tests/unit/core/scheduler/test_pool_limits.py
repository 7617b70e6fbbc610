"""Tests overcommit and keep-free of storage pools in the scheduler."""

from __future__ import annotations

import pytest

from controlplane.scheduler.fit import how_many
from controlplane.scheduler.moves import move_request, restart_request, standby_request
from controlplane.scheduler.place import plan
from controlplane.scheduler.planner import Planner, place
from controlplane.scheduler.pool_usage import PoolUsage, pool_usage
from controlplane.scheduler.request import GroupedSettings, request_of
from controlplane.scheduler.snapshot import Snapshot, build_snapshot
from controlplane.scheduler.standbys import StandbyPreference, copies_request, place_standby
from controlplane.scheduler.volume_home import volume_home
from shared.model import Node, Vm
from shared.parts.pools import PoolLimits
from tests.worlds.scheduler.cluster_text import make_node, make_vm

THIN = PoolLimits(overcommit=3, keep_free_percent=10)
THICK = PoolLimits(keep_free_percent=10)
local_and_shared = pytest.mark.parametrize("kind", ["", ":shared"])


def nodes(*free_gib: int, kind: str = "") -> list[Node]:
    """Return nodes a, b and so on, each with a pool of 100 GiB."""
    return [
        make_node(name, cpus="64", memory="65536", pools=f"fast:100:{free}{kind}")
        for name, free in zip("abc", free_gib, strict=False)
    ]


def vm(size_gib: int, name: str = "new", **options: str) -> Vm:
    return make_vm(name, vcpus="1", memory="512", disks=f"fast:{size_gib}", **options)


def cluster(members: list[Node], *vms: Vm, limits: PoolLimits = THIN) -> Snapshot:
    return build_snapshot(members, vms, GroupedSettings(groups=(), pools={"fast": limits}))


@local_and_shared
@pytest.mark.parametrize(
    ("limits", "free_gib", "size_gib", "refusal"),
    [
        (THIN, 11, 250, ""),
        (THIN, 11, 251, "only 250.0 of 300.0 GiB are unallocated (overcommit 3)"),
        (THIN, 10, 1, "only 10.0 GiB are free, and 10.0 must stay free"),
        (PoolLimits(overcommit=3), 3, 250, ""),
        (PoolLimits(overcommit=3), 2, 1, "only 2.0 GiB are free, and 2.0 must stay free"),
        (THICK, 30, 20, ""),
        (THICK, 30, 21, "only 30.0 GiB are free, and 10.0 must stay free"),
        (THICK, 100, 51, "only 50.0 of 100.0 GiB are unallocated"),
        (PoolLimits(), 1, 1, ""),
    ],
)
def test_new_disks_respect_both_limits(
    kind: str, limits: PoolLimits, free_gib: int, size_gib: int, refusal: str
) -> None:
    snapshot = cluster(nodes(free_gib, kind=kind), vm(50, "old", on="a"), limits=limits)
    request = request_of(vm(size_gib))
    (candidate,) = plan(snapshot, request).candidates
    assert "".join(reason.message.partition(", but ")[2] for reason in candidate.reasons) == refusal
    expected = None if refusal else "node-a"
    assert place(snapshot, request).node == volume_home(snapshot, "fast", size_gib) == expected


def test_starts_and_failovers_ignore_exceeded_limits() -> None:
    members, existing = nodes(0, 0, kind=":shared"), vm(900, on="a")
    snapshot = cluster(members, existing).without(existing)
    assert place(snapshot, request_of(existing)).node == "node-a"
    for request in (
        restart_request(existing, members[0]),
        move_request(existing, members[0]),
        standby_request(existing, members[0], "node-b"),
    ):
        assert place(snapshot, request).node == "node-b"


def test_placement_prefers_the_pool_with_more_free_space() -> None:
    members, existing = nodes(15, 20, 80), vm(40, "old", on="a")
    assert place(cluster(members), request_of(vm(40))).node == "node-c"
    planner, copies = Planner(cluster(members, existing)), copies_request(existing, {"fast": 90})
    found = place_standby(planner, copies, "node-a", StandbyPreference()).node
    assert found is not None
    assert found.name == "c"


@local_and_shared
def test_totals_count_shared_storage_once(kind: str) -> None:
    snapshot, times = cluster(nodes(40, 40, kind=kind), vm(100, "old", on="b")), 1 if kind else 2
    assert how_many(Planner(snapshot), request_of(vm(100))).count == 3 * times - 1
    assert pool_usage(snapshot, "fast") == PoolUsage(
        size_gib=100 * times,
        used_gib=60 * times,
        allocated_gib=100,
        allocatable_gib=300 * times,
        available_gib=200 if kind else 300,
    )
