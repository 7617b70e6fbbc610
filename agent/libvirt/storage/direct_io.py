"""Tells on which file systems guests use direct I/O (``cache="none"``) instead of the page cache.

Through the page cache, NFS may report a full pool only at a flush, and QEMU then fails every later
flush of that file. With direct I/O the write itself fails, and is repeated once there is space.

The agent may not open a pool's files, so the type of the file system decides. An unknown type gets
the page cache: QEMU does not start with direct I/O where that is refused.
"""

from __future__ import annotations

import os
import re
from pathlib import Path

MOUNTS = Path("/proc/self/mountinfo")
# Its checksums break if a guest changes a buffer while that is being written directly.
BTRFS = "btrfs"
_DIRECT = frozenset(
    {"ext2", "ext3", "ext4", "xfs", "f2fs", "zfs", "nfs", "nfs4", "cifs", "smb3", "ceph"}
    | {"fuse.glusterfs", "gfs2", "ocfs2", "gpfs", "lustre"}
)
_DIRECT_READS = _DIRECT | {BTRFS, "overlay"}
_ESCAPED = re.compile(rb"\\([0-7]{3})")


def takes_direct_io(pool: str, image_pool: str | None) -> bool:
    """Return whether disks on a type of file system use direct I/O.

    A disk's cache mode also holds for the image below it. ``image_pool`` is the type of the images'
    file system, or None while that pool has not answered, when no disk with an image starts.
    """
    return pool in _DIRECT and (image_pool is None or image_pool in _DIRECT_READS)


def file_system_of(directory: Path, mounts: Path = MOUNTS) -> str:
    """Return the type of a directory's file system. Blocks while that does not answer."""
    return mount_of(directory, mounts)[0]


def mount_of(directory: Path, mounts: Path = MOUNTS) -> tuple[str, str, str]:
    """Return type, source and options of a directory's file system; blocks likewise."""
    real = Path(os.path.realpath(directory))
    depth, found = 0, ("", "", "")
    for line in mounts.read_bytes().splitlines():
        fields = line.split(b" ")
        point = Path(os.fsdecode(_ESCAPED.sub(lambda m: bytes([int(m[1], 8)]), fields[4])))
        # Of two mounts in one place, the later one hides the earlier.
        if len(point.parts) >= depth and real.is_relative_to(point):
            kind, source, options = map(os.fsdecode, fields[fields.index(b"-", 6) + 1 :][:3])
            depth, found = len(point.parts), (kind, source, options)
    return found
