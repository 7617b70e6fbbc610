"""Identifies the format of an image file (qcow2, raw or CD) and the size of its disk.

The file is untrusted input. It is refused if QEMU would read other files because of it (a backing
file, an external data file), or if a table or cluster lies outside it. Each table is read once,
however many entries point at it, so that time and memory are bounded by the file's size.
"""

from __future__ import annotations

import re
import struct
import sys
from array import array

from msgspec import Struct

from controlplane.images.raw_disk import SECTOR_BYTES, Read, check_end, inspect_raw
from shared.errors import ImageUnfit
from shared.records.images import ImageFormat
from shared.text.units import GIB, KIB, MIB

HEAD_BYTES = 64 * KIB

_QCOW2 = b"QFI\xfb"
# Signatures of foreign formats, with their names; a raw disk cannot begin with them by chance.
_FOREIGN: tuple[tuple[int, bytes, str], ...] = (
    (0, b"KDMV", "VMDK"),
    (0, b"COWD", "VMDK"),
    (0, b"# Disk DescriptorFile", "VMDK"),
    (64, b"\x7f\x10\xda\xbe", "VDI"),
    (0, b"vhdxfile", "VHDX"),
    (0, b"conectix", "VHD"),
    (0, b"QED\0", "QED"),
    (0, b"WithoutFreeSpace", "Parallels"),
    (0, b"WithouFreSpacExt", "Parallels"),
    (0, b"Bochs Virtual HD Image", "Bochs"),
)
# Signatures of packed files, with the format's name and the command that unpacks it.
_PACKED: tuple[tuple[int, bytes, str, str], ...] = (
    (0, b"\x1f\x8b", "gzip", "gunzip FILE"),
    (0, b"\xfd7zXZ\0", "xz", "unxz FILE"),
    (0, b"\x28\xb5\x2f\xfd", "zstd", "unzstd FILE"),
    (0, b"BZh", "bzip2", "bunzip2 FILE"),
    (0, b"\x04\x22\x4d\x18", "lz4", "unlz4 FILE"),
    (0, b"\x89LZO\0", "lzop", "lzop -d FILE"),
    (0, b"LZIP\1", "lzip", "lzip -d FILE"),
    (0, b"PK\x03\x04", "zip", "unzip FILE"),
    (0, b"7z\xbc\xaf\x27\x1c", "7-Zip", "7z x FILE"),
    (0, b"Rar!\x1a\x07", "RAR", "unrar x FILE"),
    (0, b"\x3a\xff\x26\xed", "an Android sparse image", "simg2img FILE disk.raw"),
    (0, b"\0" + b"\xff" * 10 + b"\0", "a CD with raw sectors", "iat FILE cd.iso"),
    (257, b"ustar", "tar", "tar -xf FILE"),
)
_CONTAINER_MEMBER = re.compile(
    rb"\./?\0|(\./)?"
    rb"(blobs|oci-layout|index\.json|manifest\.json|repositories|(sha256:)?[0-9a-f]{64})"
)
_CONVERT = "qemu-img convert -O qcow2 FILE disk.qcow2"
_LUKS = b"LUKS\xba\xbe"
# Signatures in the last sector, for formats without a header.
_FOOTERS = ((b"conectix", "VHD"), (b"koly", "DMG"))

# Versions 2 and 3, as in QEMU's docs/interop/qcow2.
_HEADER = struct.Struct(">4sIQIIQIIQQIIQ")
_HEADER_3 = struct.Struct(">QQQII")
_CLUSTER_BITS = range(9, 22)
_EXTENDED_CLUSTER_BYTES_MIN = 16 * KIB
_DIRTY, _CORRUPT, _EXTERNAL_DATA, _COMPRESSION, _EXTENDED = (1 << bit for bit in range(5))
_KNOWN_FEATURES = _DIRTY | _CORRUPT | _EXTERNAL_DATA | _COMPRESSION | _EXTENDED
_ZSTD = b"\x01"
_OFFSET = 0x00FFFFFFFFFFFE00
_COMPRESSED = 1 << 62
_READS_AS_ZEROS = 1
# QEMU's limits.
_L1_BYTES_MAX = 32 * MIB
_REFCOUNT_TABLE_BYTES_MAX = 8 * MIB
# Tables of a 4 TiB disk in clusters of 64 KiB; checking them takes 10 s.
_L2_BYTES_MAX = 512 * MIB


class Disk(Struct, frozen=True):
    """Format and size of a file's disk; ``virtual_bytes`` is the size that a guest sees."""

    format: ImageFormat
    virtual_bytes: int


def inspect(read: Read, size_bytes: int, virtual_bytes_max: int) -> Disk:
    """Return the format and size of a complete file. Raises ImageUnfit."""
    head = read(0, HEAD_BYTES)
    refuse_foreign(head)
    if head.startswith(_QCOW2):
        disk = Disk(ImageFormat.QCOW2, _Qcow2(read, size_bytes, head).virtual_bytes())
    else:
        form = inspect_raw(read, size_bytes, head)
        disk = Disk(form, _raw_bytes(read, size_bytes))
    if disk.virtual_bytes > virtual_bytes_max:
        raise ImageUnfit(
            f"its disk is {disk.virtual_bytes / GIB:.1f} GiB, but images may be at most "
            f"{virtual_bytes_max / GIB:g} GiB"
        )
    return disk


