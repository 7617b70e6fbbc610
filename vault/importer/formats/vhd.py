"""Reads and checks VHD files, the older format of Hyper-V, which XCP-ng exports too."""

import struct
from typing import Tuple

from vault.importer.formats.source_file import SECTOR, Layout, SourceFile, whole_sectors

MAGIC = b"conectix"
MERGE = "delete the VM's snapshots or checkpoints, or merge it into its parent (Merge-VHD)"
_FIXED, _DYNAMIC, _DIFFERENCING = 2, 3, 4
_UNUSED = 2**32 - 1
# This geometry means that the disk has none.
_GEOMETRY_MAX = 65535 * 16 * 255 * SECTOR
_BYTES_MAX = 2040 * 1024**3


def read_vhd(file: SourceFile, start_bytes: int) -> Layout:
    footer = file.read_up_to(max(0, file.size - SECTOR), SECTOR)
    if len(footer) < SECTOR or not footer.startswith(MAGIC):
        if file.read_up_to(0, len(MAGIC)) == MAGIC:
            raise file.cut_off("its footer is missing")
        raise file.not_of_format("complete VHD")
    size, cylinders, heads, sectors, kind, checksum = struct.unpack_from(">QHBBII", footer, 48)
    if checksum != ~(sum(footer) - sum(footer[64:68])) & _UNUSED or size % SECTOR:
        raise file.damaged("the checksum or the size in its footer is wrong")
    # Products disagree on which of the two sizes counts, so the larger one that fits is taken.
    by_geometry = cylinders * heads * sectors * SECTOR % _GEOMETRY_MAX
    if kind == _DIFFERENCING:
        raise file.has_parent(MERGE)
    if kind == _DYNAMIC:
        return _read_dynamic(file, footer, size, by_geometry, start_bytes)
    if kind != _FIXED:
        raise file.unsupported(f"is a VHD of type {kind}")
    file.need(size + SECTOR)
    size = max(size, by_geometry if by_geometry < file.size else 0)
    # QEMU's driver for VHD would believe a header that the guest wrote into its first sector.
    options = {"driver": "raw", "offset": 0, "size": size, "file": file.options()}
    return Layout(size, file.used_bytes, options, file.read(0, min(start_bytes, size)))


def read_uuids(file: SourceFile) -> Tuple[bytes, bytes]:
    """Return the UUID of a disk and that of its parent; zeros for one that is missing."""
    footer = file.read_up_to(max(0, file.size - SECTOR), SECTOR)
    if len(footer) < SECTOR or not footer.startswith(MAGIC):
        return bytes(16), bytes(16)
    header_at, kind, own = struct.unpack_from(">16xQ36xI4x16s", footer)
    parent = file.read(header_at + 40, 16) if kind == _DIFFERENCING else bytes(16)
    return own, parent


def _read_dynamic(
    file: SourceFile, footer: bytes, size: int, by_geometry: int, start_bytes: int
) -> Layout:
    # QEMU reads the copy at the start. Bytes after these may differ between the two.
    if file.read(0, 64) != footer[:64]:
        raise file.damaged("its header and its footer differ")
    header_at = struct.unpack_from(">Q", footer, 16)[0]
    magic, table_at, count, block_bytes = file.unpack(">8s8xQ4xII", header_at)
    if magic != b"cxsparse" or block_bytes < SECTOR or block_bytes & (block_bytes - 1):
        raise file.damaged("its second header is invalid")
    if not size <= min(count * block_bytes, _BYTES_MAX):
        raise file.damaged(f"its table is too small for the {size} bytes it declares")
    table = file.read_table(">I", table_at, count)
    bitmap_bytes = whole_sectors(-(-block_bytes // (8 * SECTOR)))
    blocks = [at * SECTOR + bitmap_bytes for at in table if at != _UNUSED]
    if blocks:
        file.need(max(blocks) + block_bytes)
    use_geometry = size < by_geometry <= count * block_bytes
    options = {
        "driver": "vpc",
        "force_size_calc": "chs" if use_geometry else "current_size",
        "file": file.options(),
    }
    has_start = bool(blocks) and table[0] != _UNUSED
    start = file.read(blocks[0], min(start_bytes, block_bytes)) if has_start else b""
    return Layout(by_geometry if use_geometry else size, len(blocks) * block_bytes, options, start)
