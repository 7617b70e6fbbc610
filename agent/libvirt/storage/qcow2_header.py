"""Reads and writes the headers of qcow2 files. Pure.

A backing file's name is a path on one node. Files that move to another node keep all their bytes
except these. The qcow2 specification reserves the rest of the first cluster for the name.
"""

from __future__ import annotations

import contextlib
import json
import struct
from collections.abc import Iterator
from pathlib import Path

from shared.errors import HypervisorError

# The part of a file that contains the name: one cluster, as libvirt and QEMU create them.
HEAD_BYTES = 64 * 1024
# One page holds the header with its backing path, and takes a single write.
PAGE_BYTES = 4096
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
_FEATURE_NAMES = 0x6803F857
# This one has the offset and the length of the LUKS header.
_LUKS_POINTER = 0x0537BE77
_POINTER = struct.Struct(">QQ")
_ENCRYPTION = slice(32, 36)
_LUKS = 2
# The rest of a version 3 header: disk size, encryption, L1 table, refcount table, snapshots and
# feature bits, the binary logarithm of a refcount's bits, and the header's length.
_REST = struct.Struct(">QIIQQI36xII")
# The last byte of the autoclear features of version 3, and the bit that validates the bitmaps.
_AUTOCLEAR_AT = 95
_HAS_BITMAPS = 1
# The same for the incompatible features, and an external data file.
_INCOMPATIBLE_AT = 79
_HAS_DATA_FILE = 4
# Where a header has its encryption, its number of snapshots, and its incompatible features.
_UNUSED_IN_PLAIN = (_ENCRYPTION, slice(60, 64), slice(72, 80))
# The length of a version 2 header, and the cluster sizes that QEMU opens: 512 bytes to 2 MiB.
_V2_BYTES = 72
_CLUSTER_BITS = range(9, 22)


def is_qcow2(head: bytes) -> bool:
    return len(head) >= _HEADER.size and head.startswith(_MAGIC)


def disk_bytes(head: bytes) -> int:
    """Return the size that a guest sees. Raises HypervisorError if the file is not qcow2."""
    backing_file(head)  # checks the format
    return int(_REST.unpack_from(head, _HEADER.size)[0])