def is_container_archive(head: bytes) -> bool:
    """Return whether a file is a tar archive that begins like one of a container image."""
    return head.startswith(b"ustar", 257) and _CONTAINER_MEMBER.match(head) is not None


def refuse_foreign(head: bytes) -> None:
    """Raise ImageUnfit for the beginning of a file that is neither qcow2 nor raw."""
    for offset, magic, name in _FOREIGN:
        if head.startswith(magic, offset):
            raise ImageUnfit(f"it is {name}: convert it ({_CONVERT})")
    if head.startswith(b"ustar", 257) and head[:100].rstrip(b"\0").lower().endswith(b".ovf"):
        raise ImageUnfit(
            "it is an OVA: unpack it (tar -xf FILE) and convert the disk in it "
            "(qemu-img convert -O qcow2 DISK.vmdk disk.qcow2)"
        )
    for offset, magic, name, command in _PACKED:
        if head.startswith(magic, offset):
            raise ImageUnfit(f"it is compressed or packed ({name}): unpack it first ({command})")
    if head.startswith(_LUKS):
        raise ImageUnfit("it is encrypted (LUKS)")
    if head[:256].lstrip().lower().startswith((b"<!doctype", b"<html", b"<?xml")):
        raise ImageUnfit("it is a web page: check that the URL is that of the image itself")


def _raw_bytes(read: Read, size_bytes: int) -> int:
    if size_bytes == 0:
        raise ImageUnfit("it is empty: check whether its download or export was complete")
    if size_bytes % SECTOR_BYTES:
        raise ImageUnfit(
            f"its {size_bytes} bytes are neither a qcow2 file nor whole sectors of a raw disk: "
            "check that it is the right file, and complete"
        )
    last = read(size_bytes - SECTOR_BYTES, SECTOR_BYTES)
    for magic, name in _FOOTERS:
        if last.startswith(magic):
            raise ImageUnfit(f"it is {name}: convert it ({_CONVERT})")
    return size_bytes


class _Header(Struct, frozen=True):
    """The common header of all versions of qcow2, in its order."""

    magic: bytes
    version: int
    backing_offset: int
    backing_length: int
    cluster_bits: int
    virtual_bytes: int
    encryption: int
    l1_entries: int
    l1_offset: int
    refcounts_offset: int
    refcounts_clusters: int
    snapshots: int
    snapshots_offset: int


