"""Merges a file that no guest uses into its backing file.

A *helper* is a domain without a guest, whose QEMU opens the files. A merge has two steps:

1. A helper commits the upper file into the lower file, and flushes the lower file.
2. The overlay of the upper file gets the lower file as its backing file. For standby copies the
   qcow2 header is rewritten directly. A VM's disk needs a second helper, because it has dirty
   bitmaps and may be in a shared pool.

One QEMU job could do both, but would change the header before flushing the lower file: a QEMU that
was killed in between would lose data.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Mapping
from functools import partial
from itertools import pairwise
from typing import Any

import libvirt
from lxml import etree

from agent.hypervisor.disk_names import disk_target
from agent.hypervisor.disk_plan import Merge, SkippedFile, WantedDisk
from agent.hypervisor.restores import short_name
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.disks.disk_copies import ask_qemu, live_disk
from agent.libvirt.disks.file_pins import PIN_PREFIX
from agent.libvirt.storage.disk_domains import MERGE_HELPER_PREFIX, end_leftover, running_helper
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.qcow2_header import (
    PAGE_BYTES,
    backing_name,
    name_in,
    with_backing,
)
from agent.libvirt.storage.stores import store_of
from agent.libvirt.xml.disk_source import DiskSource, block_job_name
from agent.libvirt.xml.domain import disk_element, parse_xml
from shared.errors import DiskMissing, HypervisorError
from shared.parts.attachments import PoolFile
from shared.parts.spec_parts import IoLimits

_TARGET = disk_target(0)
_POLL_PERIOD_S = 0.03


async def merge(
    link: LibvirtLink, pools: LibvirtPools, pool: str, lower: str, upper: str, over: str
) -> None:
    """Implement ``agent.hypervisor.standbys.StandbyDisks.merge``."""
    store, cancelled = store_of(pools, pool), asyncio.Event()
    name = helper_name(PoolFile(pool=pool, name=lower))
    await store.claim(upper)
    source = await store.source(upper)

    async def steps() -> None:
        await link.run_long(lambda connection: _commit(connection, name, lower, source, cancelled))
        head = await store.read(over, 0, PAGE_BYTES)
        if backing_name(head) != upper:
            raise HypervisorError(f"volume {over!r} is not an overlay of {upper!r}")
        await store.write_header(over, with_backing(head, (await store.backing(lower)).path))

    await until_ended(steps(), cancelled)


async def merge_stopped(
    link: LibvirtLink, pools: LibvirtPools, domain_name: str, disk: WantedDisk, merge: Merge
) -> None:
    """Implement ``agent.hypervisor.disks.GuestDisks.merge_stopped``."""
    store, cancelled = store_of(pools, disk.pool), asyncio.Event()
    name = MERGE_HELPER_PREFIX + domain_name
    if (merge.lower, merge.upper) not in pairwise(disk.files[:-1]):
        raise HypervisorError(f"disk {disk.name!r} does not use {merge.upper!r}")
    for volume in (disk.files[-1], merge.lower):
        await store.claim(volume)
    lower = await store.backing(merge.lower)
    upper, last = await store.source(merge.upper), await store.source(disk.files[-1])

    def bypass(connection: libvirt.virConnect) -> None:
        top = last.apply(disk_element(_TARGET, "", "merged", IoLimits()))
        with running_helper(connection, name, top, writes_below=True) as domain:
            _bypass(domain, disk.files, merge.upper, lower.path)

    async def steps() -> None:
        await link.run_long(
            partial(_commit, name=name, lower=merge.lower, upper=upper, cancelled=cancelled)
        )
        await store.claim(disk.files[-1])  # the commit may have taken long
        check_cancelled(cancelled)
        await link.run_long(bypass)
        # A helper that hangs is killed before it flushes the header, and the upper file is deleted.
        await pools.flush(disk.pool, disk.files[disk.files.index(merge.upper) + 1])

    await until_ended(steps(), cancelled)


async def relink(
    link: LibvirtLink, pools: LibvirtPools, domain_name: str, skipped: SkippedFile
) -> None:
    """Implement ``agent.hypervisor.disks.GuestDisks.relink``, under the helper's locks."""
    store = store_of(pools, skipped.pool)
    for volume in dict.fromkeys((skipped.top, skipped.overlay)):
        with contextlib.suppress(DiskMissing):  # the top file of a revert is yet to be created
            await store.claim(volume)
    await store.read(skipped.name, 0, 1)  # QEMU does not check the name that it writes
    backing, source = await store.backing(skipped.name), await store.source(skipped.overlay)

    def change_header(connection: libvirt.virConnect) -> None:
        disk = source.apply(disk_element(_TARGET, "", "merged", IoLimits()))
        with running_helper(connection, MERGE_HELPER_PREFIX + domain_name, disk) as domain:
            overlay = nodes_by_volume(domain)[skipped.overlay]
            _change_backing(domain, overlay, overlay, backing.path)

    await until_ended(link.run_long(change_header), asyncio.Event())
    if backing_name(await store.read(skipped.overlay, 0, PAGE_BYTES)) != skipped.name:
        raise HypervisorError(f"QEMU has not changed the backing file of {skipped.overlay!r}")


