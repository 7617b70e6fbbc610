"""Copies a disk of a guest or a helper domain with a QEMU block job (libvirt's block copy).

``begin`` starts the job, ``find`` polls it, and ``switch`` pivots the domain to the copy; ``end``
aborts the job instead. QEMU reads, writes and detects holes itself, so no data passes through the
agent or libvirtd, and the copy is as sparse as the original.

Invariant: a guest never runs beside a job that could miss its writes (see ``start_job_safely``).
All functions block, and run in the driver's threads.
"""

from __future__ import annotations

import contextlib
import json
import logging
import time
from collections.abc import Callable, Collection, Mapping
from copy import deepcopy
from typing import Any

import libvirt
import libvirt_qemu
from lxml import etree

from agent.hypervisor.definitions import layers_of
from agent.hypervisor.disk_plan import WHOLE_COPY, CopyMode, DiskCopy
from agent.hypervisor.disks import CopyNeedsStop
from agent.libvirt.domains.flushing import flush_definitions
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.storage.checkpoints import read_disks
from agent.libvirt.storage.qcow2_header import name_in, path_in
from agent.libvirt.storage.volumes import Backing
from agent.libvirt.xml.disk_source import DiskSource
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
# The time for QEMU to copy a guest's last writes; only an overloaded disk needs more.
SWITCH_LIMIT_S = 10.0 * TIMEOUT_FACTOR
# The longest wait, with the guest paused, for QEMU to determine what to copy.
BEGIN_LIMIT_S = 3.0 * TIMEOUT_FACTOR
# The time for an aborted job to end; only a hung pool needs more.
END_LIMIT_S = 5.0 * TIMEOUT_FACTOR
_POLL_PERIOD_S = 0.02
# More than the 16 requests that a copy has in flight at most.
_THREADS = 24
_NO_DIRECT_IO = (
    "the running guest's disk uses direct I/O, which does not work on the file system of the new "
    "pool: stop the VM, then move the disk"
)

_log = logging.getLogger("agent.libvirt.disk_copies")


def begin(
    domain: libvirt.virDomain, target: str, copy: DiskSource, mode: CopyMode = WHOLE_COPY
) -> None:
    """Copy a disk into an empty qcow2 file of exactly its size. Raises CopyNeedsStop."""
    flags = INTO_EXISTING | (libvirt.VIR_DOMAIN_BLOCK_COPY_SHALLOW if mode.shallow else 0)
    disk = copy.apply(etree.Element("disk"))
    # libvirt takes `discard` from the original. A guest's discard cannot meet the job's write
    # in one cluster of the copy, which would corrupt it: the job orders overlapping requests.
    etree.SubElement(disk, "driver", type="qcow2")
    if mode.synchronous:
        flags |= libvirt.VIR_DOMAIN_BLOCK_COPY_SYNCHRONOUS_WRITES
    xml = etree.tostring(disk, encoding="unicode")

    def is_fully_allocated() -> bool:
        disks = () if mode.shallow else read_disks(domain)
        return any(disk.is_fully_allocated for disk in disks if disk.target == target)

    def start() -> None:
        speed = {libvirt.VIR_DOMAIN_BLOCK_COPY_BANDWIDTH: mode.mib_per_s * MIB}
        domain.blockCopy(target, xml, speed if mode.mib_per_s else None, flags)

    # QEMU 7.2 crashes if a synchronous write arrives before it has determined what to copy.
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
            f"disk {target} cannot be copied while the guest runs: its QEMU would lose guest "
            "writes made as the copy begins. Stop the VM: the disk is copied before its next "
            "start. Or update QEMU on its node first, then stop the VM"
        )


def check_cached(domain: libvirt.virDomain, target: str) -> None:
    """Raise HypervisorError if a disk uses direct I/O: libvirt opens its copy in the same mode."""
    root = parse_xml(xml_of(domain))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    if root.find(f"./devices/disk/target[@dev='{target}']/../driver[@cache='none']") is not None:
        raise HypervisorError(_NO_DIRECT_IO)


