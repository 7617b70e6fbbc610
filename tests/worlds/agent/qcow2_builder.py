"""A small valid qcow2 in bytes, to be broken in one place or another."""

from __future__ import annotations

import struct
from typing import Any

from shared.text.units import MIB

CLUSTER_BITS = 16
CLUSTER = 1 << CLUSTER_BITS
# Header, refcount table, refcount block, first table, second table, one cluster of data.
REFCOUNTS, BLOCK, FIRST, SECOND, DATA = (number * CLUSTER for number in range(1, 6))
SIZE = 6 * CLUSTER
COPIED = 1 << 63
PACKED = 1 << 62

FIELDS: dict[str, Any] = {
    "magic": b"QFI\xfb",
    "version": 3,
    "backing_offset": 0,
    "backing_length": 0,
    "cluster_bits": CLUSTER_BITS,
    "virtual_bytes": 100 * MIB,
    "encryption": 0,
    "l1_entries": 1,
    "l1_offset": FIRST,
    "refcounts_offset": REFCOUNTS,
    "refcounts_clusters": 1,
    "snapshots": 0,
    "snapshots_offset": 0,
    "incompatible": 0,
    "compatible": 0,
    "autoclear": 0,
    "refcount_order": 4,
    "header_length": 104,
}


def qcow2(
    *,
    first: tuple[int, ...] = (COPIED | SECOND,),
    second: tuple[int, ...] = (COPIED | DATA, 0, 1),
    blocks: tuple[int, ...] = (BLOCK,),
    **changes: Any,
) -> bytes:
    """Return a file of six clusters; ``changes`` are of its header."""
    fields = {**FIELDS, **changes}
    content = bytearray(SIZE)
    struct.pack_into(">4sIQIIQIIQQIIQQQQII", content, 0, *fields.values())
    for offset, entries in ((REFCOUNTS, blocks), (FIRST, first), (SECOND, second)):
        struct.pack_into(f">{len(entries)}Q", content, offset, *entries)
    return bytes(content)
