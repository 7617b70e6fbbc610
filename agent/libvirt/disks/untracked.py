"""Finds files that a guest's QEMU writes to without libvirt's knowledge. Blocks.

libvirt saves a snapshot, a pivot or a hot-plug only after QEMU has made it. If libvirtd dies in
between, its successor keeps the earlier state until the guest stops. By that state, the agent would
give the change up, and delete the file with the latest data.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import PurePath
from typing import Any

import libvirt
from lxml import etree

from agent.hypervisor.definitions import layers_of
from agent.libvirt.disks.disk_copies import ask_qemu
from agent.libvirt.domains.flushing import flush_definitions
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.storage.checkpoints import alias_of
from agent.libvirt.storage.qcow2_header import name_in, path_in
from agent.libvirt.xml.domain import parse_xml
from shared.errors import DiskUntracked, HypervisorError

# The number is the ``index`` of a source in the live XML. Filters have other names.
_NODE = re.compile(r"libvirt-(\d+)-(?:format|storage)")
_DEFINED = libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE

Device = Mapping[str, Any]


def check_tracked(domain: libvirt.virDomain) -> None:
    """Raise DiskUntracked for such a file, once the persistent definition names the latest data."""
    before = _parsed(domain)
    if not (found := untracked(ask_qemu(domain, "query-block"), before)):
        return
    live = _parsed(domain)  # libvirt may have made that change just now
    if not (found := untracked(found, live)):
        return
    if domain.isPersistent():
        defined = _parsed(domain, _DEFINED)
        if sum(follow(device, live, defined) for device in found):
            domain.connect().defineXML(etree.tostring(defined, encoding="unicode"))
        flush_definitions()
    raise DiskUntracked(
        "libvirtd died during a change of the guest's disks, and does not know that it uses "
        f"{name_in(found[0]['inserted']['file'])!r}: shut the VM down, or stop it if it is "
        "paused, and start it"
    )


def untracked(devices: Iterable[Device], live: etree._Element) -> list[Device]:
    """Return the writable devices of ``query-block`` whose file is none of libvirt's top files."""
    tops = set(live.xpath("./devices/disk/source/@index"))
    return [
        device
        for device in devices
        if alias_of(device)  # UEFI's flash has none.
        if (node := _NODE.fullmatch(device.get("inserted", {}).get("node-name", "")))
        if not device["inserted"]["ro"] and node[1] not in tops
    ]


def follow(device: Device, live: etree._Element, defined: etree._Element) -> bool:
    """Put a device's file into a definition; return whether that has changed.

    Only after a snapshot or a commit: a guest is paused for a copy, so both files have all data.
    """
    node, alias = device["inserted"], alias_of(device)
    known = live.find(f"./devices/disk/alias[@name='{alias}']/..")
    if known is None or not (layers := layers_of(known)):
        return False
    path, below = path_in(node["file"]), node["image"].get("backing-image", {}).get("filename", "")
    is_overlay = name_in(below) == PurePath(layers[-1].path).name
    if not is_overlay and path not in {layer.path for layer in layers}:
        return False
    for disk in defined.iterfind("./devices/disk"):
        source, driver = disk.find("source"), disk.find("driver")
        if source is None or driver is None or layers_of(disk)[-1:] != layers[-1:]:
            continue
        if source.get("protocol") == "rbd" and not path.startswith("/"):
            source.set("name", str(PurePath(source.get("name", "")).with_name(path)))
        else:
            disk.set("type", "file")
            source.attrib.clear()
            source.set("file", path)
        driver.set("type", node["drv"] if node["drv"] == "qcow2" else "raw")
        for chain in disk.findall("backingStore"):
            disk.remove(chain)
        return True
    return False


def has_other_definition(domain: libvirt.virDomain) -> bool:
    """Return whether a disk's top file differs in the persistent definition, as ``follow`` leaves
    it. Does not wait for QEMU.
    """
    live, defined = (
        {disk.findtext("serial"): layers_of(disk)[-1:] for disk in root.iterfind("./devices/disk")}
        for root in (_parsed(domain), _parsed(domain, _DEFINED))
    )
    return any(serial and defined.get(serial, top) != top for serial, top in live.items())


def _parsed(domain: libvirt.virDomain, flags: int = 0) -> etree._Element:
    root = parse_xml(xml_of(domain, flags))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    return root
