"""Lists the files that a libvirt domain refers to anywhere in its XML. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from lxml import etree
from msgspec import Struct

from agent.libvirt.xml.domain import parse_xml

QEMU_NAMESPACE = "http://libvirt.org/schemas/domain/qemu/1.0"
# Free text by people and tools, and names inside the guest or among cgroups: none of them makes
# QEMU open a file of the node.
_NO_FILES = ("metadata", "title", "description", "initdir", "partition")
_REMOVABLE = frozenset({"cdrom", "floppy"})
_PATH_IN_ARGUMENT = re.compile(r"/[^,\"'\s]+")


class FileName(Struct, frozen=True):
    """A file by its ``path``, or by its ``volume`` in a storage ``pool``."""

    path: str = ""
    pool: str = ""
    volume: str = ""


class FileUse(Struct, frozen=True, kw_only=True):
    """The way in which a domain uses a file.

    ``is_disk``: the file holds a guest's data. ``may_have_backing_file``: it may have one that the
    XML does not name. ``target`` is the guest's device, where the file is the top of a disk.
    """

    is_disk: bool = False
    may_have_backing_file: bool = False
    target: str = ""


def files_of_domain(texts: Iterable[str]) -> dict[FileName, FileUse] | None:
    """Return the files that any of a domain's XML documents names; None if one cannot be parsed.

    The documents are its live and persistent definitions and its snapshots. If one of them names
    the backing file of a file, that holds for all.
    """
    disks: dict[FileName, FileUse] = {}
    others: dict[FileName, FileUse] = {}
    for text in texts:
        root = parse_xml(text)
        if root is None:
            return None
        no_files = [each for tag in _NO_FILES for each in root.iter(tag)]
        for element in (*no_files, *root.iterfind(".//filesystem/target")):
            element.clear()
        for disk in root.iter("disk"):
            for name, use in _files_of_disk(disk):
                known = disks.get(name)
                if known is None or known.may_have_backing_file:
                    disks[name] = use
        others |= dict(_other_files(root))
    return others | disks


def _files_of_disk(disk: etree._Element) -> Iterator[tuple[FileName, FileUse]]:
    driver, target = disk.find("driver"), disk.find("target")
    layer_format = "" if driver is None else driver.get("type", "")
    device = "" if target is None else target.get("dev", "")
    # A CD image is never a qcow2 file, so an unreadable one must not prevent the deletion of disks.
    is_disk = disk.get("device") not in _REMOVABLE or layer_format not in ("", "raw")
    layer: etree._Element | None = disk
    while layer is not None:
        below = layer.find("backingStore")
        # An empty element means that there is no backing file. libvirt treats a missing format as
        # raw.
        open_end = below is None and layer_format not in ("", "raw")
        name = file_of_source(layer.find("source"))
        if name is not None:
            yield name, FileUse(is_disk=is_disk, may_have_backing_file=open_end, target=device)
        layer, device = below, ""
        form = None if below is None else below.find("format")
        layer_format = "" if form is None else form.get("type", "")


def file_of_source(source: etree._Element | None) -> FileName | None:
    """Return the file of a disk's source; None for a network disk, or no source."""
    if source is None:
        return None
    if source.get("volume"):
        return FileName(pool=source.get("pool", ""), volume=source.get("volume", ""))
    path = source.get("file") or source.get("dev") or source.get("dir") or source.get("path")
    # QEMU's working directory is the root directory.
    return FileName(f"/{path}" if path[0] != "/" else path) if path else None


def _other_files(root: etree._Element) -> Iterator[tuple[FileName, FileUse]]:
    """Yield every other path in a document: firmware, kernels, shared directories, logs."""
    for element in root.iter(etree.Element):
        values = [str(value) for value in element.attrib.values()]
        if str(element.tag).startswith(f"{{{QEMU_NAMESPACE}}}"):
            yield from _files_in_arguments(values)
        elif element.get("volume") and element.get("pool"):
            yield (
                FileName(pool=element.get("pool", ""), volume=element.get("volume", "")),
                FileUse(),
            )
        for value in (*values, (element.text or "").strip()):
            if value.startswith("/"):
                yield FileName(value), FileUse()


def _files_in_arguments(values: Iterable[str]) -> Iterator[tuple[FileName, FileUse]]:
    """Yield the paths in QEMU arguments that bypass libvirt; commas in them are doubled."""
    for value in values:
        is_disk = "file" in value
        use = FileUse(is_disk=is_disk, may_have_backing_file=is_disk and "raw" not in value)
        for path in _PATH_IN_ARGUMENT.findall(value.replace(",,", "\0")):
            yield FileName(path.replace("\0", ",")), use
