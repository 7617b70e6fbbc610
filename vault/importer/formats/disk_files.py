"""Checks the file of a disk, and returns the options by which QEMU reads it and nothing else.

The caller names the format. The content never decides it: a guest can write the header of any
format into its raw disk, and have that name a file of the host.
"""

import json
import os
import re
from typing import List, Mapping, NamedTuple, Optional, Sequence, Tuple

from vault.importer.formats import qcow2, vdi, vhd, vhdx, vmdk
from vault.importer.formats.described import Image, Unfit
from vault.importer.formats.source_file import (
    Layout,
    Place,
    SourceFile,
    open_file,
    real_path,
    whole_sectors,
)

FORMAT_BY_SUFFIX = {
    ".vmdk": "vmdk",
    ".vhd": "vhd",
    ".vhdx": "vhdx",
    ".vdi": "vdi",
    ".qcow2": "qcow2",
    ".raw": "raw",
    ".img": "raw",
}
# A partition table of GPT ends here.
START_BYTES = 34 * 512
# The largest disk of VMware and of Hyper-V.
BYTES_MAX = 64 * 1024**4
_READERS = {"vhd": vhd.read_vhd, "vhdx": vhdx.read_vhdx, "vdi": vdi.read_vdi}
_LUKS_MAGIC = b"LUKS\xba\xbe"
_MAGICS = (
    (0, qcow2.MAGIC, "qcow2"),
    (0, vmdk.MAGIC, "vmdk"),
    (0, vmdk.DESCRIPTOR_MAGIC, "vmdk"),
    (0, vhd.MAGIC, "vhd"),
    (0, vhdx.MAGIC, "vhdx"),
    (vdi.MAGIC_AT, vdi.MAGIC, "vdi"),
)


class Disk(NamedTuple):
    """``start`` has the first bytes that the guest sees, or none; ``snapshots`` are internal."""

    image: Image
    start: bytes = b""
    snapshots: int = 0


def open_disk(
    place: Place,
    disk_format: str,
    root: Optional[str] = None,
    backing: Sequence[Tuple[str, str]] = (),
    members: Optional[Mapping[str, Place]] = None,
    start_bytes: int = START_BYTES,
) -> Disk:
    """Return a disk, or raise Unfit.

    ``root`` is the directory of a source of files. ``backing`` has path and format of each backing
    file that the definition names, nearest first. ``members`` are those of the disk's archive.
    """

    def read() -> Layout:
        with open_file(place, root) as file:
            if disk_format == "qcow2":
                return _read_chain(file, backing, start_bytes)
            if backing:
                raise file.has_parent("merge them into one disk (qemu-img convert)")
            return _read_layout(file, disk_format, root, members or {}, start_bytes)

    try:
        layout = read()
    except Unfit as error:
        if root is not None or error.code not in ("cut_off", "damaged"):
            raise
        # A running guest's QEMU may have moved a table between two of the reads.
        layout = read()
    size, used = layout.size_bytes, layout.used_bytes
    if not 0 < size <= BYTES_MAX:
        raise Unfit("damaged", f"{place} declares a disk of {size} bytes: copy or export it again")
    paths = list(dict.fromkeys((place.path, *layout.extents)))
    image = Image(disk_format, size, used and min(used, size), layout.options, paths)
    return Disk(image, layout.start, layout.snapshots)


