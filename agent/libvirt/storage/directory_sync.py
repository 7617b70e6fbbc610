"""Makes the deletion of a volume durable, for the other nodes of a shared directory pool. Blocks.

CephFS, GFS2 and OCFS2 confirm an unlink before it is in their journal, and lose it with the node.
libvirt has no call that syncs a directory, and creates pools that only root can open. The agent
then syncs that one file system, through the pool's marker, which everybody can read.
"""

from __future__ import annotations

import os
from pathlib import Path

from agent.hypervisor.pools import MARKER
from agent.libvirt.storage.direct_io import file_system_of
from shared.errors import HypervisorError
from shared.runtime.durable_files import sync_directory

# Their server answers an unlink only once it is on stable storage.
_SYNCHRONOUS = ("nfs", "nfs4")


def sync_deletions(directory: Path) -> None:
    """Return once a pool's deleted files cannot come back. Raises HypervisorError."""
    try:
        if file_system_of(directory) in _SYNCHRONOUS:
            return
        try:
            sync_directory(directory)
        except PermissionError:
            _sync_file_system(directory / MARKER)
    except OSError as error:
        raise HypervisorError(
            f"{directory} cannot be synced ({error}): check its storage, and that the agent's user "
            f"can read the directory or its {MARKER}"
        ) from error


def _sync_file_system(file: Path) -> None:
    import ctypes  # only here: few nodes need its memory

    descriptor = os.open(file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    finally:
        os.close(descriptor)
