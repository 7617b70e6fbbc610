"""Checks the structure of the file in which swtpm stores the permanent state of a TPM 2.0.

The format has no checksum. This finds what a power loss or a full disk leaves: an empty, truncated
or zero-filled file. Only swtpm finds other damage, when a guest starts.
"""

from __future__ import annotations

import struct

from shared.parts.tpm import TPM_BYTES_MAX, tpm_digest

# swtpm's flags and total length, the length of its one block, and libtpms's magic number.
HEADER = struct.Struct(">4xHI2xI2x4s")
BLOCK_OFFSET = 16
# libtpms repeats it at the end.
MAGIC = bytes.fromhex("ab364723")
# libtpms's PERSISTENT_DATA: this magic number and 9 bytes, then fields that begin with their size.
# They are three policies, three passwords, and the endorsement, storage and platform seeds.
SEEDS_MAGIC = bytes.fromhex("12213443")
_FIXED_BYTES = 9
_FIELDS = 9


def is_valid_state(content: bytes) -> bool:
    """Return whether a file is a complete, unencrypted state of a TPM 2.0."""
    size = len(content)
    if not HEADER.size < size <= TPM_BYTES_MAX:
        return False
    expected = (0, size, size - BLOCK_OFFSET, MAGIC)
    return HEADER.unpack_from(content) == expected and content.endswith(MAGIC)


def identity_of(content: bytes) -> str:
    """Return what all states of one TPM have in common; empty if it cannot be found.

    This is a digest of the platform seed, which stays when a guest clears its TPM.
    """
    rest, field = content.partition(SEEDS_MAGIC)[2][_FIXED_BYTES:], b""
    for _ in range(_FIELDS):
        end = 2 + int.from_bytes(rest[:2])
        field, rest = rest[2:end], rest[end:]
    return tpm_digest(field) if rest else ""
