"""Tests which physical disks are found below a directory, in a sysfs with the kernel's layout."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from shared.runtime.physical_disks import disks_of

PARTITIONS = ("sda/sda1", "sda/sda2", "sdb/sdb1", "nvme0n1/nvme0n1p3")
# LVM on LUKS on a partition, and a RAID.
STACKS = {"dm-0": ["sda/sda2"], "dm-1": ["dm-0"], "md0": ["sda/sda1", "sdb/sdb1"]}


def link(path: Path, target: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.symlink_to(target)


@pytest.fixture
def sysfs(tmp_path: Path) -> Path:
    root = tmp_path / "sys"
    for name in PARTITIONS:
        (root / name).mkdir(parents=True)
        (root / name / "partition").touch()
    for name, members in STACKS.items():
        for member in members:
            link(root / name / "slaves" / Path(member).name, root / member)
    (root / "dm-1/dm").mkdir()
    (root / "dm-1/dm/name").write_text("vg-root\n")
    for member in ("dm-1", "sdb/sdb1"):
        link(root / "fs/btrfs/uuid/devices" / Path(member).name, root / member)
    return root


@pytest.mark.parametrize(
    ("device", "disks"),
    [
        ("sdb", ("sdb",)),
        ("nvme0n1/nvme0n1p3", ("nvme0n1",)),
        ("dm-1", ("sda",)),
        ("md0", ("sda", "sdb")),
    ],
)
def test_devices_lead_to_their_disks(sysfs: Path, device: str, disks: tuple[str, ...]) -> None:
    number = sysfs.stat().st_dev
    link(sysfs / f"dev/block/{os.major(number)}:{os.minor(number)}", sysfs / device)

    assert disks_of(sysfs, sysfs) == disks
    assert disks_of(sysfs / "missing", sysfs) is None


@pytest.mark.parametrize(
    ("source", "kind", "disks"),
    [
        ("/dev/mapper/vg-root", "btrfs", ("sda", "sdb")),
        ("nas:/backups", "nfs4", ("nas:/backups",)),
        ("localhost:/backups", "nfs4", None),
        ("tank/backups", "zfs", None),
    ],
)
def test_file_systems_without_a_device_are_found_by_their_mount(
    sysfs: Path, tmp_path: Path, source: str, kind: str, disks: tuple[str, ...] | None
) -> None:
    (directory := tmp_path / "my disk/local").mkdir(parents=True)
    point = f"{tmp_path}/my\\040disk"
    mounts = tmp_path / "mounts"
    mounts.write_text(f"a:/ / nfs rw\nsystemd-1 {point} autofs rw\n{source} {point} {kind} rw\n")

    assert disks_of(directory, sysfs, mounts) == disks
