"""Writes disks of a backup into files: raw, or as qcow2."""

from __future__ import annotations

import os
import stat
import struct
import threading
from collections.abc import Iterator, Sequence
from typing import Any, BinaryIO

from shared.runtime.durable_files import flush
from vault.engine import archives
from vault.engine.disks import ArchivedDisk, DamagedDisk
from vault.engine.faults import Fault
from vault.engine.order_types import ExtractOrder
from vault.engine.repositories import Place, reading

PIECE_BYTES = 1024 * 1024
CLUSTER_BITS = 16
CLUSTER = 1 << CLUSTER_BITS
# An entry of 8 bytes points at each cluster, one of 2 bytes counts its users.
POINTERS = CLUSTER // 8
COUNTS = CLUSTER // 2
# The cluster has one user, so that a guest may write to it.
COPIED = 1 << 63


def write_raw(disk: ArchivedDisk, output: BinaryIO) -> None:
    """Write the disk; a regular file gets holes where the disk has them."""
    is_file = stat.S_ISREG(os.fstat(output.fileno()).st_mode)
    for piece in disk.read(0, disk.size):
        if not isinstance(piece, int):
            output.write(piece)
        elif is_file:
            output.seek(piece, os.SEEK_CUR)
        else:
            for start in range(0, piece, PIECE_BYTES):
                output.write(bytes(min(PIECE_BYTES, piece - start)))
    output.flush()
    if is_file:
        output.truncate(disk.size)


def write_qcow2(disk: ArchivedDisk, output: BinaryIO) -> None:
    """Write the disk as qcow2 from start to end, so that it can go through a pipe.

    All tables come first, since the disk's map is known before its data.
    """
    pointers, data_clusters = _pointers(disk)
    first, second, blocks, counts, total = _layout(pointers, data_clusters)
    at_counts, at_blocks = CLUSTER, (1 + counts) * CLUSTER
    at_first = at_blocks + blocks * CLUSTER
    at_second = at_first + first * CLUSTER
    at_data = at_second + second * CLUSTER
    header = struct.pack(
        ">4sIQIIQIIQQIIQQQQII",
        *(b"QFI\xfb", 3, 0, 0, CLUSTER_BITS, disk.size, 0, second, at_first, at_counts, counts),
        *(0, 0, 0, 0, 0, 4, 104),
    )
    output.write(header.ljust(CLUSTER, b"\0"))
    output.write(_table(at_blocks + number * CLUSTER for number in range(blocks)))
    output.write((b"\0\1" * total).ljust(blocks * CLUSTER, b"\0"))
    output.write(_table(COPIED | at_second + number * CLUSTER for number in range(second)))
    output.write(_table(COPIED | at_data + n * CLUSTER if n >= 0 else 0 for n in pointers))
    for piece in disk.read(0, disk.size):
        if not isinstance(piece, int):
            output.write(piece)
            output.write(bytes(-len(piece) % CLUSTER))
    output.flush()


def qcow2_bytes(disk: ArchivedDisk) -> int:
    """Return how much ``write_qcow2`` writes."""
    return _layout(*_pointers(disk))[-1] * CLUSTER


def _layout(pointers: list[int], data_clusters: int) -> tuple[int, int, int, int, int]:
    """Return the clusters of both levels of pointers, of both levels of counts, and of the file."""
    second = -(-len(pointers) // POINTERS)
    first = -(-second // POINTERS)
    tables = 1 + first + second
    blocks = counts = 1
    while True:  # the counts take clusters, which are counted, too
        total = tables + blocks + counts + data_clusters
        if blocks * COUNTS >= total and counts * POINTERS >= blocks:
            break
        blocks = -(-total // COUNTS)
        counts = -(-blocks // POINTERS)
    return first, second, blocks, counts, total


def _pointers(disk: ArchivedDisk) -> tuple[list[int], int]:
    """Return the number of each cluster among those with data, or -1, and how many have data."""
    pointers: list[int] = []
    used = 0
    for length, is_data in disk.extents(0, disk.size):
        clusters = -(-length // CLUSTER)
        pointers += range(used, used + clusters) if is_data else [-1] * clusters
        used += clusters if is_data else 0
    return pointers, used


def _table(entries: Iterator[int]) -> bytes:
    data = b"".join(struct.pack(">Q", entry) for entry in entries)
    return data + bytes(-len(data) % CLUSTER)


def extract(place: Place, order: ExtractOrder, outputs: Sequence[BinaryIO]) -> dict[str, Any]:
    """Write each wanted disk of a backup into its output, in the order of both.

    Returns for each damaged disk how many of its parts are zeros, if the order allows that. Raises
    Fault.
    """
    lost = {}
    allow_damaged = order["allow_damaged"]
    write = {"raw": write_raw, "qcow2": write_qcow2}[order["format"]]
    with reading(place, order["vm"]) as opened:
        found = archives.disk_items(archives.find(opened, order["backup"]))
        lock = threading.Lock()
        for name, output in zip(order["disks"], outputs, strict=True):
            if name not in found:
                raise Fault("not_found", f"the backup has no disk {name}, only {', '.join(found)}")
            disk = ArchivedDisk(name, found[name], opened, lock, allow_damaged=allow_damaged)
            try:
                with output:
                    write(disk, output)
                    flush(output)
            except DamagedDisk as error:
                remedy = "use --allow-damaged to replace the lost parts with zeros"
                raise Fault("backup_damaged", f"{error.strerror}: {remedy}") from error
            if disk.lost:
                lost[name] = len(disk.lost)
    return {"lost": lost}
