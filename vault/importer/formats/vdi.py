"""Reads and checks VDI files, the disks of VirtualBox."""

from vault.importer.formats.source_file import MIB, SECTOR, Layout, SourceFile, whole_sectors

MAGIC = b"\x7f\x10\xda\xbe"
MAGIC_AT = 0x40
_VERSION = 0x10001
_DYNAMIC, _FIXED = 1, 2
# This entry and the one above it stand for blocks without data.
_DISCARDED = 2**32 - 2


def read_vdi(file: SourceFile, start_bytes: int) -> Layout:
    if file.read_up_to(MAGIC_AT, len(MAGIC)) != MAGIC:
        raise file.not_of_format("VDI")
    version, kind = file.unpack("<I4xI", 0x44)
    if version != _VERSION:
        raise file.unsupported("uses an old VDI version")
    table_at, data_at, sector, size, block_bytes, extra, count = file.unpack("<II12xI4xQIII", 0x154)
    if kind not in (_DYNAMIC, _FIXED) or any(file.read(0x1A8, 32)):
        raise file.has_parent("delete the VM's snapshots, or clone it (VBoxManage clonemedium)")
    if (sector, block_bytes, extra) != (SECTOR, MIB, 0) or (table_at | data_at) % SECTOR:
        raise file.unsupported("has an unsupported block layout")
    if size > count * MIB:
        raise file.damaged(f"its table is too small for the {size} bytes it declares")
    table = file.read_table("<I", table_at, count)
    blocks = [data_at + number * MIB for number in table if number < _DISCARDED]
    if blocks:
        file.need(max(blocks) + MIB)
    start = file.read(blocks[0], start_bytes) if blocks and table[0] < _DISCARDED else b""
    options = {"driver": "vdi", "file": file.options()}
    return Layout(whole_sectors(size), len(blocks) * MIB, options, start)
