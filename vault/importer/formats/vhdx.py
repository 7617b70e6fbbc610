"""Reads and checks VHDX files, the disks of Hyper-V."""

import struct
from typing import Dict

from vault.importer.formats.described import Unfit
from vault.importer.formats.source_file import MIB, SECTOR, Layout, SourceFile, guid_bytes
from vault.importer.formats.vhd import MERGE

MAGIC = b"vhdxfile"
_PART = 64 * 1024
_HEADER_BYTES = 4096
_ENTRIES_MAX = 2047
# The format defines five.
_LOCATOR_ENTRIES_MAX = 16
_BLOCK_TABLE = guid_bytes("2dc27766-f623-4200-9d64-115e9bfd4a08")
_METADATA = guid_bytes("8b7ca206-4790-4b9a-b8fe-575f050f886e")
_PARAMETERS = guid_bytes("caa16737-fa36-4d43-b3b6-33f0aa44e76b")
_DISK_SIZE = guid_bytes("2fa54224-cd1b-4876-b211-5dbed83bf4b8")
_SECTOR_SIZE = guid_bytes("8141bf1d-a96f-4709-ba47-f233a8faab5f")
_PARENT_LOCATOR = guid_bytes("a8d35f2d-b30b-454d-abf7-d3d84834ab0c")
_HAS_PARENT = 2
_PRESENT = 6
# After the blocks of so many bytes, the table has one entry for a bitmap.
_CHUNK_BYTES = 2**23 * SECTOR


def read_vhdx(file: SourceFile, start_bytes: int) -> Layout:
    if file.read_up_to(0, len(MAGIC)) != MAGIC:
        raise file.not_of_format("VHDX")
    _check_log(file)
    regions = _read_regions(file)
    items = _read_items(file, regions[_METADATA])
    block_bytes, flags = file.unpack("<II", items[_PARAMETERS])
    size = file.unpack("<Q", items[_DISK_SIZE])[0]
    if flags & _HAS_PARENT:
        raise file.has_parent(MERGE)
    if file.unpack("<I", items[_SECTOR_SIZE])[0] != SECTOR:
        raise file.unsupported("has logical sectors of 4 KiB")
    if not MIB <= block_bytes <= 256 * MIB or block_bytes & (block_bytes - 1) or size % SECTOR:
        raise file.damaged("its metadata has invalid values")
    count, per_chunk = -(-size // block_bytes), _CHUNK_BYTES // block_bytes
    table = file.read_table("<Q", regions[_BLOCK_TABLE], count + max(0, count - 1) // per_chunk)
    blocks = {n: entry - entry % MIB for n, entry in enumerate(table) if entry & 7 == _PRESENT}
    for number, at in blocks.items():
        # The file need not have the part of the last block that lies beyond the disk.
        is_last = number == len(table) - 1
        file.need(at + (size - (count - 1) * block_bytes if is_last else block_bytes))
    start = file.read(blocks[0], min(start_bytes, size)) if 0 in blocks else b""
    options = {"driver": "vhdx", "file": file.options()}
    return Layout(size, len(blocks) * block_bytes, options, start)


def read_parent_path(file: SourceFile) -> str:
    """Return the path by which a differencing disk finds its parent; empty for any other."""
    locator_at = _read_items(file, _read_regions(file)[_METADATA]).get(_PARENT_LOCATOR)
    if locator_at is None:
        return ""
    count = min(file.unpack("<18xH", locator_at)[0], _LOCATOR_ENTRIES_MAX)
    entries = struct.iter_unpack("<IIHH", file.read(locator_at + 20, 12 * count))
    for key_at, value_at, key_bytes, value_bytes in entries:
        if file.read(locator_at + key_at, key_bytes).endswith("_path".encode("utf-16-le")):
            return file.read(locator_at + value_at, value_bytes).decode("utf-16-le", "replace")
    return ""


def _check_log(file: SourceFile) -> None:
    headers = [file.read(at, _HEADER_BYTES) for at in (_PART, 2 * _PART)]
    valid = [each for each in headers if each.startswith(b"head") and _has_right_checksum(each)]
    if not valid:
        raise file.damaged("both of its headers are invalid")
    newest = max(valid, key=lambda header: struct.unpack_from("<Q", header, 8))
    if any(newest[48:64]):
        raise Unfit(
            "not_closed",
            f"{file.place} is in use, or was copied while in use: shut its guest down and copy it "
            "again, or apply its log (qemu-img check -r all)",
        )


def _has_right_checksum(header: bytes) -> bool:
    """Check a CRC-32C, which the standard library lacks."""
    remainder = 0xFFFFFFFF
    for byte in header[:4] + bytes(4) + header[8:]:
        remainder ^= byte
        for _ in range(8):
            remainder = remainder >> 1 ^ (0x82F63B78 if remainder & 1 else 0)
    return remainder ^ 0xFFFFFFFF == int.from_bytes(header[4:8], "little")


def _read_regions(file: SourceFile) -> Dict[bytes, int]:
    magic, count = file.unpack("<4s4xI", 3 * _PART)
    entries = file.read(3 * _PART + 16, 32 * min(count, _ENTRIES_MAX))
    regions = dict(struct.iter_unpack("<16sQ8x", entries))
    if magic != b"regi" or not {_BLOCK_TABLE, _METADATA} <= set(regions):
        raise file.damaged("its region table is invalid")
    return regions


def _read_items(file: SourceFile, metadata_at: int) -> Dict[bytes, int]:
    magic, count = file.unpack("<8s2xH", metadata_at)
    entries = file.read(metadata_at + 32, 32 * min(count, _ENTRIES_MAX))
    items = {name: metadata_at + at for name, at in struct.iter_unpack("<16sI12x", entries)}
    if magic != b"metadata" or not {_PARAMETERS, _DISK_SIZE, _SECTOR_SIZE} <= set(items):
        raise file.damaged("its metadata table is invalid")
    return items