async def until_ended(steps: Awaitable[None], cancelled: asyncio.Event) -> None:
    """Await ``steps``. On cancellation, set ``cancelled`` and still wait until they have ended."""
    task = asyncio.ensure_future(steps)
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        cancelled.set()
        with contextlib.suppress(HypervisorError):
            await task
        raise


def helper_name(lower: PoolFile) -> str:
    return MERGE_HELPER_PREFIX + short_name(lower)


def end_leftovers(connection: libvirt.virConnect) -> None:
    """Destroy all merge helpers. They outlive their agent only if libvirtd has died too."""
    for domain in connection.listAllDomains(libvirt.VIR_CONNECT_LIST_DOMAINS_ACTIVE):
        if domain.name().startswith(MERGE_HELPER_PREFIX):
            end_leftover(connection, domain.name())


def _commit(
    connection: libvirt.virConnect,
    name: str,
    lower: str,
    upper: DiskSource,
    cancelled: asyncio.Event,
) -> None:
    """Return once ``lower`` has all data of ``upper``, on disk."""
    disk = upper.apply(disk_element(_TARGET, "", "merged", IoLimits()))
    # A QEMU that is killed breaks the dirty bitmaps of each file that it may write to.
    etree.SubElement(disk, "readonly")
    with running_helper(connection, name, disk, writes_below=True) as domain:
        base = block_job_name(live_disk(domain, _TARGET), lower)
        domain.blockCommit(_TARGET, base, None, 0, libvirt.VIR_DOMAIN_BLOCK_COMMIT_ACTIVE)
        # QEMU flushes the lower file before it says that it is ready.
        while not _is_ready(domain):
            if not domain.blockJobInfo(_TARGET, 0):
                raise HypervisorError(f"QEMU could not merge {upper.path!r}: is its pool full?")
            check_cancelled(cancelled)
            time.sleep(_POLL_PERIOD_S)
        domain.blockJobAbort(_TARGET, 0)


def check_cancelled(cancelled: asyncio.Event) -> None:
    if cancelled.is_set():
        raise HypervisorError("the merge was cancelled")


def _bypass(domain: libvirt.virDomain, files: tuple[str, ...], upper: str, lower: str) -> None:
    """Take ``upper`` out of the backing chain ``files`` of a helper's disk.

    The helper's locks keep guests from opening the disk meanwhile.
    """
    nodes = nodes_by_volume(domain)
    if not nodes.keys() >= {*files}:
        raise HypervisorError(f"another tool has changed the backing chain of {files[-1]!r}")
    top, over = nodes[files[-1]], nodes[files[files.index(upper) + 1]]
    copy_bitmaps_to_top(domain, nodes[upper], top)
    _change_backing(domain, top, over, lower)


def nodes_by_volume(domain: libvirt.virDomain) -> dict[str, Mapping[str, Any]]:
    found = ask_qemu(domain, "query-named-block-nodes", flat=True)
    by_name = {node["node-name"]: node for node in found}
    # Only the node that libvirt names "storage" is sure to have a plain path.
    return {
        name_in(node["file"]): by_name.get(name.replace("-storage", "-format"), node)
        for name, node in by_name.items()
        if node["drv"] in ("file", "rbd") and not name.startswith(PIN_PREFIX)
    }


def _change_backing(
    domain: libvirt.virDomain, top: Mapping[str, Any], over: Mapping[str, Any], path: str
) -> None:
    change = {"image-node-name": over["node-name"], "backing-file": path}
    ask_qemu(domain, "change-backing-file", device=top["node-name"], **change)


def copy_bitmaps_to_top(
    domain: libvirt.virDomain, upper: Mapping[str, Any], top: Mapping[str, Any]
) -> None:
    """Merge the dirty bitmaps of ``upper``, which leaves the chain, into those of the top file.

    libvirt would not notice that a checkpoint has lost its lowest bitmap, and incremental backups
    would miss those changes. A bitmap that cannot be merged is disabled in ``top``. A crash is
    safe: the bitmaps of ``top`` are flagged as inconsistent on disk until QEMU has stored them.
    """
    usable = {
        candidate["name"] for candidate in top.get("dirty-bitmaps", ()) if is_intact(candidate)
    }
    for bitmap in upper.get("dirty-bitmaps", ()):
        name, node = bitmap["name"], top["node-name"]
        if name not in usable:
            continue
        if is_intact(bitmap):
            part = {"node": upper["node-name"], "name": name}
            # QEMU refuses this for a disk that has grown since.
            with contextlib.suppress(HypervisorError):
                ask_qemu(domain, "block-dirty-bitmap-merge", node=node, target=name, bitmaps=[part])
                continue
        ask_qemu(domain, "block-dirty-bitmap-disable", node=node, name=name)


def is_intact(bitmap: Mapping[str, Any]) -> bool:
    return bitmap["recording"] and not bitmap.get("inconsistent")


def _is_ready(domain: libvirt.virDomain) -> bool:
    root = parse_xml(domain.XMLDesc(0))
    return root is not None and root.find("./devices/disk/mirror[@ready='yes']") is not None
