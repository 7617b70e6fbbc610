"""Describes a disk that no definition uses as a VM, as far as its partition table tells."""

import os
import re
import struct
from typing import Sequence, Set

from vault.visitor.formats import disk_files, losses
from vault.visitor.formats.described import Described, Unfit
from vault.visitor.formats.disk_files import Disk
from vault.visitor.formats.draft import SATA, Draft
from vault.visitor.formats.source_file import SECTOR, Place, guid_bytes

KIND = "disk"
_EFI_SYSTEM = guid_bytes("c12a7328-f81f-11d2-ba4b-00a0c93ec93b")
_BIOS_BOOT = guid_bytes("21686148-6449-6e6f-744e-656564454649")
_MICROSOFT_RESERVED = guid_bytes("e3c9e316-0b5c-4db8-817d-f92df00215ae")
_ACTIVE, _NTFS, _GPT = 0x80, 0x07, 0xEE
_VMDK_PART = re.compile(r"(?i)(.*)-(flat|delta|sesparse|ctk|rdmp?|digest|[sf][0-9]{3,4})\.vmdk")


def is_part_of_disk(name: str, neighbours: Sequence[str]) -> bool:
    """Return whether a file belongs to a VMDK whose descriptor lies beside it."""
    part = _VMDK_PART.fullmatch(name)
    return part is not None and part.group(1) + ".vmdk" in neighbours


def describe(key: str, path: str, root: str, neighbours: Sequence[str]) -> Described:
    """``neighbours`` are the names of all that is in the folder of the file."""
    name = os.path.basename(path)
    draft = Draft(key, "", KIND)
    draft.in_use = name + ".lck" in neighbours

    def read() -> Disk:
        _check_is_newest(name, neighbours)
        disk_format = disk_files.format_by_suffix(name)
        disk = disk_files.open_disk(Place(path), disk_format, root)
        if disk_format == "raw":
            disk_files.check_is_raw(Place(path), disk.start)
            _check_partitions_fit(path, disk)
        _guess_system(draft, disk.start)
        return disk

    draft.add_disk("disk0", key, "", SATA, read)
    return draft.finish()


def _check_is_newest(name: str, neighbours: Sequence[str]) -> None:
    """A parent does not know its snapshots, and would come over without the data in them."""
    stem, suffix = (part.lower() for part in os.path.splitext(name))
    rest = r"-[0-9]{6}\.vmdk" if suffix == ".vmdk" else r"_[0-9a-f-]{36}\.a" + suffix[1:]
    for other in neighbours:
        if other.lower().startswith(stem) and re.fullmatch(rest, other.lower()[len(stem) :]):
            raise Unfit(
                "names_other_files",
                f"{other} holds newer data of {name}: delete the VM's snapshots or checkpoints, "
                "which merges them, and copy the disk again",
            )


def _check_partitions_fit(path: str, disk: Disk) -> None:
    """A raw file has no header, so only its partitions show that it is cut off."""
    start, end = disk.start.ljust(disk_files.START_BYTES, b"\0"), 0
    entries = list(struct.iter_unpack("<B3xB3xII", start[446:510]))
    if start.startswith(b"EFI PART", SECTOR):
        end = struct.unpack_from("<Q", start, SECTOR + 32)[0] + 1
    elif start[510:512] == b"\x55\xaa" and all(each[0] in (0, _ACTIVE) for each in entries):
        end = max(
            first + count if kind not in (0, _GPT) else 0 for _, kind, first, count in entries
        )
    if end * SECTOR > disk.image.size_bytes:
        raise Unfit(
            "cut_off",
            f"{path} is cut off (it has {disk.image.size_bytes} bytes, and its partition table "
            f"needs {end * SECTOR}): copy it again",
        )


def _guess_system(draft: Draft, start: bytes) -> None:
    kinds: Set[bytes] = set()
    if start.startswith(b"EFI PART", SECTOR):
        kinds = {start[at : at + 16] for at in range(2 * SECTOR, len(start), 128)}
    # Installers under BIOS may make both partitions; those under UEFI make only the first.
    draft.uefi = _EFI_SYSTEM in kinds and _BIOS_BOOT not in kinds
    boots_ntfs = any(
        start[at : at + 5 : 4] == bytes((_ACTIVE, _NTFS)) for at in range(446, 510, 16)
    )
    draft.windows = _MICROSOFT_RESERVED in kinds or boots_ntfs
    draft.lose(losses.UEFI_VARIABLES.of("a disk does not hold them"), draft.uefi)
