"""Distinguishes CDs from disks among files without a header, and detects truncated ones.

A CD is recognized by its volume descriptors (ECMA-119, ECMA-167), even if it can boot as a disk,
like installation media. A CD states its own size; a disk's follows from its partitions or file
system.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator

from shared.errors import ImageUnfit
from shared.records.images import ImageFormat
from shared.text.units import GIB, KIB, MIB

# Returns ``length`` bytes from an offset on; fewer only at the end of the file.
Read = Callable[[int, int], bytes]

SECTOR_BYTES = 512
_CD_SECTOR_BYTES = 2048
# Offsets of a CD's volume descriptors.
_DESCRIPTORS = range(16 * _CD_SECTOR_BYTES, 32 * _CD_SECTOR_BYTES, _CD_SECTOR_BYTES)
_ISO_9660, _UDF = b"CD001", (b"NSR02", b"NSR03")
_PRIMARY, _LAST = 1, 255

# In a master boot record: four partitions, and the signature at its end.
_PARTITIONS, _PARTITION = 446, struct.Struct("<B3xB3xII")
_SIGNATURE = b"\x55\xaa"
_WHOLE_DISK = 0xEE
# File systems begin with a boot sector that has the same signature.
_BOOT_SECTORS = ((3, b"NTFS"), (3, b"EXFAT"), (54, b"FAT"), (82, b"FAT"))
_GPT = b"EFI PART"
_GPT_ENTRIES_MAX = 1024
_EXT_PLACE, _EXT_MAGIC = 1024, b"\x53\xef"


def inspect_raw(read: Read, size_bytes: int, head: bytes) -> ImageFormat:
    """Return whether a file is a CD or a disk. Raises ImageUnfit for a truncated one."""
    head = head.ljust(_DESCRIPTORS.stop, b"\0")  # the file may end in the middle of a field
    found = _cd_bytes(head)
    if found is not None:
        check_end(found, size_bytes)
        return ImageFormat.ISO
    for end in (*_partition_ends(read, head), *_file_system_end(head)):
        check_end(end, size_bytes)
    return ImageFormat.RAW


def check_end(needed_bytes: int, size_bytes: int) -> None:
    """Raise ImageUnfit for a file that is smaller than it must be."""
    if needed_bytes > size_bytes:
        raise ImageUnfit(
            f"the file is truncated, {_size(needed_bytes - size_bytes)} are missing: upload it "
            "again"
        )


def _cd_bytes(head: bytes) -> int | None:
    """Return the least size of a CD; None for another file."""
    size_bytes = 0
    for place in _DESCRIPTORS:
        kind, name = head[place : place + 1], head[place + 1 : place + 6]
        if name != _ISO_9660 and name not in _UDF:
            continue
        size_bytes = max(size_bytes, place + _CD_SECTOR_BYTES)
        if name == _ISO_9660 and kind == bytes([_PRIMARY]):
            (blocks,) = struct.unpack_from("<I", head, place + 80)
            (block_bytes,) = struct.unpack_from("<H", head, place + 128)
            size_bytes = max(size_bytes, blocks * block_bytes)
    return size_bytes or None


def _partition_ends(read: Read, head: bytes) -> Iterator[int]:
    if head[510:512] != _SIGNATURE or any(head.startswith(name, at) for at, name in _BOOT_SECTORS):
        return
    found = [_PARTITION.unpack_from(head, _PARTITIONS + 16 * number) for number in range(4)]
    if any(flag not in (0, 0x80) for flag, *_ in found):
        return
    if any(kind == _WHOLE_DISK for _, kind, _, _ in found):
        yield from _gpt_ends(read, head)
        return
    for _, kind, first, sectors in found:
        if kind and first and sectors:
            yield (first + sectors) * SECTOR_BYTES


def _gpt_ends(read: Read, head: bytes) -> Iterator[int]:
    header = head[SECTOR_BYTES : 2 * SECTOR_BYTES]
    if not header.startswith(_GPT):
        return
    place, entries, entry_bytes = struct.unpack_from("<QII", header, 72)
    if entries > _GPT_ENTRIES_MAX or not 128 <= entry_bytes <= 4 * KIB:
        return
    table = read(min(place * SECTOR_BYTES, 1 << 62), entries * entry_bytes)
    for at in range(0, len(table) - 127, entry_bytes):
        if any(table[at : at + 16]):
            (last,) = struct.unpack_from("<Q", table, at + 40)
            yield (last + 1) * SECTOR_BYTES


def _file_system_end(head: bytes) -> Iterator[int]:
    """Yield the end of an ext2, ext3 or ext4 file system without a partition table."""
    block = head[_EXT_PLACE : _EXT_PLACE + 512]
    if block[56:58] == _EXT_MAGIC:
        blocks, exponent = struct.unpack_from("<I", block, 4)[0], block[24]
        if exponent <= 6:
            yield blocks * (KIB << exponent)


def _size(size_bytes: int) -> str:
    for unit_bytes, name in ((GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")):
        if size_bytes >= unit_bytes:
            return f"{size_bytes / unit_bytes:.3g} {name}"
    return f"{size_bytes} bytes"