def _read_layout(
    file: SourceFile,
    disk_format: str,
    root: Optional[str],
    members: Mapping[str, Place],
    start_bytes: int,
) -> Layout:
    if disk_format == "raw":
        options = {"driver": "raw", "file": file.options()}
        start = file.read_up_to(0, start_bytes)
        return Layout(whole_sectors(file.size), file.used_bytes, options, start)
    if disk_format in _READERS:
        return _READERS[disk_format](file, start_bytes)
    if disk_format != "vmdk":
        raise Unfit(
            "unsupported",
            f"{file.place} has the format {disk_format}: convert it to qcow2 (qemu-img convert)",
        )
    if vmdk.is_sparse(file):
        return vmdk.read_vmdk(file, start_bytes)
    extents = vmdk.read_extents(file)
    if not file.place.member:
        return vmdk.read_split(file, extents, root, start_bytes)
    data_place = members.get(os.path.join(os.path.dirname(file.place.member), extents[0].name))
    if len(extents) > 1 or extents[0].is_sparse or data_place is None:
        raise Unfit(
            "unsupported", f"{file.place} has its data in other files: unpack the OVA (tar -xf)"
        )
    with open_file(data_place, root) as data:
        return vmdk.read_flat(data, extents[0], start_bytes)


def _read_chain(file: SourceFile, backing: Sequence[Tuple[str, str]], start_bytes: int) -> Layout:
    header = qcow2.Qcow2(file)
    if not backing and not header.backing_file:
        return header.layout(start_bytes)
    named = os.path.join(os.path.dirname(file.place.path), header.backing_file)
    if not backing or real_path(named) != real_path(backing[0][0]):
        cause = f"names the backing file {header.backing_file}, which is not opened"
        if backing:
            cause = f"does not name {backing[0][0]} as its backing file, but its definition does"
        raise Unfit(
            "names_other_files",
            f"{file.place} {cause}: if the VM has snapshots, delete its snapshots; otherwise merge "
            "the files into one disk (virsh blockpull, qm disk move, or qemu-img convert)",
        )
    path, disk_format = backing[0]
    below = open_disk(Place(path), disk_format, backing=backing[1:], start_bytes=start_bytes)
    layout = header.layout(start_bytes, below.start)
    own, other = layout.used_bytes, below.image.used_bytes
    return layout._replace(
        used_bytes=None if own is None or other is None else own + other,
        options={**layout.options, "backing": below.image.options},
        extents=tuple(below.image.paths),
    )


def format_by_suffix(name: str) -> str:
    """Return the format that a file's name stands for, or an empty string."""
    return FORMAT_BY_SUFFIX.get(os.path.splitext(name)[1].lower(), "")


def check_is_raw(place: Place, start: bytes) -> None:
    """Raise Unfit if a file that only its suffix calls raw has the magic of another format."""
    if start.startswith(_LUKS_MAGIC):
        raise Unfit(
            "encrypted", f"{place} is encrypted: create an unencrypted copy (qemu-img convert)"
        )
    for at, magic, name in _MAGICS:
        if start.startswith(magic, at):
            raise Unfit(
                "wrong_format",
                f"{place} is named like a raw disk, but has the header of a {name} file: if it is "
                f"one, give it the suffix .{name}",
            )


def empty_disk(size_bytes: int) -> Disk:
    size = whole_sectors(size_bytes)
    return Disk(
        Image("empty", size, 0, {"driver": "null-co", "size": size, "read-zeroes": True}, [])
    )


def rbd_disk(path: str, size_bytes: int) -> Disk:
    """Return the disk for ``rbd:POOL[/NAMESPACE]/IMAGE[:NAME=VALUE]...``."""
    parts = [re.sub(r"\\(.)", r"\1", part) for part in re.split(r"(?<!\\):", path)]
    names = parts[1].split("/")
    if len(names) not in (2, 3) or not all(names):
        raise Unfit("unsupported", f"{parts[1]} is not a Ceph image: move it to other storage")
    rbd = {"driver": "rbd", "pool": names[0], "image": names[-1]}
    if len(names) == 3:
        rbd["namespace"] = names[1]
    others: List[str] = []
    for name, _, value in (part.partition("=") for part in parts[2:]):
        if name in ("conf", "id"):
            rbd["user" if name == "id" else name] = value
        else:
            others += [name, value]
    if others:
        # QEMU has no option for a keyring; its own parser of such paths passes it on like this.
        rbd["=keyvalue-pairs"] = json.dumps(others)
    return Disk(Image("raw", size_bytes, None, {"driver": "raw", "file": rbd}, []))
