"""Lists the members of an OVA, which is a tar archive, so that they can be read in place.

Python's tarfile reads an extended header of any size that it claims into memory.
"""

import os
import re
from typing import Dict

from vault.importer.formats.described import Unfit
from vault.importer.formats.source_file import SECTOR, Place, SourceFile, decode_path, whole_sectors

_HEADERS_MAX = 1000
_EXTENDED_BYTES_MAX = 64 * 1024
_PLAIN, _LONG_NAME, _PAX, _SPARSE = (b"0", b"\0", b"7"), b"L", b"x", b"S"
_COMPRESSED = (b"\x1f\x8b", b"\xfd7zXZ", b"BZh9", b"\x28\xb5\x2f\xfd", b"PK\3\4")


def list_members(file: SourceFile) -> Dict[str, Place]:
    """Return the plain files by name, or raise Unfit. Links are left out."""
    if file.read_up_to(0, 8).startswith(_COMPRESSED):
        raise Unfit("compressed", f"{file.place} is compressed: unpack it (tar -xf, unzip)")
    members: Dict[str, Place] = {}
    extended: Dict[bytes, bytes] = {}
    at = 0
    for _ in range(_HEADERS_MAX):
        # Some products write no end mark.
        header = file.read(at, SECTOR) if at < file.size else b""
        if not any(header):
            return members
        if _number(header[148:156]) != sum(header[:148] + b" " * 8 + header[156:]):
            raise file.damaged("a header in it is invalid") if at else file.not_of_format("tar")
        kind, size = header[156:157], _number(header[124:136])
        if extended.get(b"size", b"").isdigit():
            size = int(extended[b"size"][:20])
        if size < 0:
            raise file.damaged("a size in it is invalid")
        file.need(at + SECTOR + whole_sectors(size))
        if kind == _SPARSE or any(name.startswith(b"GNU.sparse") for name in extended):
            raise Unfit("unsupported", f"{file.place} has sparse members: unpack it (tar -xf)")
        if kind in _PLAIN:
            name = os.path.normpath(decode_path(extended.get(b"path") or _name(header)))
            members[name] = Place(file.place.path, name, at + SECTOR, size)
        extended = _read_extended(file, kind, at + SECTOR, size)
        at += SECTOR + whole_sectors(size)
    raise file.damaged(f"it has more than {_HEADERS_MAX} members")


def _number(field: bytes) -> int:
    """Return a field in octal, or in binary as for members of 8 GiB and more; else -1."""
    if field.startswith(b"\x80"):
        return int.from_bytes(field[1:], "big")
    digits = field.strip(b"\0 ") or b"0"
    return int(digits, 8) if re.fullmatch(b"[0-7]+", digits) else -1


def _name(header: bytes) -> bytes:
    prefix = header[345:500] if header[257:263] == b"ustar\0" else b""
    return os.path.join(prefix.partition(b"\0")[0], header[:100].partition(b"\0")[0])


def _read_extended(file: SourceFile, kind: bytes, at: int, size: int) -> Dict[bytes, bytes]:
    """Return what a member says about the next one."""
    if kind not in (_LONG_NAME, _PAX):
        return {}
    content = file.read(at, min(size, _EXTENDED_BYTES_MAX))
    if kind == _LONG_NAME:
        return {b"path": content.partition(b"\0")[0]}
    return dict(re.findall(rb"(?m)^[0-9]+ ([\w.]+)=(.*)$", content))
