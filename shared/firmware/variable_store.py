"""Reads and rewrites the file in which OVMF keeps a guest's UEFI variables.

The file is a firmware volume: two headers, a log of variables in which replaced ones stay until it
is full, and a journal, which is never changed here. Records and messages carry it packed with zlib.
A guest can write anything into it.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable
from typing import NamedTuple

from shared.text.units import KIB, MIB

# Packed, a guest's variables take 2 kB, with Microsoft's certificates 10 kB, and with its
# revocation list 25 kB. That list can grow to more than twice its size.
PACKED_BYTES_MAX = 48 * KIB
# The limit while release 0.6 may lead, which writes fifty reports in one etcd request.
PACKED_BYTES_MAX_IN_0_6 = 16 * KIB
# The firmware's file has half a MiB.
BYTES_MAX = 4 * MIB

_USUAL_LOG_BYTES = 64 * KIB
_STORE_START, _FIRST_VARIABLE = 72, 100
# Marker, state, attributes, authentication, sizes of name and data, vendor.
_HEADER = struct.Struct("<2sBxI28sII16s")
_MARKER = b"\xaa\x55"
_VALID, _BEING_REPLACED, _UNWRITTEN = 0x3F, 0x3E, 0xFF

# A variable's name in UTF-16, and its vendor's GUID.
VariableKey = tuple[bytes, bytes]


class InvalidStore(ValueError):
    """The variables cannot be read, or do not fit into their file."""


class UefiVariable(NamedTuple):
    """``authentication`` is the counter, timestamp and key index of the last signed write."""

    key: VariableKey
    attributes: int
    data: bytes
    authentication: bytes = bytes(28)


def guid(text: str) -> bytes:
    """Return a GUID as UEFI stores it, with its first three groups in little-endian order."""
    groups = [bytes.fromhex(group) for group in text.split("-")]
    return b"".join([group[::-1] for group in groups[:3]] + groups[3:])


def variable_key(name: str, vendor: str) -> VariableKey:
    return f"{name}\0".encode("utf-16le"), guid(vendor)


_STORE_FORMAT = guid("aaf32c78-947b-439a-a180-2e144ec37792")
PLATFORM_KEY = variable_key("PK", "8be4df61-93ca-11d2-aa0d-00e098032b8c")
SECURE_BOOT_ENABLE = variable_key("SecureBootEnable", "f0a30bc7-af08-4556-99c4-001009c93a44")


def secure_boot_is_on(packed: bytes) -> bool | None:
    """Return whether variables enforce Secure Boot; None if they cannot be read."""
    try:
        variables = _read_packed(packed)
    except InvalidStore:
        return None
    switch = variables.get(SECURE_BOOT_ENABLE)
    return PLATFORM_KEY in variables and (switch is None or switch.data[:1] == b"\1")


def pack_store(content: bytes) -> bytes:
    """Compress a file. A large one loses replaced variables, such as older revocation lists."""
    packed = zlib.compress(content)
    if len(packed) <= PACKED_BYTES_MAX_IN_0_6:
        return packed
    try:
        return zlib.compress(write_variables(content, read_variables(content).values()))
    except InvalidStore:
        return packed


def unpack_store(packed: bytes, limit: int = BYTES_MAX) -> bytes:
    """Return the file, up to ``limit`` bytes. Raises InvalidStore."""
    try:
        return zlib.decompressobj().decompress(packed, limit)
    except zlib.error as error:
        raise InvalidStore("they cannot be decompressed") from error


def is_formatted(content: bytes) -> bool:
    """Return whether a file is a firmware volume; the firmware finds no variables in any other."""
    return content[40:44] == b"_FVH"


def is_complete(content: bytes) -> bool:
    """Return whether a file is a firmware volume, and as long as its header says."""
    return is_formatted(content) and len(content) >= int.from_bytes(content[32:40], "little")


def read_variables(content: bytes) -> dict[VariableKey, UefiVariable]:
    """Return the variables that the firmware would find in a file. Raises InvalidStore."""
    variables: dict[VariableKey, UefiVariable] = {}
    offset, end = _FIRST_VARIABLE, _end_of_log(content)
    while offset + _HEADER.size <= end:
        if offset + _HEADER.size > len(content):
            raise InvalidStore("their file is truncated")
        if not content.startswith(_MARKER, offset):
            break
        header = _HEADER.unpack_from(content, offset)
        _, state, attributes, authentication, name_size, data_size, vendor = header
        name_at = offset + _HEADER.size
        if state == _UNWRITTEN:  # The guest was stopped while the firmware wrote this header.
            offset = name_at
            continue
        data_at = name_at + name_size
        offset = data_at + data_size
        if offset > min(end, len(content)):
            raise InvalidStore("a variable is longer than their file")
        key = (content[name_at:data_at], vendor)
        if state == _VALID or (state == _BEING_REPLACED and key not in variables):
            variables[key] = UefiVariable(key, attributes, content[data_at:offset], authentication)
        offset += -offset % 4
    return variables


def write_variables(content: bytes, variables: Iterable[UefiVariable]) -> bytes:
    """Return a file with these variables instead of its own. Raises InvalidStore."""
    end, written = _end_of_log(content), bytearray(content[:_FIRST_VARIABLE])
    for (name, vendor), attributes, data, authentication in variables:
        sizes = len(name), len(data)
        written += _HEADER.pack(_MARKER, _VALID, attributes, authentication, *sizes, vendor)
        written += name + data + b"\xff" * (-sum(sizes) % 4)
    if len(content) < end:
        raise InvalidStore("their file is truncated")
    if len(written) > end:
        raise InvalidStore("their file is full")
    return bytes(written).ljust(end, b"\xff") + content[end:]


def _read_packed(packed: bytes) -> dict[VariableKey, UefiVariable]:
    """Most logs end early, and unpacking the empty rest would take most of the time."""
    try:
        return read_variables(unpack_store(packed, _USUAL_LOG_BYTES))
    except InvalidStore:
        return read_variables(unpack_store(packed))


def _end_of_log(content: bytes) -> int:
    if not is_formatted(content) or not content.startswith(_STORE_FORMAT, _STORE_START):
        raise InvalidStore("they are not in OVMF's format")
    return _STORE_START + int.from_bytes(content[88:92], "little")
