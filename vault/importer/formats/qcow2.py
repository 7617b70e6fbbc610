"""Reads and checks the header and tables of a qcow2 file."""

import zlib
from typing import Sequence

from vault.importer.formats.described import Unfit
from vault.importer.formats.source_file import SECTOR, Layout, SourceFile, decode_path

MAGIC = b"QFI\xfb"
_DIRTY, _CORRUPT, _DATA_FILE, _ZSTD, _SUBCLUSTERS = 1, 2, 4, 8, 16
_OFFSET = (1 << 56) - SECTOR
_COMPRESSED = 1 << 62
_ZEROS = 1
_NAME_BYTES_MAX = 1023


class Qcow2:
    """``backing_file`` is the name in the header, or empty; this class never opens it."""

    def __init__(self, file: SourceFile) -> None:
        self._file = file
        if file.read_up_to(0, 4) != MAGIC:
            raise file.not_of_format("qcow2")
        version, name_at, name_bytes, self._bits, self._size, cipher = file.unpack(">IQIIQI", 4)
        self._l1_count, self._l1_at, self._counts_at, self._count_clusters = file.unpack(
            ">IQQI", 36
        )
        self._snapshots = file.unpack(">I", 60)[0]
        if version not in (2, 3):
            raise file.unsupported(f"uses qcow version {version}")
        self._features, self._count_order = file.unpack(">Q16xI", 72) if version == 3 else (0, 4)
        if cipher:
            raise file.encrypted()
        if not 9 <= self._bits <= 21 or self._count_order > 6 or name_bytes > _NAME_BYTES_MAX:
            raise file.damaged("its header has invalid values")
        self._check_features()
        self._cluster = 1 << self._bits
        self._words = 2 if self._features & _SUBCLUSTERS else 1
        self._l2_count = self._cluster // (8 * self._words)
        if self._l1_count * self._l2_count * self._cluster < self._size:
            raise file.damaged(f"its tables are too small for the {self._size} bytes it declares")
        self.backing_file = decode_path(file.read(name_at, name_bytes)) if name_at else ""

    def _check_features(self) -> None:
        place = self._file.place
        if self._features & _DATA_FILE:
            raise Unfit(
                "names_other_files",
                f"{place} keeps its data in another file: merge both into one file (qemu-img "
                "convert)",
            )
        if self._features & _CORRUPT:
            raise Unfit("damaged", f"{place} is marked as corrupt: repair it (qemu-img check -r)")
        if self._features >= 2 * _SUBCLUSTERS:
            raise self._file.unsupported("has unknown features")

    def layout(self, start_bytes: int, backing_start: bytes = b"") -> Layout:
        tables = self._file.read_table(">Q", self._l1_at, self._l1_count)
        # The tables of a large disk take long to read. Reference counts are quicker, but they also
        # count clusters that were never written, so they can only prove that the file is whole.
        if self._features & _DIRTY or self._counted_end() > self._file.size:
            self._check_clusters(tables)
        return Layout(
            size_bytes=self._size - self._size % SECTOR,
            used_bytes=self._file.used_bytes,
            options={"driver": "qcow2", "backing": None, "file": self._file.options()},
            start=self._read_start(tables, min(start_bytes, self._size), backing_start),
            snapshots=self._snapshots,
        )

    def _counted_end(self) -> int:
        """Return the end of the last cluster that has a reference count."""
        count = self._count_clusters * self._cluster // 8
        blocks = self._file.read_table(">Q", self._counts_at, count)
        last = max((number for number, at in enumerate(blocks) if at), default=None)
        if last is None:
            raise self._file.damaged("it has no reference counts")
        filled = len(self._file.read(blocks[last] & _OFFSET, self._cluster).rstrip(b"\0"))
        bits = (last * self._cluster + filled) * 8
        return int(-(-bits >> self._count_order) * self._cluster)

    def _check_clusters(self, tables: Sequence[int]) -> None:
        # QEMU writes data before the table that points to it, so this holds while a guest runs.
        for table_at in sorted({entry & _OFFSET for entry in tables} - {0}):
            entries = self._file.read_table(">Q", table_at, self._cluster // 8)[:: self._words]
            self._file.need(max(self._end_of(entry) for entry in set(entries)))

    def _end_of(self, entry: int) -> int:
        if entry & _COMPRESSED:
            at = self._compressed_at(entry)
            further_sectors = (entry & (_COMPRESSED - 1)) >> (70 - self._bits)
            return int(at - at % SECTOR + further_sectors * SECTOR + 1)
        if entry & _ZEROS or not entry & _OFFSET:
            return 0
        # Of a cluster with subclusters, only a part may have been written.
        return int((entry & _OFFSET) + (self._cluster if self._words == 1 else 0))

    def _compressed_at(self, entry: int) -> int:
        return int(entry & ((1 << (70 - self._bits)) - 1))

    def _read_start(self, tables: Sequence[int], length: int, backing_start: bytes) -> bytes:
        if self._features & (_SUBCLUSTERS | _ZSTD):
            return b""
        parts = []
        for at in range(0, length, self._cluster):
            table, index = divmod(at >> self._bits, self._l2_count)
            table_at = tables[table] & _OFFSET
            entry = self._file.unpack(">Q", table_at + 8 * index)[0] if table_at else 0
            content = self._read_cluster(entry) if entry else backing_start[at : at + self._cluster]
            parts.append(content.ljust(self._cluster, b"\0"))
        return b"".join(parts)[:length]

    def _read_cluster(self, entry: int) -> bytes:
        if entry & _COMPRESSED:
            packed = self._file.read_up_to(self._compressed_at(entry), 2 * self._cluster)
            try:
                return zlib.decompressobj(-zlib.MAX_WBITS).decompress(packed, self._cluster)
            except zlib.error:
                raise self._file.damaged("its first clusters cannot be unpacked") from None
        if entry & _ZEROS or not entry & _OFFSET:
            return b""
        return self._file.read(entry & _OFFSET, self._cluster)
