"""Finds the disks in a directory whose newer data is in other files, as after a snapshot.

A parent disk does not know its children, so every file is asked for the parent that it names: by
UUID as VirtualBox does, or by file name. A file's content only ever gets a disk refused.
"""

import collections
import os
import re
from typing import Dict, Iterable, List, Set, Tuple

from vault.importer.formats import qcow2, vdi, vhd, vhdx, vmdk
from vault.importer.formats.definition_text import parse_xml, read_text
from vault.importer.formats.described import Unfit
from vault.importer.formats.disk_files import format_by_suffix
from vault.importer.formats.source_file import (
    SECTOR,
    Place,
    SourceFile,
    decode_path,
    guid_bytes,
    open_file,
)

# Where VirtualBox keeps the children of the disks in a VM's folder.
SNAPSHOT_FOLDER = "Snapshots"
# The names that VMware and Hyper-V give to the children of NAME.SUFFIX.
_CHILD_NAME = re.compile(r"(.*)(?:-[0-9]{6}\.(vmdk)|_[0-9a-f-]{36}\.a(vhdx?))")
_NO_UUID = "0" * 32

# The UUID of a file, and the UUIDs or paths of the disks that it says have a child.
Lineage = Tuple[str, Set[str]]


class Children:
    """The children among ``keys``, the relative paths of all files under ``root``."""

    def __init__(self, root: str, keys: Iterable[str]) -> None:
        self._child_of: Dict[str, str] = {}
        self._unread: Dict[str, str] = {}
        # By a disk's path without its suffixes: why a file named like it cannot be read.
        self._unread_beside: Dict[str, str] = {}
        disks: Dict[str, List[str]] = collections.defaultdict(list)
        links: List[Tuple[str, str]] = []
        for key in keys:
            own, parents = self._read(root, key)
            links += [(key, parent) for parent in sorted(parents - {"", _NO_UUID})]
            for name in (own, _file_name(key)) if format_by_suffix(key) else ():
                disks[name].append(key)
        for child, parent in links:
            named = [key for key in disks.get(_file_name(parent), ()) if key != child]
            for key in _parents(root, child, parent, named):
                self._child_of.setdefault(key, child)

    def child_of(self, key: str) -> str:
        return self._child_of.get(key, "")

    def check_has_none(self, key: str) -> None:
        """Raise Unfit if a disk has a child, or if a file that may name one is unreadable."""
        name, child = os.path.basename(key), self._child_of.get(key)
        if child is not None:
            verb = "lists a file with" if child.lower().endswith(".vbox") else "holds"
            raise Unfit(
                "names_other_files",
                f"{child} {verb} newer data of {name}: delete the VM's snapshots or checkpoints, "
                "which merges them, and copy the disk again; move that file away if it belongs to "
                "another disk",
            )
        cause = self._unread.get(os.path.dirname(key)) or self._unread_beside.get(_stem(key))
        if cause is not None:
            raise Unfit("unreadable", f"{name} may have snapshots, and {cause}")

    def _read(self, root: str, key: str) -> Lineage:
        named = _CHILD_NAME.fullmatch(_file_name(key))
        by_name = {f"{named.group(1)}.{named.group(2) or named.group(3)}"} if named else set()
        folder, is_machine = os.path.dirname(key), key.lower().endswith(".vbox")
        try:
            with open_file(Place(os.path.join(root, key)), root) as file:
                own, parents = _read_machine(file) if is_machine else _read_header(file)
        except Unfit as error:
            if is_machine:
                self._unread[folder] = f"{key} could not be checked: {error.message}"
            elif os.path.basename(folder) == SNAPSHOT_FOLDER:
                self._unread[os.path.dirname(folder)] = error.message
            elif "cannot be read" in error.message and (
                not format_by_suffix(key) or _file_name(key).count(".") > 1
            ):
                self._unread_beside[_stem(key)] = error.message
            return "", by_name
        return own, parents | by_name


def _file_name(path: str) -> str:
    return re.split(r"[/\\]", path)[-1].lower()


def _stem(key: str) -> str:
    folder, name = os.path.split(key)
    return os.path.join(folder, name.partition(".")[0])


def _digits(uuid: str) -> str:
    return re.sub(r"[-{}]", "", uuid).lower()


def _of_stored_uuids(own: bytes, parent: bytes) -> Lineage:
    """VirtualBox stores a UUID in Microsoft's byte order."""
    return guid_bytes(own.hex()).hex(), {guid_bytes(parent.hex()).hex()}


def _parents(root: str, child: str, path: str, named: List[str]) -> List[str]:
    """Return the disk that a child's ``path`` leads to, or else the likeliest of that name."""
    folder = os.path.dirname(child)
    if format_by_suffix(child) == "raw":
        # A guest writes the first bytes of its raw disk, and those may look like any header.
        named = [key for key in named if os.path.dirname(key) == folder]
    exact = os.path.relpath(os.path.join(root, folder, path.replace("\\", "/")), root)
    return [exact] if exact in named else _nearest(child, named)


def _nearest(child: str, parents: List[str]) -> List[str]:
    """Return those in the nearest folder: the disks of several VMs can have one name or UUID."""
    shared = {key: len(os.path.commonpath((child, key))) for key in parents}
    most = max(shared.values(), default=0)
    nearest = [key for key in parents if shared[key] == most]
    return [key for key in nearest if os.path.dirname(key) == os.path.dirname(child)] or nearest


def _read_machine(file: SourceFile) -> Lineage:
    """A .vbox lists each child inside its parent, also a child outside the directory."""
    disks = parse_xml(read_text(file)).iterfind(".//HardDisk[HardDisk]")
    return "", {_digits(disk.get("uuid", "")) for disk in disks}


def _read_header(file: SourceFile) -> Lineage:
    start = file.read_up_to(0, SECTOR)
    if start.startswith(vdi.MAGIC, vdi.MAGIC_AT):
        return _of_stored_uuids(*file.unpack("16s16x16s", 0x188))
    if start.startswith(qcow2.MAGIC):
        name_at, name_bytes = file.unpack(">QI", 8)
        return "", {decode_path(file.read_up_to(name_at, min(name_bytes, 1024)))}
    if start.startswith(vhdx.MAGIC):
        return "", {vhdx.read_parent_path(file)}
    suffix = os.path.splitext(file.place.path)[1].lower()
    if suffix == ".vmdk":
        settings = vmdk.read_settings(file)
        hint = settings.get("parentfilenamehint", "")
        own, parent = (_digits(settings.get(f"ddb.uuid.{of}", "")) for of in ("image", "parent"))
        return own, {parent, hint}
    if suffix in (".vhd", ".avhd"):
        return _of_stored_uuids(*vhd.read_uuids(file))
    return "", set()
