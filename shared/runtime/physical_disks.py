"""Finds the physical disks that hold a directory, through partitions, LVM, RAID and LUKS.

It reads only sysfs and the mount table, because the services have no access to /dev.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

SYSFS = Path("/sys")
MOUNTS = Path("/proc/self/mounts")
_NETWORK_TYPES = ("nfs", "nfs4", "cifs", "smb3", "ceph", "fuse.glusterfs")
_THIS_MACHINE = re.compile(r"(//)?(localhost\b|127\.|\[::1\])")
_ESCAPE = re.compile(rb"\\([0-3][0-7]{2})")


def disks_of(path: Path, sysfs: Path = SYSFS, mounts: Path = MOUNTS) -> tuple[str, ...] | None:
    """Return the disks' names, or a network share; None if they are unknown, as with ZFS."""
    try:
        return tuple(sorted(_of_path(path, sysfs, mounts)))
    # A mount over a loop device's own backing file leads in a circle.
    except (OSError, LookupError, RecursionError):
        return None


def _of_path(path: Path, sysfs: Path, mounts: Path) -> set[str]:
    number = path.stat().st_dev
    device = sysfs / f"dev/block/{os.major(number)}:{os.minor(number)}"
    if device.exists():
        return _of_devices([device], sysfs, mounts)
    source, kind = _mount_of(path.resolve(), mounts)
    if kind in _NETWORK_TYPES and not _THIS_MACHINE.match(source):
        return {source}
    if kind == "btrfs":
        for directory in sysfs.glob("fs/btrfs/*/devices"):
            members = list(directory.iterdir())
            if any(Path(source).name in _names(member) for member in members):
                return _of_devices(members, sysfs, mounts)
    raise LookupError(kind)


def _of_devices(devices: list[Path], sysfs: Path, mounts: Path) -> set[str]:
    disks: set[str] = set()
    for device in map(Path.resolve, devices):
        is_partition = (device / "partition").exists()
        if lower := [device.parent] if is_partition else list(device.glob("slaves/*")):
            disks |= _of_devices(lower, sysfs, mounts)
        elif (backing := device / "loop/backing_file").exists():
            disks |= _of_path(Path(os.fsdecode(backing.read_bytes().rstrip(b"\n"))), sysfs, mounts)
        else:
            disks.add(device.name)
    return disks


def _names(device: Path) -> tuple[str, ...]:
    """Return a device's names in /dev and /dev/mapper."""
    mapped = device / "dm/name"
    return (device.name, *(os.fsdecode(mapped.read_bytes()).split() if mapped.exists() else ()))


def _mount_of(path: Path, mounts: Path) -> tuple[str, str]:
    """Return source and type of the file system that contains a path."""
    table = {}
    for line in mounts.read_bytes().splitlines():
        source, escaped, kind = line.split(b" ")[:3]
        point = _ESCAPE.sub(lambda code: bytes([int(code[1], 8)]), escaped)
        table[Path(os.fsdecode(point))] = (source.decode(errors="replace"), os.fsdecode(kind))
    return table[next((point for point in (path, *path.parents) if point in table), path)]
