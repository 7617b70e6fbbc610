"""Tests with which settings a container VM starts from a standby copy, or why it does not."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from msgspec.structs import replace

from shared.derived.container_settings import settings_for_copy
from shared.model import DiskSpec, Vm, VmSpec
from shared.parts.attachments import DiskState
from shared.parts.containers import ContainerSpec, Mount
from shared.records.standbys import StandbyCopy, StandbyDisk

AT = datetime(2030, 1, 1, tzinfo=UTC)
OLD, NEW, GONE = (
    ContainerSpec(mounts=(Mount(disk=disk, path=path),))
    for disk, path in (("data", "/old"), ("data", "/new"), ("logs", "/logs"))
)
DISKS = tuple(DiskSpec(name=name, size_gib=1) for name in ("root", "data"))
UPDATED = Vm(
    id="vm-1",
    name="shop",
    domain_name="shop",
    domain_uuid="",
    created_at=AT,
    updated_at=AT,
    spec=VmSpec(vcpus=1, memory_mib=256, disks=DISKS, container=NEW),
    disks=DiskState(change=2, rewound=2),
    seed="seed-1",
)
COPY = StandbyCopy(
    id="copy-1",
    at=AT,
    disks=tuple(StandbyDisk(name=disk.name, pool=disk.pool, size_gib=1) for disk in DISKS),
    generation=1,
    change=1,
    container=OLD,
    seed="seed-1",
)


@pytest.mark.parametrize(
    ("copy", "settings", "why_stopped"),
    [
        ({}, OLD, ""),
        ({"change": 2}, NEW, ""),
        ({"change": 2, "container": None, "seed": None}, NEW, ""),
        ({"seed": "seed-0"}, OLD, "its environment has changed"),
        ({"container": None}, NEW, "has no record of its mounts"),
        ({"container": GONE}, NEW, "mounts (then logs:/logs)"),
    ],
)
def test_earlier_image_gets_its_settings_or_stays_stopped(
    copy: dict[str, Any], settings: ContainerSpec, why_stopped: str
) -> None:
    container, why = settings_for_copy(replace(COPY, **copy), UPDATED)

    assert (container, bool(why)) == (settings, bool(why_stopped))
    assert why_stopped in why
