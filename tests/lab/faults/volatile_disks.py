"""Gives a node's directories file systems whose unflushed data is lost with the node's power.

Each directory has its own, so that a flush in one saves nothing in another. Only the node mounts
them, and they are unmounted when its last process has ended.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
from collections.abc import Iterator
from pathlib import Path

from tests.lab.commands import run
from tests.lab.link import wait_until

# The files are sparse.
SIZE_GIB = 64
# Without this, ext4 flushes a file that replaces another, and XFS does not.
_OPTIONS = "loop,noauto_da_alloc"
# EXT4_IOC_SHUTDOWN, and its flags: data is never flushed, the journal only with the first.
_SHUTDOWN, _FLUSH_JOURNAL, _FLUSH_NOTHING = 0x8004587D, 1, 2


def create(image: Path, like: Path) -> None:
    """Create an empty file system with the owner of a directory."""
    owner = like.stat()
    options = f"root_owner={owner.st_uid}:{owner.st_gid},lazy_journal_init=1"
    run("mke2fs", "-t", "ext4", "-m", 0, "-N", 4096, "-E", options, image, f"{SIZE_GIB}G")


def mount_command(image: Path, directory: Path) -> str:
    mode = directory.stat().st_mode & 0o777
    return f"mount -o {_OPTIONS} {image} {directory}\nchmod {mode:o} {directory}"


@contextlib.contextmanager
def losing_cache(image: Path, directory: Path, *, keeps_journal: bool) -> Iterator[None]:
    """Drop all that is not flushed once the block has killed the node, which has ``directory``.

    ``keeps_journal``: names and sizes have just been committed, as after a flush of another file.
    """
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)  # An unmount would flush.
    try:
        device = os.fstat(descriptor).st_dev
        backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
        assert backing.read_text().strip().endswith(image.name), f"{directory} is not the lab's"
        yield
        flag = _FLUSH_JOURNAL if keeps_journal else _FLUSH_NOTHING
        fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", flag))
    finally:
        os.close(descriptor)
    wait_until(lambda: not run("losetup", "--associated", image), f"{image.name} to be unmounted")
