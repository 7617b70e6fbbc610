"""Tests which deleted VMs and volumes are purged for space, for the limit, and as orphans."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from msgspec.structs import replace

from controlplane.features.undelete import rules
from shared.parts.attachments import DiskOrigin
from shared.parts.deletion import Deletion
from shared.parts.expiry import Retention
from shared.parts.pools import PoolLimits
from shared.records.deleted import Deleted, KeptImage, PurgeCause
from shared.records.identity import Tenant
from shared.records.images import Image
from shared.records.volumes import Volume
from shared.runtime.ids import RANDOM_BITS, UNIQUE_LENGTH, base32hex
from tests.worlds.core.tables import CELL, DATES, NOW, a_cluster, a_vm, restored_cluster, world_of

VM = replace(a_vm(), created_at=NOW - timedelta(days=2))
VOLUME = Volume(id="v", name="v", size_gib=1, created_at=VM.created_at, updated_at=NOW)


def deleted(name: str, age_h: int = 0, *, automatic: bool = False, **fields: Any) -> Deleted:
    return Deleted(
        id=name,
        name=name,
        deleted_at=NOW - timedelta(hours=age_h),
        deletion=Deletion(by="somebody", is_automatic=automatic, number=1),
        number=1,
        epoch=1,
        retention=Retention(at=NOW, epoch=1),
        **{"tenant": "default", "vm": VM, **fields},
    )


NEW, OLD, EXPIRED = deleted("new", 1), deleted("old", 9), deleted("expired", automatic=True)
BEGUN = deleted("begun", 20, purge=PurgeCause.AGE)


@pytest.mark.parametrize(
    ("sizes", "needed", "purged"),
    [
        ([(NEW, 5), (OLD, 5)], 0, []),
        ([(NEW, 5), (OLD, 5)], -3, []),
        ([(NEW, 5), (OLD, 5)], 5, ["old"]),
        ([(NEW, 5), (OLD, 5)], 6, ["old", "new"]),
        ([(NEW, 5), (OLD, 5)], 99, ["old", "new"]),
        ([(NEW, 5), (OLD, 5), (EXPIRED, 5)], 6, ["expired", "old"]),
        ([(NEW, 5), (OLD, 0)], 1, ["new"]),
        ([(OLD, 5), (BEGUN, 5)], 5, []),
        ([(OLD, 5), (BEGUN, 5)], 6, ["old"]),
    ],
)
def test_purge_for_space_takes_no_more_than_needed(sizes, needed, purged) -> None:
    assert [chosen.name for chosen in rules.for_space(sizes, needed)] == purged


@pytest.mark.parametrize(
    ("more", "purged"),
    [
        ([OLD], []),
        ([OLD, NEW], ["old"]),
        ([OLD, EXPIRED], ["expired"]),
        ([OLD, NEW, EXPIRED], ["expired", "old"]),
        ([OLD, BEGUN], []),
        ([OLD, replace(NEW, tenant="other")], []),
        ([OLD, replace(NEW, vm=None, volume=VOLUME)], []),
    ],
)
def test_limit_counts_each_tenant_and_kind(more, purged) -> None:
    records = [deleted(f"vm-{number}") for number in range(rules.KEPT_MAX - 1)]
    assert [chosen.name for chosen in rules.over_limit([*records, *more])] == purged


YOUNG = {"vm": replace(VM, created_at=NOW - timedelta(hours=20))}


@pytest.mark.parametrize(
    ("earlier", "newest", "purged"),
    [
        pytest.param({"automatic": True}, YOUNG, [], id="a young VM after old members"),
        pytest.param({}, YOUNG, [], id="a young VM after old VMs"),
        pytest.param({"automatic": True, **YOUNG}, YOUNG, ["0"], id="after young members"),
        pytest.param(YOUNG, YOUNG, ["0"], id="after young VMs"),
        pytest.param(YOUNG, {"automatic": True, **YOUNG}, ["newest"], id="a member goes first"),
    ],
)
def test_limit_spares_what_a_person_has_just_deleted(earlier, newest, purged) -> None:
    records = [deleted(str(number), 1, **earlier) for number in range(rules.KEPT_MAX)]
    chosen = rules.over_limit([*records, deleted("newest", **newest)])
    assert [each.name for each in chosen] == purged


def test_creating_and_deleting_vms_pushes_out_no_older_one() -> None:
    young = [deleted(f"young-{number:03}", **YOUNG) for number in range(rules.KEPT_MAX + 50)]
    assert list(rules.over_limit([OLD, EXPIRED, *young])) == young[:50]


@pytest.mark.parametrize(
    ("size_gib", "keep_free_percent", "below_gib"),
    [(5, 0, 3), (100, 0, 12), (100, 20, 30), (10_000, 0, 130), (10_000, 10, 1128)],
)
def test_purging_begins_above_the_reserve(size_gib, keep_free_percent, below_gib) -> None:
    limits = PoolLimits(keep_free_percent=keep_free_percent)
    assert limits.purge_below_gib(size_gib) == below_gib


def over(image: str, *, copied: bool = False) -> dict[str, Any]:
    return {"vm": replace(VM, origins=(DiskOrigin(disk="root", image=image, copied=copied),))}


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({}, ""),
        ({"tenant": "tenant-1"}, ""),
        ({"tenant": "tenant-2"}, "its tenant was deleted"),
        (over("image-1"), "its base image was deleted"),
        (over("image-2"), ""),
        (over("image-3"), "the tenant of its base image was deleted"),
        (over("image-1", copied=True), ""),
        ({"lost_pools": ("default",)}, "its node or its storage pool was removed"),
        ({"lost_pools": ("of-its-memory",)}, ""),
    ],
)
def test_orphan_has_lost_something_that_it_needs(fields, why) -> None:
    images = (Image(id=f"image-{n + 1}", name="i", tenant=f"tenant-{n}", **DATES) for n in (1, 2))
    kept = (KeptImage(id=image.id, image=image) for image in images)
    world = world_of(a_cluster(), Tenant(id="tenant-1", name="acme", **DATES), *kept)
    assert rules.why_orphaned(world.state, deleted("web", **fields)) == why


def test_record_that_a_restore_may_have_lost_makes_no_orphan() -> None:
    world = world_of(restored_cluster(timedelta(hours=1)))
    created_ms = int((NOW - timedelta(hours=2)).timestamp() * 1000)
    image_id = f"image-{CELL}{base32hex(created_ms << RANDOM_BITS, UNIQUE_LENGTH)}"
    assert rules.why_orphaned(world.state, deleted("web", **over(image_id))) == ""
