"""Merges a file that no guest uses into its backing file, with a helper domain.

The helper has only these two open. QEMU could also lay the file above them over the lower one, but
does so before it has flushed that: killed in between, it would lose data. So the header of that
file is changed here, afterwards.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from functools import partial
from pathlib import Path

import libvirt

from agent.hypervisor.disk_names import disk_target
from agent.hypervisor.restores import short_name
from agent.libvirt import storage
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.disk_domains import HELPER_PREFIX, end_leftover, running_helper
from agent.libvirt.domain_xml import disk_element, parse_xml
from agent.libvirt.pools import LibvirtPools
from agent.libvirt.qcow2_header import HEAD_BYTES, backing_name, with_backing
from agent.libvirt.streams import download, upload
from shared.attachments import PoolFile
from shared.errors import HypervisorError
from shared.spec_parts import IoLimits

_HELPER_PREFIX = f"{HELPER_PREFIX}merge-"
_TARGET = disk_target(0)
_LOOK_PERIOD_S = 0.03
# Holds the header with any path, and is written at once.
_PAGE_BYTES = 4096


async def merge(
    link: LibvirtLink, pools: LibvirtPools, pool: str, lower: str, upper: str, over: str
) -> None:
    """Do as ``agent.hypervisor.standbys.StandbyDisks.merge`` says."""
    directory, cancelled = await pools.target(pool), asyncio.Event()
    name = helper_name(PoolFile(pool=pool, name=lower))
    commit = partial(
        _commit, name=name, lower=directory / lower, upper=directory / upper, cancelled=cancelled
    )
    relink = partial(_relink, pool=pool, name=over, upper=upper, lower=directory / lower)

    async def work() -> None:
        await link.run_long(commit)
        await pools.call(pool, relink)

    working = asyncio.ensure_future(work())
    try:
        await asyncio.shield(working)
    except asyncio.CancelledError:
        cancelled.set()
        with contextlib.suppress(HypervisorError):
            await working
        raise


def helper_name(lower: PoolFile) -> str:
    return _HELPER_PREFIX + short_name(lower)


def end_leftovers(connection: libvirt.virConnect) -> None:
    """End the helpers of merges; libvirt ends them with their agent, unless it has died too."""
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        if domain.name().startswith(_HELPER_PREFIX):
            end_leftover(connection, domain.name())


def _commit(
    connection: libvirt.virConnect, name: str, lower: Path, upper: Path, cancelled: asyncio.Event
) -> None:
    """Return once ``lower`` has all data of ``upper``, on disk."""
    disk = disk_element(_TARGET, str(upper), "merged", IoLimits())
    with running_helper(connection, name, disk) as domain:
        domain.blockCommit(_TARGET, str(lower), None, 0, libvirt.VIR_DOMAIN_BLOCK_COMMIT_ACTIVE)
        # QEMU flushes the lower file before it says that it is ready.
        while not _is_ready(domain):
            if not domain.blockJobInfo(_TARGET, 0):
                raise HypervisorError(f"QEMU could not merge {upper.name!r}: is its pool full?")
            if cancelled.is_set():
                raise HypervisorError("the merge was cancelled")
            time.sleep(_LOOK_PERIOD_S)
        domain.blockJobAbort(_TARGET, 0)


def _is_ready(domain: libvirt.virDomain) -> bool:
    root = parse_xml(domain.XMLDesc(0))
    return root is not None and root.find("./devices/disk/mirror[@ready='yes']") is not None


def _relink(connection: libvirt.virConnect, pool: str, name: str, upper: str, lower: Path) -> None:
    """Make ``lower`` the backing file of a volume, in place of ``upper``."""
    volume = storage.find_volume(storage.find_pool(connection, pool), name)
    if volume is None:
        raise HypervisorError(f"pool {pool!r} has no volume {name!r}")
    pieces: list[bytes] = []
    download(connection, volume, 0, HEAD_BYTES, pieces.append)
    head = b"".join(pieces)
    if backing_name(head) != upper:
        raise HypervisorError(f"volume {name!r} is no overlay of {upper!r}")
    upload(connection, volume, 0, [with_backing(head[:_PAGE_BYTES], str(lower))])
