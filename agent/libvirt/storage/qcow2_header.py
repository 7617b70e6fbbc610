"""Reads and changes the backing file's name in the header of a qcow2 file. Pure.

That name is a path on one node. Files that move to another node keep all their bytes except these.
The qcow2 specification reserves the rest of the first cluster for the name.
"""

from __future__ import annotations

import struct
from pathlib import Path

from shared.errors import HypervisorError

# The part of a file that contains the name: one cluster, as libvirt and QEMU create them.
HEAD_BYTES = 64 * 1024
# The limit in the specification.
_PATH_BYTES_MAX = 1023
_MAGIC = b"QFI\xfb"
# Magic, version, offset and length of the name, and the binary logarithm of the cluster size.
_HEADER = struct.Struct(">4sIQII")
# The number of entries in the L1 table, and its offset.
_TABLE = struct.Struct(">IQ")
_TABLE_AT = 36
_ENTRY_BYTES = 8
# The header of version 3 has its own length here, and extensions follow it: each has a type, a
# length, and data that is padded to 8 bytes. Type 0 ends them.
_LENGTH = struct.Struct(">I")
_LENGTH_AT = 100
_EXTENSION = struct.Struct(">II")
_BACKING_FORMAT = 0xE2792ACA


def backing_name(head: bytes) -> str | None:
    """Return the file name of a file's backing file, from its first bytes; None if it has none.

    Raises HypervisorError if the file is not qcow2.
    """
    name = backing_file(head)
    return Path(name).name if name else None


def backing_file(head: bytes) -> str:
    """Return the backing file as the header names it: a path, or QEMU's JSON; empty for none.

    Raises HypervisorError if the file is not qcow2.
    """
    if len(head) < _HEADER.size or not head.startswith(_MAGIC):
        raise HypervisorError("it is not a qcow2 file")
    _, _, begin, length, _ = _HEADER.unpack_from(head)
    return head[begin : begin + length].decode(errors="replace") if begin else ""


def cluster_table(head: bytes) -> tuple[int, int]:
    """Return the offset and the size in bytes of a file's L1 table.

    All its bytes are 0 until something is written to the file, even if only zeros.
    """
    backing_file(head)  # checks the format
    entries, begin = _TABLE.unpack_from(head, _TABLE_AT)
    return begin, entries * _ENTRY_BYTES


def with_backing(head: bytes, path: str) -> bytes:
    """Return a file's first bytes with ``path`` as its backing file, instead of the present one."""
    magic, version, begin, length, cluster_bits = _HEADER.unpack_from(head)
    name = path.encode()
    if len(name) > min(len(head) - begin, (1 << cluster_bits) - begin, _PATH_BYTES_MAX):
        raise HypervisorError(f"the header has no space for the path {path!r}")
    header = _HEADER.pack(magic, version, begin, len(name), cluster_bits)
    padded = name.ljust(length, b"\0")
    return header + head[len(header) : begin] + padded + head[begin + len(padded) :]


def with_first_backing(head: bytes, path: str, format: str = "qcow2") -> bytes:
    """Return the first bytes of a file without a backing file, with ``path`` as one.

    The header names the format too: neither libvirt nor QEMU guesses it.
    """
    known = backing_name(head)
    magic, version, _, _, cluster_bits = _HEADER.unpack_from(head)
    if known is not None or version < 3:
        raise HypervisorError(f"it has the backing file {known!r}, or a header of version 2")
    (end,) = _LENGTH.unpack_from(head, _LENGTH_AT)
    while True:
        if end + _EXTENSION.size > len(head):
            raise HypervisorError("its header extensions are not terminated")
        kind, length = _EXTENSION.unpack_from(head, end)
        if not kind:
            break
        end += _EXTENSION.size + length + -length % 8
    added = _EXTENSION.pack(_BACKING_FORMAT, len(format)) + format.encode().ljust(8, b"\0")
    added += _EXTENSION.pack(0, 0)
    header = _HEADER.pack(magic, version, end + len(added), 0, cluster_bits)
    return with_backing(header + head[len(header) : end] + added + head[end + len(added) :], path)
