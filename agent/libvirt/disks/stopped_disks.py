"""Describes the disks of a stopped VM for the helper that backs them up or captures them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

import libvirt
from lxml import etree

from agent.hypervisor.definitions import layers_of
from agent.hypervisor.disk_names import disk_target
from agent.hypervisor.disk_plan import WantedDisk
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.storage.pools import LibvirtPools
from agent.libvirt.storage.stores import store_of
from agent.libvirt.xml.disk_source import DiskSource
from agent.libvirt.xml.domain import disk_element, parse_xml
from shared.parts.spec_parts import IoLimits


async def source_of(pools: LibvirtPools, disk: WantedDisk) -> DiskSource:
    """Read no header of a file in clear: an adopted guest writes the first bytes of a raw disk."""
    if disk.key or disk.pool in pools.ceph:
        return await store_of(pools, disk.pool).source(disk.files[-1])
    return DiskSource(str(await pools.target(disk.pool) / disk.files[-1]))


def helper_disks(
    wanted: Iterable[WantedDisk], sources: Iterable[DiskSource], formats: Mapping[str, str]
) -> Iterator[etree._Element]:
    for index, (disk, source) in enumerate(zip(wanted, sources, strict=True)):
        element = source.apply(disk_element(disk_target(index), "", disk.name, IoLimits()))
        driver = element.find("driver")
        assert driver is not None, "each disk has a driver"
        driver.set("type", formats.get(disk.files[-1], "qcow2"))
        yield element


def disk_formats(domain: libvirt.virDomain) -> dict[str, str]:
    """Return the format of each disk's file, by its name, as the domain's definition says it.

    Adopted VMs may have raw disks. A format is never guessed from data that a guest wrote.
    """
    root = parse_xml(xml_of(domain, libvirt.VIR_DOMAIN_XML_INACTIVE))
    found = {}
    for disk in () if root is None else root.iterfind("./devices/disk"):
        layers, driver = layers_of(disk), disk.find("driver")
        if layers and driver is not None:
            found[Path(layers[-1].path).name] = str(driver.get("type", "raw"))
    return found
