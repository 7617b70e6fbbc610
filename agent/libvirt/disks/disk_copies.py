"""Copies the disk of a domain by a block job of its QEMU, for guests and for helper domains.

Blocks; runs in the driver's threads. QEMU reads, writes and finds holes itself, so no byte passes
through the agent or libvirtd, and the copy is as thin as the original.
"""

from __future__ import annotations

import contextlib
import json
import logging
import time
from collections.abc import Callable, Collection, Mapping
from typing import Any

import libvirt
import libvirt_qemu
from lxml import etree

from agent.hypervisor.disk_plan import WHOLE_COPY, CopyMode, DiskCopy
from agent.hypervisor.disks import CopyNeedsStop
from agent.libvirt.disks.checkpoints import read_disks
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.storage.volumes import Backing
from agent.libvirt.xml.domain import parse_xml
from shared.derived.qemu_bugs import loses_writes
from shared.errors import HypervisorError, PoolSilent
from shared.runtime.timeouts import TIMEOUT_FACTOR
from shared.text.units import MIB

INTO_EXISTING = (
    libvirt.VIR_DOMAIN_BLOCK_COPY_REUSE_EXT
    # Without this, libvirt refuses to copy a disk of a persistent domain.
    | libvirt.VIR_DOMAIN_BLOCK_COPY_TRANSIENT_JOB
)
# QEMU copies the last writes of a guest within this, or its disk is overloaded.
SWITCH_LIMIT_S = 10.0 * TIMEOUT_FACTOR
# No guest stands still for longer so that its copy can begin.
BEGIN_LIMIT_S = 3.0 * TIMEOUT_FACTOR
# A copy ends within moments, unless its pool hangs.
END_LIMIT_S = 5.0 * TIMEOUT_FACTOR
_POLL_PERIOD_S = 0.02
# A copy has at most 16 requests under way.
_THREADS = 24
_NO_DIRECT_IO = (
    "the running guest's disk uses direct I/O, which does not work on the file system of the new "
    "pool: stop the VM, and move the disk then"
)

_log = logging.getLogger("agent.libvirt.disk_copies")


def begin(domain: libvirt.virDomain, target: str, path: str, mode: CopyMode = WHOLE_COPY) -> None:
    """Copy a disk into an empty qcow2 file of exactly its size. Raises CopyNeedsStop."""
    flags = INTO_EXISTING | (libvirt.VIR_DOMAIN_BLOCK_COPY_SHALLOW if mode.shallow else 0)
    disk = etree.Element("disk", type="file")
    driver = etree.SubElement(disk, "driver", type="qcow2")
    if mode.synchronous:
        flags |= libvirt.VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES
    else:
        # With such writes, a discard of the guest may meet one of the job's, and damage the file.
        driver.set("discard", "unmap")
    etree.SubElement(disk, "source", file=path)
    xml = etree.tostring(disk, encoding="unicode")

    def is_fully_allocated() -> bool:
        disks = () if mode.shallow else read_disks(domain)
        return any(disk.is_fully_allocated for disk in disks if disk.target == target)

    def start() -> None:
        speed = {libvirt.VIR_DOMAIN_BLOCK_COPY_BANDWIDTH: mode.mib_per_s * MIB}
        domain.blockCopy(target, xml, speed if mode.mib_per_s else None, flags)

    # QEMU 7.2 crashes from a synchronous write that comes before it knows what to copy.
    try:
        has_started = start_job_safely(
            domain, target, start, is_fully_allocated, always=mode.synchronous
        )
    except libvirt.libvirtError as error:
        if "O_DIRECT" in str(error):
            raise HypervisorError(_NO_DIRECT_IO) from error
        raise
    if not has_started:
        raise CopyNeedsStop(
            f"disk {target} cannot be copied while the guest runs: its QEMU would leave out what "
            "the guest writes as the copy begins. Stop the VM: the disk is copied before its next "
            "start. Or update QEMU on its node first, and stop the VM then"
        )


def check_cached(domain: libvirt.virDomain, target: str) -> None:
    """Raise HypervisorError if a disk uses direct I/O: libvirt opens its copy in the same mode."""
    root = parse_xml(xml_of(domain))
    if root is None:
        raise HypervisorError("libvirt's XML of the domain cannot be parsed")
    if root.find(f"./devices/disk/target[@dev='{target}']/../driver[@cache='none']") is not None:
        raise HypervisorError(_NO_DIRECT_IO)


