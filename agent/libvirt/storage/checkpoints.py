"""Finds, records and deletes the checkpoints of a running domain's disks.

Blocks; runs in the driver's threads. A checkpoint is a dirty bitmap in the files of each disk.
libvirt's own record of it is needed only while a backup begins, and is an obstacle at any other
time: libvirt neither migrates nor undefines a domain with such records, and loses them at each
restart. So the records are recreated for each backup, and deleted right after it has begun.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Iterable, Mapping
from pathlib import PurePath
from typing import Any

import libvirt
import libvirt_qemu
from lxml import etree
from msgspec import Struct

from agent.hypervisor.definitions import layers_of
from agent.hypervisor.standbys import CHECKPOINT_PREFIX, FOREIGN_CHECKPOINT_PREFIX
from agent.libvirt.domains.hung import xml_of
from agent.libvirt.xml.disk_source import key_of_disk
from agent.libvirt.xml.domain import parse_xml
from shared.errors import HypervisorError
from shared.records.backups import checkpoint_name

log = logging.getLogger("agent.libvirt.checkpoints")

# Those of other tools are left alone.
_PREFIX = checkpoint_name("")
BACKUPS = _PREFIX
# A checkpoint is of the first kind that its name begins with.
KINDS = (FOREIGN_CHECKPOINT_PREFIX, CHECKPOINT_PREFIX, BACKUPS)
_QUERY = '{"execute": "query-block"}'
_QUERY_NODES = '{"execute": "query-named-block-nodes", "arguments": {"flat": true}}'
_REMOVE = "block-dirty-bitmap-remove"
_DEVICES = "/machine/peripheral/"
_REMOVABLE = ("cdrom", "floppy")
# Version 2 of qcow2.
_OLD = "0.10"
_RECORD = libvirt.VIR_DOMAIN_CHECKPOINT_CREATE_REDEFINE
_RECORD_WHOLE = _RECORD | libvirt.VIR_DOMAIN_CHECKPOINT_CREATE_REDEFINE_VALIDATE
_RECORD_ONLY = libvirt.VIR_DOMAIN_CHECKPOINT_DELETE_METADATA_ONLY


class LiveDisk(Struct, frozen=True, kw_only=True):
    """A disk of a running domain; ``file`` is the name of the file that the guest writes to, and
    ``below`` are those of its backing chain.

    ``supports_bitmaps``: its format can hold checkpoints. ``checkpoints`` has, by name, whether
    each of them is still whole. ``is_fully_allocated``: its lowest file is a raw image of its size,
    as when it reads from a vault, so that no place of it is without data or zeros.

    ``allocated_bytes`` is the space that all its files take, and ``changed_bytes`` has, by
    checkpoint, how much is dirty in the topmost file. ``outgrown`` checkpoints begin in a backing
    file of another size, whose bitmap QEMU cannot merge with the topmost one. ``key`` is the id of
    its key, which files with its data need too.
    """

    target: str
    file: str
    below: tuple[str, ...] = ()
    supports_bitmaps: bool = False
    checkpoints: Mapping[str, bool] = {}
    is_fully_allocated: bool = False
    size_bytes: int = 0
    allocated_bytes: int = 0
    changed_bytes: Mapping[str, int] = {}
    outgrown: frozenset[str] = frozenset()
    key: str = ""


def read_disks(domain: libvirt.virDomain) -> tuple[LiveDisk, ...]:
    root = parse_xml(xml_of(domain))
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    inserted = _read_files(domain)
    found = []
    for disk in root.iterfind("./devices/disk"):
        layers = layers_of(disk)
        if disk.get("device") in _REMOVABLE or not layers:
            continue
        file = inserted.get(_attribute(disk, "alias", "name"), {})
        image = file.get("image", {})
        details = image.get("format-specific", {})
        bitmaps = {each["name"]: each for each in file.get("dirty-bitmaps", ()) if "name" in each}
        found.append(
            LiveDisk(
                target=_attribute(disk, "target", "dev"),
                file=PurePath(layers[-1].path).name,
                below=tuple(PurePath(layer.path).name for layer in layers[:-1]),
                supports_bitmaps=details.get("type") == "qcow2"
                and details["data"]["compat"] != _OLD,
                checkpoints={
                    name: each["recording"] and not each.get("inconsistent", False)
                    for name, each in bitmaps.items()
                },
                is_fully_allocated=_is_fully_allocated(image),
                size_bytes=image.get("virtual-size", 0),
                allocated_bytes=_allocated_bytes(image),
                changed_bytes={name: each["count"] for name, each in bitmaps.items()},
                outgrown=_outgrown(domain, image) if bitmaps else frozenset(),
                key=key_of_disk(disk),
            )
        )
    return tuple(found)


def record(domain: libvirt.virDomain, name: str, targets: tuple[str, ...]) -> tuple[str, ...]:
    """Record a checkpoint for the disks that have it in all their files; return these."""
    try:
        domain.checkpointCreateXML(checkpoint_xml(name, targets, recorded=True), _RECORD_WHOLE)
    except libvirt.libvirtError as error:
        if error.get_error_code() != libvirt.VIR_ERR_CHECKPOINT_INCONSISTENT:
            raise
        log.info("%s: checkpoint %s is incomplete: %s", domain.name(), name, error)
        if len(targets) == 1:
            return ()
    else:
        return targets
    whole: list[str] = []
    for target in targets:
        whole += record(domain, name, (target,))
        forget_records(domain)
    return record(domain, name, tuple(whole)) if whole else ()


def forget_records(domain: libvirt.virDomain) -> None:
    """Delete libvirt's records of checkpoints; the checkpoints stay on the disks."""
    for checkpoint in domain.listAllCheckpoints(0):
        if checkpoint.getName().startswith(_PREFIX):
            checkpoint.delete(_RECORD_ONLY)