def bypass_page_cache(domain: libvirt.virDomain, path: str) -> None:
    """Reopen a disk's new file with direct I/O; libvirt opened it in the old file's cache mode.

    If QEMU refuses, the file uses the page cache until the guest's next start or migration.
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
    """Enlarge QEMU's thread pool, so that a copy to hung storage cannot block the guest's I/O.

    Guest and copy share the thread pool, which does not grow for a burst of requests. The threads
    remain until QEMU exits. QEMU refuses a second call, which is ignored.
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
    """Start a block copy or an active commit without losing writes; return False if aborted.

    A job first scans the disk for what to copy. Some QEMU versions miss writes to unallocated
    clusters during that scan. On those versions, or with ``always``, the guest is paused for the
    scan. If the scan exceeds BEGIN_LIMIT_S, the job is aborted, unless ``is_fully_allocated()``.

    If the agent or libvirtd dies during the pause, the reconciler aborts the job and then resumes
    the guest.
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
    """Abort a job that may miss data, and then resume the guest.

    If the abort fails, the guest stays paused until the job has been ended.
    """
    # The abort takes effect at once, however long QEMU needs to end the job.
    domain.blockJobAbort(target, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_ASYNC)
    domain.resume()


def qemu_version(domain: libvirt.virDomain) -> str:
    """Return the version of a guest's QEMU process, which may be older than the installed one."""
    numbers = ask_qemu(domain, "query-version")["qemu"]
    return f"{numbers['major']}.{numbers['minor']}.{numbers['micro']}"


def _knows_length(domain: libvirt.virDomain, target: str) -> bool:
    """Wait up to BEGIN_LIMIT_S; return whether the job has finished its scan, or has ended."""
    end_s = time.monotonic() + BEGIN_LIMIT_S
    while time.monotonic() < end_s:
        info = domain.blockJobInfo(target, 0)
        if not info or has_length(info):
            return True
        time.sleep(_POLL_PERIOD_S)
    return False


def has_length(job: Mapping[str, int]) -> bool:
    """Return whether QEMU has determined what a job has to copy."""
    # Until then, libvirt reports 0 of 1 bytes.
    return job["cur"] > 0 or job["end"] > 1


def find(domain: libvirt.virDomain, target: str) -> DiskCopy | None:
    """Return the progress of a disk's block copy; None if there is no such job."""
    root = parse_xml(xml_of(domain))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    mirror = root.find(f"./devices/disk/target[@dev='{target}']/../mirror[@job='copy']")
    info = domain.blockJobInfo(target, 0) if mirror is not None else None
    if mirror is None or not info:
        return None
    layers = layers_of(mirror)
    return DiskCopy(
        file=layers[-1].path if layers else "",
        done_bytes=info["cur"],
        total_bytes=info["end"],
        has_all=mirror.get("ready") == "yes",
    )


def switch(domain: libvirt.virDomain, target: str) -> None:
    """Pivot the domain to the copy; return once the domain writes only to the copy."""
    end_s = time.monotonic() + SWITCH_LIMIT_S
    if domain.blockJobInfo(target, 0).get("bandwidth"):
        domain.blockJobSetSpeed(target, 0, 0)  # no limit: the guest waits for the last writes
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
        # A synchronous abort would block libvirt's other calls for the domain.
        domain.blockJobAbort(target, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_ASYNC)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_OPERATION_INVALID:  # it is ending already
            raise
    end_s = time.monotonic() + END_LIMIT_S
    while find(domain, target) is not None:
        if time.monotonic() > end_s:
            raise PoolSilent(
                f"the copy of disk {target} does not finish: its pool may be unresponsive"
            )
        time.sleep(_POLL_PERIOD_S)


def merge_progress(job: Mapping[str, int]) -> tuple[int, int] | None:
    """Return the bytes done and in all of a block job, if it commits a backing file."""
    is_merge = job.get("type") == libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_COMMIT
    return (job["cur"], job["end"]) if is_merge else None


def abort_merge(domain: libvirt.virDomain, target: str) -> None:
    """Abort the commit of a backing file, without waiting for its end."""
    if merge_progress(domain.blockJobInfo(target, 0)) is None:
        return
    try:
        domain.blockJobAbort(target, libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_ASYNC)
    except libvirt.libvirtError as error:
        # libvirt and QEMU have several errors for a job that is ending by itself.
        _log.info("domain %s: the merge of %s was not aborted: %s", domain.name(), target, error)


