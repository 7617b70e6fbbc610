"""Finds files that a guest's QEMU writes to without libvirt's knowledge. Blocks.

libvirt saves a snapshot, a pivot or a hot-plug only after QEMU has made it. If libvirtd dies in
between, its successor keeps the earlier state until the guest stops. By that state, the agent would
give the change up, and delete the file with the latest data.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import PurePath
from typing import Any

import libvirt
from lxml import etree

from agent.hypervisor.definitions import layers_of
from agent.hypervisor.disks import DiskUntracked
from agent.libvirt.disks.disk_copies import ask_qemu
from agent.libvirt.domains.flushing import flush_definitions
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.storage.checkpoints import alias_of
from agent.libvirt.storage.qcow2_header import name_in, path_in
from agent.libvirt.xml.domain import parse_xml
from shared.errors import HypervisorError

# The number is the ``index`` of a source in the live XML. Filters have other names.
_NODE = re.compile(r"libvirt-(\d+)-(?:format|storage)")
_DEFINED = libvirt.VIR_DOMAIN_XML_INACTIVE | libvirt.VIR_DOMAIN_XML_SECURE
_MESSAGE = (
    "libvirtd died during a change of the guest's disks, and does not know their files: shut the "
    "VM down, or stop it if it is paused, and start it"
)


def check_tracked(domain: libvirt.virDomain) -> None:
    """Raise DiskUntracked for such a file, once the persistent definition names the latest data."""
    if not (aliases := _untracked(domain)):
        return
    if domain.isPersistent():
        live, defined = _parsed(domain), _parsed(domain, _DEFINED)
        found = (
            device for device in ask_qemu(domain, "query-block") if alias_of(device) in aliases
        )
        if sum(_follow(device, live, defined) for device in found):
            domain.connect().defineXML(etree.tostring(defined, encoding="unicode"))
        flush_definitions()
    raise DiskUntracked(_MESSAGE)


def refuse_untracked(domain: libvirt.virDomain) -> None:
    """Only raise DiskUntracked. For that, QEMU reads no disk, and so does not wait for Ceph."""
    if _untracked(domain):
        raise DiskUntracked(_MESSAGE)


def _untracked(domain: libvirt.virDomain) -> set[str]:
    """Return the aliases of the writable disks whose file is none of libvirt's top files."""
    before = _parsed(domain)
    nodes = {
        alias: node[1]
        for device in ask_qemu(domain, "query-blockstats")
        if (alias := alias_of(device))  # UEFI's flash has none.
        if (node := _NODE.fullmatch(device.get("node-name", "")))
    }

    def unknown_to(live: etree._Element) -> set[str]:
        tops = {source.get("index") for source in live.iterfind("./devices/disk/source")}
        read_only = {alias.get("name") for alias in live.iterfind("./devices/disk[readonly]/alias")}
        return {alias for alias, index in nodes.items() if index not in tops} - read_only

    # libvirt may have made a change just now.
    return (found := unknown_to(before)) and found & unknown_to(_parsed(domain))


def _follow(device: Mapping[str, Any], live: etree._Element, defined: etree._Element) -> bool:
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


def _parsed(domain: libvirt.virDomain, flags: int = 0) -> etree._Element:
    root = parse_xml(xml_of(domain, flags))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    return root