class _Qcow2:
    """Checks one qcow2 file."""

    def __init__(self, read: Read, size_bytes: int, head: bytes) -> None:
        """Read the header. Raises ImageUnfit if it is invalid, or points outside the file."""
        if len(head) < _HEADER.size:
            raise _damaged("its header is incomplete")
        self._read = read
        self._size_bytes = size_bytes
        self._header = _Header(*_HEADER.unpack_from(head))
        _refuse_external_data(self._header)
        if self._header.cluster_bits not in _CLUSTER_BITS:
            raise _damaged(
                f"its clusters have an invalid size: 2^{self._header.cluster_bits} bytes"
            )
        self._cluster_bytes = 1 << self._header.cluster_bits
        features = 0 if self._header.version == 2 else _features(head, self._cluster_bytes)
        # Extended entries of a second-level table have a second half: a bitmap of the cluster's
        # parts.
        self._entry_bytes = 16 if features & _EXTENDED else 8
        self._packed_mask = (1 << (62 - (self._header.cluster_bits - 8))) - 1
        # End of the last cluster that needed a closer check.
        self._end_bytes = 0

    def virtual_bytes(self) -> int:
        """Return the size of the disk, after checking all tables. Raises ImageUnfit."""
        size_bytes = self._header.virtual_bytes
        if size_bytes == 0 or size_bytes % SECTOR_BYTES:
            raise _damaged(f"its disk has an invalid size: {size_bytes} bytes")
        self._check_refcounts()
        # Without this, many entries with the same table would make the check endless.
        seen: set[int] = set()
        for number, entry in enumerate(self._first_table()):
            if not entry:
                continue
            offset = entry & _OFFSET
            if offset in seen:
                raise _damaged("two parts of its disk share an L2 table")
            seen.add(offset)
            table = self._table(offset, self._cluster_bytes)
            self._check_second(number, table)
        check_end(self._end_bytes, self._size_bytes)
        return size_bytes

    def _check_refcounts(self) -> None:
        length = self._header.refcounts_clusters * self._cluster_bytes
        if not 0 < length <= _REFCOUNT_TABLE_BYTES_MAX:
            raise _damaged("its refcount table is invalid")
        for entry in filter(None, self._table(self._header.refcounts_offset, length)):
            self._check_inside(entry)

    def _first_table(self) -> array[int]:
        entries = self._header.l1_entries
        covered = self._cluster_bytes * (self._cluster_bytes // self._entry_bytes)
        needed = -(-self._header.virtual_bytes // covered)
        if not needed <= entries <= _L1_BYTES_MAX // 8:
            raise _damaged(f"its L1 table has {entries} entries, but needs {needed}")
        if needed * self._cluster_bytes > _L2_BYTES_MAX:
            raise ImageUnfit("its clusters are too small for its size (qemu-img convert)")
        table = self._table(self._header.l1_offset, entries * 8)
        if any(table[needed:]):
            raise _damaged("its L1 table has entries beyond the end of the disk")
        return table

    def _check_second(self, number: int, table: array[int]) -> None:
        """Check the clusters of a part of the disk; most need only one comparison."""
        step, cluster_bytes = self._entry_bytes // 8, self._cluster_bytes
        safe_bytes = self._size_bytes - cluster_bytes
        between, packed = cluster_bytes - 1, self._packed_mask
        for index, entry in enumerate(table[::step]):
            if entry & _COMPRESSED:
                if entry & packed > safe_bytes - cluster_bytes:
                    self._end_bytes = max(self._end_bytes, self._packed_end(entry))
            elif (offset := entry & _OFFSET) > safe_bytes or offset & between:
                self._check_inside(offset)
                place = (number * len(table) // step + index) * cluster_bytes
                parts = table[index * step + 1] if step == 2 else None
                end_bytes = offset + self._filled_bytes(place, entry, parts)
                self._end_bytes = max(self._end_bytes, end_bytes)

    def _packed_end(self, entry: int) -> int:
        """Return the end of a compressed cluster; its size is given in whole sectors."""
        offset = entry & self._packed_mask
        if offset >= self._size_bytes:
            raise _damaged(
                "a compressed cluster is beyond the end of the file, which may be truncated"
            )
        sectors = ((entry & (_COMPRESSED - 1)) >> self._packed_mask.bit_length()) + 1
        return (offset // SECTOR_BYTES + sectors) * SECTOR_BYTES

    def _filled_bytes(self, place: int, entry: int, parts: int | None) -> int:
        """Return how much of a cluster must exist: up to the disk's end, or its last used part."""
        if parts is not None:
            return (parts & 0xFFFFFFFF).bit_length() * self._cluster_bytes // 32
        if entry & _READS_AS_ZEROS:
            return 0
        return max(0, min(self._cluster_bytes, self._header.virtual_bytes - place))

    def _table(self, offset: int, length: int) -> array[int]:
        """Return the entries of a table, which must lie in the file."""
        self._check_inside(offset)
        data = self._read(offset, length)
        if offset == 0 or len(data) < length:
            raise _damaged("a table is beyond the end of the file, which may be truncated")
        table = array("Q", data)
        if sys.byteorder == "little":
            table.byteswap()
        return table

    def _check_inside(self, offset: int) -> None:
        if offset >= self._size_bytes:
            raise _damaged("a cluster is beyond the end of the file, which may be truncated")
        if offset % self._cluster_bytes:
            raise _damaged("a cluster is not aligned")


def _refuse_external_data(header: _Header) -> None:
    if header.version not in (2, 3):
        raise ImageUnfit(f"it is qcow of version {header.version}: convert it to qcow2")
    if header.backing_offset or header.backing_length:
        raise ImageUnfit("it has a backing file: merge both into one file (qemu-img convert)")
    if header.encryption:
        raise ImageUnfit("it is encrypted")
    if header.snapshots:
        raise ImageUnfit("it contains snapshots: remove them (qemu-img convert)")


def _features(head: bytes, cluster_bytes: int) -> int:
    """Return the required features of the file. Raises ImageUnfit."""
    if len(head) < _HEADER.size + _HEADER_3.size:
        raise _damaged("its header is incomplete")
    features: int
    features, _, _, refcount_order, length = _HEADER_3.unpack_from(head, _HEADER.size)
    if features & _EXTERNAL_DATA:
        raise ImageUnfit("its data is in another file: merge both (qemu-img convert)")
    if features & _DIRTY:
        raise ImageUnfit("it was not closed properly: repair it (qemu-img check -r all)")
    if features & _CORRUPT:
        raise _damaged("it is marked as corrupt")
    if features & ~_KNOWN_FEATURES:
        raise ImageUnfit(f"it uses qcow2 features that NovaCron does not support ({features:#x})")
    if features & _COMPRESSION and head[104:105] != _ZSTD:
        raise ImageUnfit("its clusters are compressed with a method that NovaCron does not support")
    if features & _EXTENDED and cluster_bytes < _EXTENDED_CLUSTER_BYTES_MIN:
        raise _damaged("its clusters are too small for extended entries")
    if refcount_order > 6 or not _HEADER.size + _HEADER_3.size <= length <= cluster_bytes:
        raise _damaged("its header is invalid")
    return int(features)


def _damaged(how: str) -> ImageUnfit:
    return ImageUnfit(f"its qcow2 is damaged: {how}")
