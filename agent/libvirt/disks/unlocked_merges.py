"""Merges the backing files of a running guest in a helper domain, without QEMU's image locks.

The guest reads on through the upper file, which hides every cluster that changes in the lower one.
Its QEMU has cached the old metadata of both changed files, so it must not write to them until a
pivot has reopened them (``file_pins.py``).

A helper is not tied to its connection: libvirt would then forget one that hangs and cannot be
killed. So a helper may write for as long as its domain exists, and no longer.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import libvirt
from lxml import etree

from agent.hypervisor.disk_names import disk_target, merge_guard
from agent.hypervisor.disk_plan import Merge
from agent.hypervisor.disks import OnProgress
from agent.libvirt.connection import LibvirtLink
from agent.libvirt.disks.backups import end_helper
from agent.libvirt.disks.disk_copies import ask_qemu
from agent.libvirt.disks.file_pins import encryption_of, pin
from agent.libvirt.disks.offline_merges import (
    check_cancelled,
    copy_bitmaps_to_top,
    is_intact,
    nodes_by_volume,
    until_ended,
)
from agent.libvirt.domains.lifecycle import check_generation
from agent.libvirt.storage.disk_domains import LIVE_HELPER_PREFIX, helper_xml
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.qcow2_header import PAGE_BYTES, backing_name, name_in, without_bitmaps
from agent.libvirt.storage.stores import store_of
from agent.libvirt.xml.disk_source import DiskSource
from agent.libvirt.xml.domain import disk_element
from shared.errors import DiskLocked, HypervisorError, HypervisorUnavailable
from shared.parts.spec_parts import IoLimits
from shared.text.units import MIB

_JOB = "merge"
_POLL_PERIOD_S = 0.05

_Work = Callable[[libvirt.virDomain, asyncio.Event], None]


async def commit(
    link: LibvirtLink,
    pools: LibvirtPools,
    name: str,
    generation: int,
    pool: str,
    merge: Merge,
    on_progress: OnProgress,
) -> None:
    """Implement ``agent.hypervisor.disks.GuestDisks.commit_live``."""
    directory, loop = await pools.target(pool), asyncio.get_running_loop()
    lower, upper = str(directory / merge.lower), str(directory / merge.upper)

    def note(job: Mapping[str, Any]) -> None:
        loop.call_soon_threadsafe(on_progress, job["current-progress"], job["total-progress"])

    async def abandon_bitmaps() -> None:
        """Keep the helper from freeing the lower file's bitmap directory, and from reusing it.

        The guest's QEMU reads it for every query of its nodes, without which libvirt cannot begin
        a pivot, snapshot or backup. Any QEMU that closes a writable file moves that directory.
        """
        store = store_of(pools, pool)
        if head := without_bitmaps(await store.read(merge.lower, 0, PAGE_BYTES)):
            await store.write_header(merge.lower, head)

    def work(helper: libvirt.virDomain, cancelled: asyncio.Event) -> None:
        guest = helper.connect().lookupByName(name)
        check_generation(guest, name, generation)
        continued = _prepare_guest(guest, merge)
        pin(guest, lower)
        check_cancelled(cancelled)
        asyncio.run_coroutine_threadsafe(abandon_bitmaps(), loop).result()
        check_cancelled(cancelled)
        _open(helper, "lower", lower, {"backing": None})
        _open(helper, "upper", upper, {"backing": "lower", "read-only": True})
        job = {"job-id": _JOB, "base-node": "lower", "auto-dismiss": False}
        ask_qemu(helper, "block-commit", device="upper", **job)
        # QEMU flushes the lower file before it says that it is ready.
        _await_job(helper, "ready", cancelled, note)
        ask_qemu(helper, "block-job-cancel", device=_JOB)  # completing it would change a header
        _await_job(helper, "concluded", cancelled, note)
        ask_qemu(helper, "job-dismiss", id=_JOB)
        for bitmap in continued:  # empty: the top file has its marks
            new = {"name": bitmap["name"], "granularity": bitmap["granularity"], "persistent": True}
            ask_qemu(helper, "block-dirty-bitmap-add", node="lower", **new)
        for node in ("upper", "lower"):
            ask_qemu(helper, "blockdev-del", **{"node-name": node})

    await _in_helper(link, pools, name, pool, merge.upper, work)


async def set_backing(
    link: LibvirtLink, pools: LibvirtPools, name: str, pool: str, overlay: str, backing: str
) -> None:
    """Implement ``agent.hypervisor.disks.GuestDisks.set_backing_live``."""
    directory, store = await pools.target(pool), store_of(pools, pool)
    await store.read(backing, 0, 1)  # QEMU does not check the name that it writes
    is_encrypted = bool((await store.source(overlay)).key)

    def work(helper: libvirt.virDomain, cancelled: asyncio.Event) -> None:
        pin(helper.connect().lookupByName(name), str(directory / overlay))
        check_cancelled(cancelled)
        # By itself, QEMU would open an encrypted backing file without its key.
        below = {"backing": nodes_by_volume(helper)[backing]["node-name"]} if is_encrypted else {}
        _open(helper, "over", str(directory / overlay), below)
        change = {"image-node-name": "over", "backing-file": str(directory / backing)}
        ask_qemu(helper, "change-backing-file", device="over", **change)
        ask_qemu(helper, "blockdev-del", **{"node-name": "over"})  # this flushes the header

    await _in_helper(link, pools, name, pool, overlay, work)
    if backing_name(await store.read(overlay, 0, PAGE_BYTES)) != backing:
        raise HypervisorError(f"QEMU has not changed the backing file of {overlay!r}")


async def _in_helper(
    link: LibvirtLink, pools: LibvirtPools, name: str, pool: str, volume: str, work: _Work
) -> None:
    """Run ``work`` in a helper that may open the backing chain of ``volume``.

    In a shared pool, QEMU's lock on a guard file keeps the helpers of other nodes out.
    """
    store, cancelled, guard = store_of(pools, pool), asyncio.Event(), None
    if pool in pools.shared:
        guard = (await store.backing(merge_guard(name))).path
        if merge_guard(name) not in await store.names():
            await store.create(merge_guard(name), MIB, key="")
    source, has_guard = await store.source(volume), asyncio.Event()

    def run(connection: libvirt.virConnect) -> None:
        with _helper(connection, name, guard) as helper:
            if guard is not None:
                has_guard.set()
            _plug(helper, source)
            work(helper, cancelled)

    async def steps() -> None:
        try:
            await link.run_long(run)
        except HypervisorUnavailable:
            cancelled.set()  # the thread may continue, if libvirtd was only slow
            has_guard.clear()
            raise
        except DiskLocked:
            await link.read(lambda connection: _check_read_only(connection, name, volume))
            raise
        finally:
            if has_guard.is_set():
                await link.act(lambda connection: end_helper(connection, name, LIVE_HELPER_PREFIX))
                await store.delete(merge_guard(name))

    await until_ended(steps(), cancelled)


@contextlib.contextmanager
def _helper(
    connection: libvirt.virConnect, name: str, guard: str | None
) -> Iterator[libvirt.virDomain]:
    """Run a helper for the length of the block; fail if it cannot be ended."""
    devices = [
        etree.Element("controller", type="pci", index=index, model="pcie-root-port")
        for index in ("1", "2")
    ]
    if guard is not None:
        devices.append(disk_element(disk_target(1), guard, "guard", IoLimits()))
        devices[-1][0].set("type", "raw")  # its creation may have been interrupted
    end_helper(connection, name, LIVE_HELPER_PREFIX)
    xml = helper_xml(LIVE_HELPER_PREFIX + name, devices)
    helper = connection.createXML(xml, libvirt.VIR_DOMAIN_START_PAUSED)
    try:
        yield helper
    finally:
        end_helper(connection, name, LIVE_HELPER_PREFIX)


def _plug(helper: libvirt.virDomain, source: DiskSource) -> None:
    """Hot-plug a read-only disk, so that AppArmor allows its whole chain.

    Its locks keep the helpers of stopped merges out, without disturbing the guest.
    """
    disk = source.apply(disk_element(disk_target(0), "", "merged", IoLimits()))
    etree.SubElement(disk, "readonly")
    xml = etree.tostring(disk, encoding="unicode")
    helper.attachDeviceFlags(xml, libvirt.VIR_DOMAIN_AFFECT_LIVE)


def _check_read_only(connection: libvirt.virConnect, name: str, volume: str) -> None:
    """Raise HypervisorError if the guest itself locks ``volume``, or a file below it, for writing.

    A snapshot succeeds even if QEMU fails to reopen the previous top file read-only.
    """
    nodes = nodes_by_volume(connection.lookupByName(name))
    while node := nodes.pop(volume, None):
        if not node["ro"]:
            raise HypervisorError(
                f"the guest's QEMU has kept {volume!r} open for writing since a snapshot. Migrate "
                "or stop the VM: its files are merged afterwards"
            )
        volume = name_in(node["image"].get("backing-filename", ""))


def _prepare_guest(guest: libvirt.virDomain, merge: Merge) -> list[Mapping[str, Any]]:
    """Check that the merge is invisible to the guest, and save the files' dirty bitmaps.

    Return the bitmaps that the lower file still needs: libvirt takes a checkpoint for broken if a
    file between its first one and the top file lacks it.
    """
    nodes = nodes_by_volume(guest)
    lower, upper = nodes.get(merge.lower), nodes.get(merge.upper)
    tops = (device["inserted"] for device in ask_qemu(guest, "query-block") if "inserted" in device)
    top = next((top for top in tops if upper and upper["file"] in _files_below(top["image"])), None)
    if lower is None or upper is None or top is None:
        raise HypervisorError(f"{merge.upper!r} is no backing file of disk {merge.target}")
    has_subclusters = _details(upper).get("extended-l2")
    if has_subclusters or upper["image"]["cluster-size"] < lower["image"].get("cluster-size", 0):
        # A partial write could free a compressed cluster that the guest still reads.
        raise HypervisorError(
            f"{merge.upper!r} has smaller clusters than {merge.lower!r}. Stop the VM: its node "
            "merges them while it is stopped"
        )
    if _details(lower).get("compat") == "0.10" and "backing-filename" in lower["image"]:
        # The helper opens it without its backing file, so QEMU would write zeros as holes.
        raise HypervisorError(
            f"{merge.lower!r} is an overlay in the format of QEMU 0.10. Stop the VM: its node "
            "merges the files while it is stopped"
        )
    if any(_details(n).get("bitmaps") and not n.get("dirty-bitmaps") for n in (upper, lower)):
        # QEMU loads them when the guest first runs, and the top file would then lack their marks.
        raise HypervisorError("the guest arrived paused and has not run since: resume it")
    for node in (upper, lower):
        copy_bitmaps_to_top(guest, node, top)
    below = nodes.get(name_in(lower["image"].get("backing-filename", "")), {})
    needed = _intact(top).keys() & _intact(below).keys()
    return [bitmap for name, bitmap in _intact(lower).items() if name in needed]


def _intact(node: Mapping[str, Any]) -> dict[str, Mapping[str, Any]]:
    bitmaps = node.get("dirty-bitmaps", ())
    return {bitmap["name"]: bitmap for bitmap in bitmaps if "name" in bitmap and is_intact(bitmap)}


def _details(node: Mapping[str, Any]) -> Mapping[str, Any]:
    details: Mapping[str, Any] = node["image"].get("format-specific", {}).get("data", {})
    return details


def _files_below(image: Mapping[str, Any]) -> Iterator[str]:
    while image := image.get("backing-image", {}):
        yield image["filename"]


def _open(helper: libvirt.virDomain, node: str, path: str, options: Mapping[str, object]) -> None:
    file = {"driver": "file", "filename": path, "locking": "off"}
    options = {**options, **encryption_of(helper, path)}
    ask_qemu(helper, "blockdev-add", driver="qcow2", file=file, **{"node-name": node, **options})


def _await_job(
    helper: libvirt.virDomain,
    status: str,
    cancelled: asyncio.Event,
    note: Callable[[Mapping[str, Any]], None],
) -> None:
    while True:
        (job,) = ask_qemu(helper, "query-jobs")
        if "error" in job or job["status"] == "concluded" != status:
            raise HypervisorError(f"QEMU aborted the merge: {job.get('error', 'no reason given')}")
        note(job)
        if job["status"] == status:
            return
        check_cancelled(cancelled)
        time.sleep(_POLL_PERIOD_S)
