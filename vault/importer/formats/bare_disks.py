"""Describes disks that no definition uses as a VM, as far as their partition tables tell."""

import functools
import os
import re
from typing import Callable, Mapping, Sequence

from vault.importer.formats import disk_files, losses
from vault.importer.formats.described import Described
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.draft import SATA, Draft
from vault.importer.formats.partition_table import check_partitions_fit
from vault.importer.formats.source_file import Place

# Both as in shared/messages/source_vms.py. No relative path contains the separator.
KIND = "disk"
KEY_SEPARATOR = "//"
_VMDK_PART = re.compile(r"(?i)(.*)-(flat|delta|sesparse|ctk|rdmp?|digest|[sf][0-9]{3,4})\.vmdk")


def is_part_of_disk(name: str, neighbours: Sequence[str]) -> bool:
    """Return whether a file belongs to a VMDK whose descriptor lies beside it."""
    part = _VMDK_PART.fullmatch(name)
    return part is not None and part.group(1) + ".vmdk" in neighbours


def describe(
    key: str, root: str, names: Mapping[str, Sequence[str]], check: Callable[[str], None]
) -> Described:
    """``key`` has the relative path of each disk. ``names`` has the entries of each folder.
    ``check`` raises Unfit for the path of a disk that must not be read.
    """
    files = key.split(KEY_SEPARATOR)
    draft = Draft(key, os.path.splitext(os.path.basename(files[0]))[0], KIND)
    for number, file in enumerate(files):
        folder, name = os.path.split(file)
        draft.in_use |= name + ".lck" in names.get(folder, ())
        draft.add_disk(f"disk{number}", file, "", SATA, functools.partial(_read, root, file, check))
    draft.guess_system(firmware=True, system=True)
    draft.lose(losses.UEFI_VARIABLES.of("a disk image does not contain them"), draft.uefi)
    return draft.finish()


def _read(root: str, file: str, check: Callable[[str], None]) -> Disk:
    check(file)
    path, disk_format = os.path.join(root, file), disk_files.format_by_suffix(file)
    disk = disk_files.open_disk(Place(path), disk_format, root)
    if disk_format == "raw":
        disk_files.check_is_raw(Place(path), disk.start)
        check_partitions_fit(path, disk)
    return disk