def has_records(domain: libvirt.virDomain) -> bool:
    return any(each.getName().startswith(_PREFIX) for each in domain.listAllCheckpoints(0))


def delete_all_but(
    domain: libvirt.virDomain, disks: Iterable[LiveDisk], keep: Collection[str], kind: str = BACKUPS
) -> None:
    """Delete the other checkpoints of backups, or of the ``kind`` with another prefix.

    One that libvirt cannot delete costs some space and nothing else, and is tried again next time.
    """
    forget_records(domain)
    targets: dict[str, list[str]] = {}
    for disk in disks:
        for name in disk.checkpoints:
            if _kind_of(name) == kind and name not in keep:
                targets.setdefault(name, []).append(disk.target)
    _delete(domain, targets)


def delete_broken(domain: libvirt.virDomain) -> None:
    """Delete those of NovaCron's checkpoints that a killed QEMU has left behind.

    Nobody can use them, and a disk that has one can neither grow nor take up a larger file. What
    fails is logged: the guest runs, and the next change of its disks tries again.
    """
    try:
        targets: dict[str, list[str]] = {}
        for disk in read_disks(domain):
            for name, is_whole in disk.checkpoints.items():
                if name.startswith(_PREFIX) and not is_whole:
                    targets.setdefault(name, []).append(disk.target)
        _delete(domain, targets)
    except (libvirt.libvirtError, HypervisorError) as error:
        log.warning("%s: broken checkpoints may stay on its disks: %s", domain.name(), error)


def delete_temporary(domain: libvirt.virDomain, disks: Iterable[LiveDisk]) -> None:
    """Delete the bitmaps that libvirt makes for the length of a backup, from disks without a job.

    A libvirtd that dies as the backup ends leaves them, and QEMU refuses to make them again.
    """
    named = {f"backup-{disk.target}": disk for disk in disks}
    left = {name: disk for name, disk in named.items() if disk.checkpoints.get(name) is False}
    _delete(domain, {name: [disk.target] for name, disk in left.items()})


