"""Makes libvirt's persistent definitions survive a power loss. Blocks.

A definition tells which file a guest last wrote to. libvirt flushes a new one, but not the rename
that puts it in place, so the previous one can come back for up to 30 seconds. So can a deleted one,
and a domain's autostart.
"""

from __future__ import annotations

import os
from pathlib import Path

from shared.errors import HypervisorError
from shared.runtime.durable_files import sync_directory

DEFINITIONS = Path("/etc/libvirt/qemu")
AUTOSTARTS = DEFINITIONS / "autostart"


def flush_definitions() -> None:
    """Raises HypervisorError."""
    try:
        try:
            sync_directory(DEFINITIONS)
            if AUTOSTARTS.exists():
                sync_directory(AUTOSTARTS)
        except (PermissionError, FileNotFoundError):  # Only root may read it on some systems.
            _sync_file_system(DEFINITIONS.parents[1])
    except OSError as error:
        raise HypervisorError(f"{DEFINITIONS} cannot be flushed: {error.strerror}") from error


def _sync_file_system(directory: Path) -> None:
    """Unlike ``os.sync``, this does not wait for a pool that hangs."""
    import ctypes

    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(number := ctypes.get_errno(), os.strerror(number))
    finally:
        os.close(descriptor)