def bypass_page_cache(domain: libvirt.virDomain, path: str) -> None:
    """Reopen a disk's new file with direct I/O; libvirt has opened it in the mode of the old one.

    If QEMU refuses, the file keeps the page cache until the guest's next start or migration.
    """
    try:
        for node in ask_qemu(domain, "query-named-block-nodes", flat=True):
            if node["drv"] == "file" and node["file"] == path and not node["cache"]["direct"]:
                options = {"driver": "file", "node-name": node["node-name"], "filename": path}
                options |= {"auto-read-only": True, "discard": "unmap", "cache": {"direct": True}}
                ask_qemu(domain, "blockdev-reopen", options=[options])
    except HypervisorError as error:
        _log.warning("domain %s: %s keeps the page cache: %s", domain.name(), path, error)


def keep_spare_threads(domain: libvirt.virDomain) -> None:
    """Keep a guest's reads and writes from waiting behind those of a copy whose pool hangs.

    Both use one pool of threads, which does not grow for requests that come in a burst. The threads
    stay until QEMU ends; it refuses a second call.
    """
    main_loop = {"qom-type": "main-loop", "id": "novacron-threads", "thread-pool-min": _THREADS}
    with contextlib.suppress(HypervisorError):
        ask_qemu(domain, "object-add", **main_loop)


def start_job_safely(
    domain: libvirt.virDomain,
    target: str,
    start: Callable[[], None],
    is_fully_allocated: Callable[[], bool] = lambda: False,
    *,
    always: bool = False,
) -> bool:
    """Start a job that copies a disk, or merges it into a lower file.

    Some QEMUs leave out what a guest writes to new places before they know what to copy. There, or
    ``always``, the guest stands still until then. If the agent or libvirtd dies meanwhile, it is
    resumed like any guest that should run, and this job is given up before. Returns False if the
    job was given up.
    """
    is_running = domain.state()[0] == libvirt.VIR_DOMAIN_RUNNING
    if not is_running or not (always or loses_writes(qemu_version(domain))):
        start()
        return True
    is_complete = is_fully_allocated()
    domain.suspend()
    try:
        start()
    except libvirt.libvirtError:
        domain.resume()
        raise
    try:
        is_complete = _knows_length(domain, target) or is_complete
    except libvirt.libvirtError:
        _abort_and_resume(domain, target)
        raise
    if not is_complete:
        _abort_and_resume(domain, target)
        return False
    domain.resume()
    return True


def _abort_and_resume(domain: libvirt.virDomain, target: str) -> None:
    """End a copy that may lack data, and then resume the guest.

    If the first fails, the guest stays paused until somebody has ended the copy.
    """
    # It takes effect at once, however long QEMU needs to end the job.
    domain.blockJobAbort(target, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_ASYNC)
    domain.resume()


def qemu_version(domain: libvirt.virDomain) -> str:
    """Return the release in which a guest runs: the node may have got a newer one since."""
    numbers = ask_qemu(domain, "query-version")["qemu"]
    return f"{numbers['major']}.{numbers['minor']}.{numbers['micro']}"


def _knows_length(domain: libvirt.virDomain, target: str) -> bool:
    """Return whether QEMU has found out what to copy, or given up, within BEGIN_LIMIT_S."""
    end_s = time.monotonic() + BEGIN_LIMIT_S
    while time.monotonic() < end_s:
        info = domain.blockJobInfo(target, 0)
        if not info or has_length(info):
            return True
        time.sleep(_POLL_PERIOD_S)
    return False


def has_length(job: Mapping[str, int]) -> bool:
    """Return whether QEMU knows what a job has to copy."""
    # Before, libvirt says that 0 of 1 bytes are done.
    return job["cur"] > 0 or job["end"] > 1


def find(domain: libvirt.virDomain, target: str) -> DiskCopy | None:
    """Return the copy of a disk that is under way; None if there is none."""
    root = parse_xml(xml_of(domain))
    if root is None:
        raise HypervisorError("libvirt's XML of the domain cannot be parsed")
    mirror = root.find(f"./devices/disk/target[@dev='{target}']/../mirror[@job='copy']")
    info = domain.blockJobInfo(target, 0) if mirror is not None else None
    if mirror is None or not info:
        return None
    source = mirror.find("source")
    path = "" if source is None else source.get("file", "")
    return DiskCopy(
        file=path,
        done_bytes=info["cur"],
        total_bytes=info["end"],
        has_all=mirror.get("ready") == "yes",
    )