def copy_bitmaps(domain: libvirt.virDomain, path: str) -> None:
    """Copy the persistent dirty bitmaps of a helper's disk to the disk's copy at ``path``.

    libvirt copies bitmaps only in a pivot, and not for a read-only disk. It would not notice that a
    backing file lacks them, and incremental backups would miss those changes.
    """
    nodes = [
        entry for entry in ask_qemu(domain, "query-named-block-nodes") if entry["drv"] == "qcow2"
    ]
    (copy,) = (entry["node-name"] for entry in nodes if _is_node_of(entry, path))
    bitmaps: dict[str, dict[str, dict[str, Any]]] = {}  # by name and node
    for node in nodes:
        for bitmap in node.get("dirty-bitmaps", ()):
            if bitmap["persistent"]:
                bitmaps.setdefault(bitmap["name"], {})[node["node-name"]] = bitmap
    for name, parts in bitmaps.items():
        # A broken bitmap is created disabled, so that it counts as broken in the copy too.
        is_intact = all(m["recording"] and not m.get("inconsistent") for m in parts.values())
        new = {"persistent": True, "disabled": not is_intact}
        new["granularity"] = next(iter(parts.values()))["granularity"]
        ask_qemu(domain, "block-dirty-bitmap-add", node=copy, name=name, **new)
        if is_intact:
            originals = [{"node": node, "name": name} for node in parts]
            ask_qemu(domain, "block-dirty-bitmap-merge", node=copy, target=name, bitmaps=originals)


def _is_node_of(node: Mapping[str, Any], path: str) -> bool:
    found = path_in(node["file"])
    is_rbd = not path.startswith("/") and not found.startswith("/")
    return name_in(found) == name_in(path) if is_rbd else found == path


def live_disk(domain: libvirt.virDomain, target: str) -> etree._Element:
    """Return a disk's element in the live XML. Raises HypervisorError."""
    root = parse_xml(xml_of(domain))
    disk = None if root is None else root.find(f"./devices/disk/target[@dev='{target}']/..")
    if disk is None:
        raise HypervisorError(f"libvirt reports no disk {target}")
    return disk


def ask_qemu(domain: libvirt.virDomain, command: str, **arguments: object) -> Any:
    """Run a QMP command that libvirt has no call for. Raises HypervisorError."""
    asked = json.dumps({"execute": command, "arguments": arguments})
    answer = json.loads(libvirt_qemu.qemuMonitorCommand(domain, asked, 0))
    if "error" in answer:
        raise HypervisorError(f"QEMU rejected {command}: {answer['error'].get('desc')}")
    return answer["return"]


def backing_of(domain: libvirt.virDomain, target: str) -> Backing:
    """Return the backing file of a disk's top file."""
    disk = live_disk(domain, target)
    layers, kind = layers_of(disk), disk.find("backingStore/format")
    if len(layers) < 2 or kind is None:
        raise HypervisorError(f"disk {target} has no backing file")
    return Backing(layers[-2].path, str(kind.get("type")))


def redefine(domain: libvirt.virDomain, old: Collection[str], new: DiskSource) -> None:
    """Replace any of the paths ``old`` by ``new`` in a domain's persistent definition.

    One that has ``new`` already is saved too: after a switch, libvirt only logs a failure to do so.
    """
    flags = libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE
    root = parse_xml(domain.XMLDesc(flags)) if domain.isPersistent() else None
    for disk in () if root is None else root.findall("./devices/disk"):
        top = next((layer.path for layer in layers_of(disk)[-1:]), None)
        if top in old or (top == new.path and new.chain and disk.find("backingStore") is None):
            new.apply(disk)
        if root is not None and top in (*old, new.path):
            domain.connect().defineXML(etree.tostring(root, encoding="unicode"))
            flush_definitions()


def persist_chain(domain: libvirt.virDomain, disk: etree._Element) -> None:
    """Copy a live disk's backing chain into the persistent definition, before a merge.

    libvirt shortens it once the job has finished. Until then, a start by another tool does not
    depend on the header that the job changes too early.
    """
    flags = libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE
    root = parse_xml(domain.XMLDesc(flags)) if domain.isPersistent() else None
    live = layers_of(disk)
    for defined in () if root is None else root.findall("./devices/disk"):
        layers = layers_of(defined)
        if root is not None and layers[-1:] == live[-1:] and layers != live:
            for old in defined.findall("backingStore"):
                defined.remove(old)
            defined.extend(deepcopy(chain) for chain in disk.findall("backingStore"))
            domain.connect().defineXML(etree.tostring(root, encoding="unicode"))
