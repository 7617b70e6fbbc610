"""Finds storage pools that can lose data when they fill up, for ``novacron-agent doctor``."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from pathlib import Path

from agent.config import HypervisorConfig
from agent.files_unit import ANSWER_LIMIT_S, POOL_DEFINITIONS, node_pools
from agent.libvirt.storage.direct_io import MOUNTS, file_system_of, takes_direct_io
from agent.libvirt.storage.thin_volumes import STATUS, thin_pool_of
from shared.derived.findings import Finding, unchecked, warning
from shared.runtime.physical_disks import SYSFS


def examine(
    hypervisor: HypervisorConfig,
    definitions: Path = POOL_DEFINITIONS,
    sysfs: Path = SYSFS,
    status: Path = STATUS,
    mounts: Path = MOUNTS,
) -> Iterator[Finding]:
    try:
        pools = node_pools(hypervisor, definitions)
    except PermissionError:
        yield unchecked("pools", "only root may list libvirt's pools", "run the command with sudo")
        return
    types = {name: file_system_of(pools[name], mounts) for name in pools if _answers(pools[name])}
    images = types.get(hypervisor.image_pool)
    for name, directory in pools.items():
        subject = f"pool {name}"
        if name not in types:
            yield unchecked(subject, f"{directory} cannot be read", "check its file system")
        elif thin_pool_of(directory, sysfs) and not status.exists():
            detail = "its LVM thin pool can fill up unnoticed, which can damage the file system"
            yield warning(subject, detail, "set agent_lvm_thin: true, and run the site playbook")
        elif types[name] in ("nfs", "nfs4") and not takes_direct_io(types[name], images):
            detail = (
                "guests can lose writes when it is full: they cannot use direct I/O on NFS, "
                f"because the node's images are on {images}"
            )
            remedy = f"mount ext4 or XFS at {pools[hypervisor.image_pool]}"
            yield warning(subject, detail, remedy)


def _answers(directory: Path) -> bool:
    """A thread asks, because a file server that is down blocks its clients without a limit."""
    answered = threading.Event()

    def ask() -> None:
        with contextlib.suppress(OSError):
            directory.stat()
            answered.set()

    thread = threading.Thread(target=ask, daemon=True)
    thread.start()
    thread.join(ANSWER_LIMIT_S)
    return answered.is_set()
