"""Checks the structure of the file in which swtpm stores the permanent state of a TPM 2.0.

The format has no checksum. This finds what a power loss or a full disk leaves: an empty, truncated
or zero-filled file. Only swtpm finds other damage, when a guest starts.
"""

from __future__ import annotations

import struct

from shared.parts.tpm import TPM_BYTES_MAX

# swtpm's flags and total length, the length of its one block, and libtpms's magic number.
HEADER = struct.Struct(">4xHI2xI2x4s")
BLOCK_OFFSET = 16
# libtpms repeats it at the end.
MAGIC = bytes.fromhex("ab364723")


def is_valid_state(content: bytes) -> bool:
    """Return whether a file is a complete, unencrypted state of a TPM 2.0."""
    size = len(content)
    if not HEADER.size < size <= TPM_BYTES_MAX:
        return False
    expected = (0, size, size - BLOCK_OFFSET, MAGIC)
    return HEADER.unpack_from(content) == expected and content.endswith(MAGIC)
