"""Defines what a vault and its importer send each other: frames of a kind, a length and a body.

The vault sends the order, and later ``SUMS`` and ``GO``. The importer greets, may ask ``MAY_I``,
sends the parts of disks in their order, and ends with ``RESULT`` or ``FAULT``.
"""

import struct
from typing import IO, Tuple

# It follows whatever the login's shell has printed.
GREETING = b"novacron-visitor-1\n"
HEADER = struct.Struct("!cI")
COUNT = struct.Struct("!I")

# From the vault. An order is JSON; sums are those of the last copy of one disk, part by part.
ORDER, SUMS, GO, ALIVE = b"o", b"s", b"g", b"a"
# From the importer. A result is JSON, a fault is text.
MAY_I, RESULT, FAULT = b"?", b"R", b"F"
# Why an importer that runs on the vault cannot reach its source, as text.
SILENT = b"U"
# A number of parts that are as in the last copy, or zeros; or one part's sum and its data.
SAME, ZEROS, DATA = b"S", b"Z", b"D"
# For an upload to a cloud. The importer asks for a disk with JSON, and gets its SIZE, then a PIECE
# for each MORE: an offset and data. An empty piece ends the disk.
WANT, MORE, SIZE, PIECE = b"W", b"M", b"l", b"p"
OFFSET = struct.Struct("!Q")

PART_BYTES = 1024 * 1024
SUM_BYTES = 32
# Stands for the SHA-256 of a part that has only zeros.
ZEROS_SUM = bytes(SUM_BYTES)
ALIVE_PERIOD_S = 5.0


class SourceRequestFailed(Exception):
    """The request cannot be carried out; the message has the cause, and what to do."""


class SourceSilent(SourceRequestFailed):
    """The source does not answer."""


def read_frame(stream: IO[bytes], bytes_max: int) -> Tuple[bytes, bytes]:
    """Return the next kind and body. Raises EOFError, and ValueError for one that is too long."""
    kind, length = HEADER.unpack(_read(stream, HEADER.size))
    if length > bytes_max:
        raise ValueError(f"a message of {length} bytes is too long")
    return kind, _read(stream, length)


def count_parts(size_bytes: int) -> int:
    return -(-size_bytes // PART_BYTES)


def _read(stream: IO[bytes], count: int) -> bytes:
    data = stream.read(count)
    if len(data) < count:
        raise EOFError("the peer disconnected")
    return data