def empty_file(size_bytes: int, luks: bytes = b"") -> bytes:
    """Return an empty file: one cluster each of header, refcount table and refcounts, then L1.

    An encrypted file ends with its ``luks`` header.
    """
    cluster = HEAD_BYTES
    entries = -(-size_bytes // (cluster * cluster // _ENTRY_BYTES))
    luks_at = 3 * cluster + -(-entries * _ENTRY_BYTES // cluster) * cluster
    clusters = -(-(luks_at + len(luks)) // cluster)
    header = _HEADER.pack(_MAGIC, 3, 0, 0, cluster.bit_length() - 1)
    encryption, header_bytes = _LUKS if luks else 0, len(header) + _REST.size
    header += _REST.pack(size_bytes, encryption, entries, 3 * cluster, cluster, 1, 4, header_bytes)
    if luks:
        header += _EXTENSION.pack(_LUKS_POINTER, _POINTER.size) + _POINTER.pack(luks_at, len(luks))
    parts = (header, struct.pack(">Q", 2 * cluster), struct.pack(">H", 1) * clusters)
    tables = b"".join(part.ljust(cluster, b"\0") for part in parts).ljust(luks_at, b"\0")
    return (tables + luks).ljust(clusters * cluster, b"\0")


def is_encrypted(head: bytes) -> bool:
    return is_qcow2(head) and any(head[_ENCRYPTION])


def luks_offset(head: bytes) -> int | None:
    """Return where a file has its LUKS header; None if it has none."""
    for _, kind, data in _extensions(head):
        if kind == _LUKS_POINTER and len(data) == _POINTER.size:
            return int(_POINTER.unpack(data)[0])
    return None


def path_in(path: str) -> str:
    """Return a path, or the file or RBD image in QEMU's JSON for an encrypted or remote volume."""
    with contextlib.suppress(ValueError, KeyError, TypeError, RecursionError):
        options = json.loads(path.removeprefix("json:"))
        while "file" in options:
            options = options["file"]
        return str(options["filename" if "filename" in options else "image"])
    return path


def name_in(path: str) -> str:
    """Return the name of the volume that a path, or QEMU's JSON, refers to."""
    return Path(path_in(path)).name


def backing_name(head: bytes) -> str | None:
    """Return the file name of a file's backing file, from its first bytes; None if it has none.

    Raises HypervisorError if the file is not qcow2.
    """
    name = backing_file(head)
    return name_in(name) if name else None


def backing_file(head: bytes) -> str:
    """Return the backing file as the header names it: a path, or QEMU's JSON; empty for none.

    Raises HypervisorError if the file is not qcow2.
    """
    if not is_qcow2(head):
        raise HypervisorError("it is not a qcow2 file")
    _, _, begin, length, _ = _HEADER.unpack_from(head)
    return head[begin : begin + length].decode(errors="replace") if begin else ""


def check_names_no_other_file(head: bytes) -> None:
    """Raise HypervisorError if QEMU would open a file that ``backing_file`` does not return.

    Otherwise a new backing path changes none of the header's other fields.
    """
    backing_file(head)  # checks the format
    _, version, begin, length, cluster_bits = _HEADER.unpack_from(head)
    if len(head) < _LENGTH_AT + _LENGTH.size:
        raise HypervisorError("its qcow2 header is incomplete")
    fields_bytes = _LENGTH.unpack_from(head, _LENGTH_AT)[0] if version == 3 else _V2_BYTES
    is_known = version == 2 or (version == 3 and fields_bytes >= _LENGTH_AT + _LENGTH.size)
    if not is_known or cluster_bits not in _CLUSTER_BITS:
        raise HypervisorError("its qcow2 header is not valid")
    if begin and (length > _PATH_BYTES_MAX or not fields_bytes <= begin <= len(head) - length):
        raise HypervisorError("the name of its backing file lies outside its qcow2 header")
    if version >= 3 and head[_INCOMPATIBLE_AT] & _HAS_DATA_FILE:
        raise HypervisorError("it keeps its data in an external file, which is not copied")


def check_plain(head: bytes) -> None:
    """Raise HypervisorError unless a file is like a new volume: data, and no other feature.

    Its first cluster is exactly ``head``, so QEMU finds no extension that was not checked.
    """
    check_names_no_other_file(head)
    _, version, begin, _, cluster_bits = _HEADER.unpack_from(head)
    if begin:
        raise HypervisorError("it names a backing file")
    if (
        (version, 1 << cluster_bits, len(head)) != (3, HEAD_BYTES, HEAD_BYTES)
        or any(any(head[field]) for field in _UNUSED_IN_PLAIN)
        or any(kind not in (0, _FEATURE_NAMES) for _, kind, _ in _extensions(head))
    ):
        raise HypervisorError("its qcow2 header has features that no capture has")


def backing_format(head: bytes) -> str:
    """Return the format of the backing file. Raises HypervisorError if the header lacks it."""
    for _, kind, data in _extensions(head):
        if kind == _BACKING_FORMAT:
            return data.decode(errors="replace")
    raise HypervisorError("a qcow2 header does not name the format of its backing file")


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


def without_bitmaps(head: bytes) -> bytes:
    """Return a file's first bytes, changed so that QEMU ignores its bitmaps; empty if it has none.

    QEMU then never frees their clusters.
    """
    backing_file(head)  # checks the format
    if _HEADER.unpack_from(head)[1] < 3 or not head[_AUTOCLEAR_AT] & _HAS_BITMAPS:
        return b""
    return head[:_AUTOCLEAR_AT] + bytes([head[_AUTOCLEAR_AT] & ~_HAS_BITMAPS])


def with_first_backing(head: bytes, path: str, format: str = "qcow2") -> bytes:
    """Return the first bytes of a file without a backing file, with ``path`` as one.

    The header names the format too: neither libvirt nor QEMU guesses it.
    """
    known = backing_name(head)
    magic, version, _, _, cluster_bits = _HEADER.unpack_from(head)
    if known is not None or version < 3:
        raise HypervisorError(f"it has the backing file {known!r}, or a header of version 2")
    *_, (end, _, _) = _extensions(head)
    added = _EXTENSION.pack(_BACKING_FORMAT, len(format)) + format.encode().ljust(8, b"\0")
    added += _EXTENSION.pack(0, 0)
    header = _HEADER.pack(magic, version, end + len(added), 0, cluster_bits)
    return with_backing(header + head[len(header) : end] + added + head[end + len(added) :], path)


def _extensions(head: bytes) -> Iterator[tuple[int, int, bytes]]:
    """Yield offset, type and data of each header extension, and last of their end."""
    (offset,) = _LENGTH.unpack_from(head, _LENGTH_AT)
    while (begin := offset + _EXTENSION.size) <= len(head):
        kind, length = _EXTENSION.unpack_from(head, offset)
        yield offset, kind, head[begin : begin + length]
        if not kind:
            return
        offset = begin + length + -length % 8
    raise HypervisorError("its header extensions are not terminated")
