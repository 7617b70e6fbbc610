"""Reaches the files in libvirt's own directories, as the volumes of a pool. Blocks."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import libvirt

from agent.libvirt.storage import volumes

# The names of the agent's pools that exist only for one call; a TPM's ends with its VM's UUID.
UEFI_POOL, TPM_POOL = "novacron-uefi", "novacron-tpm-"
LOGS_POOL, HEADER_POOL = "novacron-qemu-logs", "novacron-looks"


def is_temporary(name: str) -> bool:
    return name in (UEFI_POOL, LOGS_POOL, HEADER_POOL) or name.startswith(TPM_POOL)


@contextmanager
def directory_as_pool(
    connection: libvirt.virConnect, name: str, directory: Path
) -> Iterator[libvirt.virStoragePool]:
    """Have libvirt treat the directory as a pool for the length of the block.

    It stays one where virt-manager has made it one to copy a guest.
    """
    known = _pool_of(connection, directory)
    if known is not None:
        volumes.refresh(known)
        yield known
        return
    pool = connection.storagePoolCreateXML(volumes.pool_xml(name, directory), 0)
    try:
        yield pool
    finally:
        pool.destroy()


def _pool_of(connection: libvirt.virConnect, directory: Path) -> libvirt.virStoragePool | None:
    for pool in connection.listAllStoragePools(libvirt.VIR_CONNECT_LIST_STORAGE_POOLS_DIR):
        with suppress(libvirt.libvirtError):  # it was removed since
            if volumes.target_of(pool) == directory:
                return volumes.find_pool(connection, pool.name())
    return None