def _delete(domain: libvirt.virDomain, targets: Mapping[str, list[str]]) -> None:
    """Delete checkpoints from disks, by name, as far as libvirt can."""
    tops = _tops_of_file_chains(domain) if targets else {}
    for name, on_all in sorted(targets.items()):
        for node in (tops[target] for target in on_all if target in tops):
            remove = {"execute": _REMOVE, "arguments": {"node": node, "name": name}}
            answer = json.loads(libvirt_qemu.qemuMonitorCommand(domain, json.dumps(remove), 0))
            if "error" in answer:
                log.info("%s: checkpoint %s stays: %s", domain.name(), name, answer["error"])
        if not (on := [target for target in on_all if target not in tops]):
            continue
        checkpoint = domain.checkpointCreateXML(checkpoint_xml(name, on, recorded=True), _RECORD)
        try:
            checkpoint.delete(0)
        except libvirt.libvirtError as error:
            log.info("%s: checkpoint %s stays on its disks: %s", domain.name(), name, error)
            checkpoint.delete(_RECORD_ONLY)


def _tops_of_file_chains(domain: libvirt.virDomain) -> dict[str, str]:
    """Return QEMU's node of each top file that has backing files in a directory, by target.

    Their bitmaps are deleted from the top file alone. libvirt would make QEMU write to the backing
    files too, with metadata that a merge's helper may have outdated.
    """
    root, inserted = parse_xml(xml_of(domain)), _read_files(domain)
    if root is None:
        raise HypervisorError("libvirt's domain XML cannot be parsed")
    return {
        _attribute(disk, "target", "dev"): inserted[alias]["node-name"]
        for disk in root.iterfind("./devices/disk[@type='file']")
        if len(layers_of(disk)) > 1 and (alias := _attribute(disk, "alias", "name")) in inserted
    }


def checkpoint_xml(name: str, targets: Iterable[str], *, recorded: bool = False) -> str:
    """Return the XML of a new checkpoint, or of one that is ``recorded`` again."""
    root = etree.Element("domaincheckpoint")
    etree.SubElement(root, "name").text = name
    if recorded:
        etree.SubElement(root, "creationTime").text = "1"  # libvirt asks for one
    disks = etree.SubElement(root, "disks")
    for target in targets:
        disk = etree.SubElement(disks, "disk", name=target, checkpoint="bitmap")
        if recorded:
            disk.set("bitmap", name)
    return str(etree.tostring(root, encoding="unicode"))


def _read_files(domain: libvirt.virDomain) -> dict[str, dict[str, Any]]:
    """Return QEMU's description of each disk's topmost file by the disk's alias.

    libvirt itself has no call that tells which bitmaps a file has.
    """
    answer = json.loads(libvirt_qemu.qemuMonitorCommand(domain, _QUERY, 0))
    return {
        alias_of(device): device["inserted"] for device in answer["return"] if "inserted" in device
    }


def alias_of(device: Mapping[str, Any]) -> str:
    """Return libvirt's alias of a device of ``query-block``."""
    return str(device.get("qdev", "").removeprefix(_DEVICES).partition("/")[0])


def _outgrown(domain: libvirt.virDomain, top: Mapping[str, Any]) -> frozenset[str]:
    files, image = set(), top
    while image := image.get("backing-image", {}):
        if image["virtual-size"] != top["virtual-size"]:
            files.add(image["filename"])
    if not files:
        return frozenset()
    nodes = json.loads(libvirt_qemu.qemuMonitorCommand(domain, _QUERY_NODES, 0))["return"]
    return frozenset(
        bitmap.get("name", "")
        for node in nodes
        if node["image"]["filename"] in files
        for bitmap in node.get("dirty-bitmaps", ())
    )


def _kind_of(name: str) -> str | None:
    return next((kind for kind in KINDS if name.startswith(kind)), None)


def _allocated_bytes(image: Mapping[str, Any]) -> int:
    below = image.get("backing-image")
    return int(image.get("actual-size", 0)) + (0 if below is None else _allocated_bytes(below))


def _is_fully_allocated(top: Mapping[str, Any]) -> bool:
    lowest = top
    while "backing-image" in lowest:
        lowest = lowest["backing-image"]
    return lowest.get("format") == "raw" and lowest["virtual-size"] >= top["virtual-size"]


def _attribute(disk: etree._Element, tag: str, name: str) -> str:
    found = disk.find(tag)
    return "" if found is None else str(found.get(name, ""))
