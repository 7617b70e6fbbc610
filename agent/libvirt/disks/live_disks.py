"""Reads, attaches and detaches the disks of a running domain. Blocks."""

from __future__ import annotations

import logging
from collections.abc import Mapping

import libvirt
from lxml import etree
from msgspec import Struct
from msgspec.structs import replace

from agent.hypervisor.definitions import layers_of
from agent.hypervisor.disk_names import SEED_TARGET, disk_target
from agent.hypervisor.disk_plan import (
    AttachedDisk,
    WantedDisk,
)
from agent.hypervisor.disks import NO_FREE_PORT, PAUSED
from agent.hypervisor.image_pool import image_of_file
from agent.libvirt.definitions.reader import (
    Directories,
    file_name,
)
from agent.libvirt.disks import disk_copies, file_pins
from agent.libvirt.disks.leases import note_new_leases
from agent.libvirt.disks.untracked import check_tracked
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.xml.disk_source import DiskSource, key_of_disk
from agent.libvirt.xml.domain import (
    disk_element,
    has_free_port,
    parse_xml,
    set_cache_mode,
)
from shared.errors import (
    HypervisorError,
)
from shared.parts.spec_parts import IoLimits

_log = logging.getLogger("agent.libvirt.disks")

# Block jobs of other tools: NovaCron only merges files that no guest writes to.
_JOBS_OF_OTHERS: dict[int, str] = {
    libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_PULL: "a block pull",
    libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_COPY: "a copy",
    libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_ACTIVE_COMMIT: "a commit",
    libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_BACKUP: "a backup",
}


class DiskChain(Struct, frozen=True):
    """``paths``: the backing chain of a disk, with the file that is written to first."""

    target: str
    paths: tuple[str, ...]
    key: str


def attached_disks(domain: libvirt.virDomain, directories: Directories) -> tuple[AttachedDisk, ...]:
    found = []
    for disk in live_disks(domain):
        job = domain.blockJobInfo(disk.target, 0)
        found.append(
            replace(
                described_disk(disk, directories),
                size_bytes=domain.blockInfo(disk.target)[0],
                busy=bool(job),
                job=_JOBS_OF_OTHERS.get(job["type"], "") if job else "",
                merging=disk_copies.merge_progress(job),
            )
        )
    check_tracked(domain)  # last: a switch that libvirt takes for an abort may end meanwhile
    file_pins.remove_unneeded(domain)
    return tuple(found)


def described_disk(disk: DiskChain, directories: Directories) -> AttachedDisk:
    """Return what is known of a disk without asking QEMU."""
    files = tuple(file_name(path, directories) for path in reversed(disk.paths))
    return AttachedDisk(target=disk.target, size_bytes=0, files=files, busy=True)


def inserted_cds(domain: libvirt.virDomain) -> tuple[str | None, ...]:
    root = parse_xml(xml_of(domain))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    sources = (drive.find("source") for drive in root.iterfind("./devices/disk[@device='cdrom']"))
    # An empty drive may also have a source element, without a file.
    files = ("" if source is None else source.get("file", "") for source in sources)
    return tuple(image_of_file(file) if file else None for file in files)


def attach_disk(
    domain: libvirt.virDomain, source: DiskSource, disk: WantedDisk, *, direct: bool, remote: bool
) -> None:
    # The new disk comes last: migration identifies disks by their order in the spec.
    last = max((ord(disk.target[-1]) - ord("a") for disk in live_disks(domain)), default=-1)
    target = disk_target(last + 1)
    if target == SEED_TARGET:
        raise HypervisorError(
            "no device name is free for another disk: stop the VM and start it again"
        )
    element = source.apply(disk_element(target, "", disk.name, disk.limits, remote=remote))
    set_cache_mode(element, direct=direct)
    xml = etree.tostring(element, encoding="unicode")
    note_new_leases(domain, source.path)
    try:
        domain.attachDeviceFlags(xml, libvirt.VIR_DOMAIN_AFFECT_LIVE)
    except libvirt.libvirtError as error:
        if has_free_port(xml_of(domain)):
            raise
        raise HypervisorError(NO_FREE_PORT) from error
    _add_to_persistent(domain, target, xml)


def _add_to_persistent(domain: libvirt.virDomain, target: str, xml: str) -> None:
    """Add a disk to the persistent definition too, although the next start rewrites it.

    After the guest has stopped, only this definition shows overlays that other tools created.
    """
    if not domain.isPersistent():
        return
    persistent = libvirt.VIR_DOMAIN_AFFECT_CONFIG
    root = parse_xml(domain.XMLDesc(libvirt.VIR_DOMAIN_XML_INACTIVE))
    before = None if root is None else root.find(f"./devices/disk/target[@dev='{target}']/..")
    try:
        if before is not None:  # left over from a disk that the guest has released
            domain.detachDeviceFlags(etree.tostring(before, encoding="unicode"), persistent)
        domain.attachDeviceFlags(xml, persistent)
    except libvirt.libvirtError as error:
        _log.warning(
            "domain %s: cannot add disk %s to its persistent definition: %s",
            domain.name(),
            target,
            error,
        )


def detach_disk(domain: libvirt.virDomain, target: str) -> None:
    disk = next((disk for disk in live_disks(domain) if disk.target == target), None)
    if disk is None:
        return
    if domain.state()[0] == libvirt.VIR_DOMAIN_PAUSED:
        # QEMU would accept the request, and the guest release the disk when it is resumed, perhaps
        # long after the caller has given up.
        raise HypervisorError(PAUSED)
    xml = etree.tostring(disk_element(target, disk.paths[0], "", IoLimits()), encoding="unicode")
    try:
        domain.detachDeviceFlags(xml, libvirt.VIR_DOMAIN_AFFECT_LIVE)
    except libvirt.libvirtError as error:
        # Without ACPI's hot-plug, a guest takes five seconds for the last request, or still powers
        # the slot up. It is asked again.
        if "power indicator blinking" not in str(error):
            raise


def live_disks(domain: libvirt.virDomain) -> list[DiskChain]:
    root = parse_xml(xml_of(domain))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    found = []
    for disk in root.findall("./devices/disk"):
        if disk.get("device") == "cdrom":
            continue
        target = str(disk.find("target").get("dev"))  # type: ignore[union-attr]
        paths = tuple(layer.path for layer in reversed(layers_of(disk)))
        # An adopted guest may have an empty drive.
        if target != SEED_TARGET and paths:
            found.append(DiskChain(target, paths, key_of_disk(disk)))
    return found


def snapshot_element(
    domain: libvirt.virDomain, sources: Mapping[str, DiskSource]
) -> etree._Element:
    root = etree.Element("domainsnapshot")
    listed = etree.SubElement(root, "disks")
    for target in (disk.target for disk in live_disks(domain)):
        if target not in sources:
            etree.SubElement(listed, "disk", name=target, snapshot="no")
            continue
        disk = etree.SubElement(listed, "disk", name=target, snapshot="external")
        etree.SubElement(disk, "driver", type="qcow2")
        sources[target].apply(disk, with_backing=False)
    return root