def switch(domain: libvirt.virDomain, target: str) -> None:
    """Make the domain write to the copy alone; returns once it does."""
    end_s = time.monotonic() + SWITCH_LIMIT_S
    if domain.blockJobInfo(target, 0).get("bandwidth"):
        domain.blockJobSetSpeed(target, 0, 0)  # the guest waits for the rest
    while True:
        try:
            domain.blockJobAbort(target, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT)
            return
        except libvirt.libvirtError as error:
            # The last writes are still being copied.
            is_early = error.get_error_code() == libvirt.VIR_ERR_BLOCK_COPY_ACTIVE
            if not is_early or time.monotonic() > end_s:
                raise
        time.sleep(_POLL_PERIOD_S)


def end(domain: libvirt.virDomain, target: str) -> None:
    """End the copy of a disk, if there is one. Raises PoolSilent if QEMU cannot end it yet."""
    if find(domain, target) is None:
        return
    try:
        # A call that waits for the end would keep libvirt from answering for the domain.
        domain.blockJobAbort(target, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_ASYNC)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_OPERATION_INVALID:  # it is ending already
            raise
    end_s = time.monotonic() + END_LIMIT_S
    while find(domain, target) is not None:
        if time.monotonic() > end_s:
            raise PoolSilent(f"the copy of disk {target} does not end: its pool may hang")
        time.sleep(_POLL_PERIOD_S)


def copy_bitmaps(domain: libvirt.virDomain, path: str) -> None:
    """Give the copy of a helper's disk the marks of changes that the disk has.

    libvirt does that only in a switch, and not for a disk that is only read. It would not notice
    that a lower file lacks them, and increments would lack those changes.
    """
    nodes = [each for each in ask_qemu(domain, "query-named-block-nodes") if each["drv"] == "qcow2"]
    (copy,) = (each["node-name"] for each in nodes if each["file"] == path)
    bitmaps: dict[str, dict[str, dict[str, Any]]] = {}  # by name and node
    for node in nodes:
        for bitmap in node.get("dirty-bitmaps", ()):
            if bitmap["persistent"]:
                bitmaps.setdefault(bitmap["name"], {})[node["node-name"]] = bitmap
    for name, parts in bitmaps.items():
        # One that is not whole stays so: it marks nothing any more.
        is_intact = all(m["recording"] and not m.get("inconsistent") for m in parts.values())
        new = {"persistent": True, "disabled": not is_intact}
        new["granularity"] = next(iter(parts.values()))["granularity"]
        ask_qemu(domain, "block-dirty-bitmap-add", node=copy, name=name, **new)
        if is_intact:
            originals = [{"node": node, "name": name} for node in parts]
            ask_qemu(domain, "block-dirty-bitmap-merge", node=copy, target=name, bitmaps=originals)


def ask_qemu(domain: libvirt.virDomain, command: str, **arguments: object) -> Any:
    """Return QEMU's answer to a command for which libvirt has no call. Raises HypervisorError."""
    asked = json.dumps({"execute": command, "arguments": arguments})
    answer = json.loads(libvirt_qemu.qemuMonitorCommand(domain, asked, 0))
    if "error" in answer:
        raise HypervisorError(f"QEMU refuses {command}: {answer['error'].get('desc')}")
    return answer["return"]


def backing_of(domain: libvirt.virDomain, target: str) -> Backing:
    """Return the file below the one that a guest writes to."""
    root = parse_xml(xml_of(domain))
    below = f"./devices/disk/target[@dev='{target}']/../backingStore"
    source = None if root is None else root.find(f"{below}/source[@file]")
    kind = None if root is None else root.find(f"{below}/format")
    if source is None or kind is None:
        raise HypervisorError(f"disk {target} has no backing file")
    return Backing(str(source.get("file")), str(kind.get("type")))


def redefine(domain: libvirt.virDomain, old: Collection[str], path: str) -> None:
    """Put a file in place of any of some others in a domain's persistent definition."""
    flags = libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE
    root = parse_xml(domain.XMLDesc(flags)) if domain.isPersistent() else None
    for disk in () if root is None else root.findall("./devices/disk"):
        source = disk.find("source")
        if root is not None and source is not None and source.get("file") in old:
            source.set("file", path)
            for below in disk.findall("backingStore"):
                disk.remove(below)
            domain.connect().defineXML(etree.tostring(root, encoding="unicode"))
