"""Reads text that people write, from files or standard input, in any usual encoding.

It accepts UTF-8, with or without a byte-order mark, and UTF-16; for anything else the error names
the line and the first byte that is not UTF-8. All line ends become line feeds. Every error is a
sentence that names the file and what to do, so a caller only shows it.
"""

from __future__ import annotations

import codecs
import errno
import os
import re
import select
import stat
import sys
import zlib
from pathlib import Path

from shared.errors import TextUnreadable
from shared.text.units import MIB

# The largest text that any setting accepts has 64 KiB; a larger file is the wrong one.
TEXT_BYTES_MAX = MIB
STANDARD_INPUT = "-"
# A shell starts the writer of a pipe (`<(…)`) beside its reader; without a writer for this long,
# there is none.
_WRITER_LIMIT_MS = 5000
_GZIP = b"\x1f\x8b"
_OTHER_FORMATS = (
    (_GZIP, "is compressed: unpack it first (gunzip)"),
    (b"PK\x03\x04", "is an archive or an office document: save it as plain text"),
    (b"{\\rtf", "is formatted text (RTF): save it as plain text"),
)
_UTF32 = "is UTF-32: save it as UTF-8"
# The positions of zeros in every four bytes of plain text without a mark.
_BY_ZEROS: dict[tuple[bool, ...], str] = {
    (False, True, False, True): "utf-16-le",
    (True, False, True, False): "utf-16-be",
}
_BOM = "\ufeff"
_REASONS = {
    errno.ENOENT: "there is no such file",
    errno.ENOTDIR: "there is no such file",
    errno.EISDIR: "it is a directory: specify a file in it",
    errno.EACCES: "permission denied: check the owner and mode of the file and its directories",
}


def read_text(path: Path, bytes_max: int = TEXT_BYTES_MAX) -> str:
    """Return the text of a file. Raises TextUnreadable."""
    return decode_text(read_bytes(path, bytes_max), str(path))


def read_given(source: str | Path, bytes_max: int = TEXT_BYTES_MAX) -> str:
    """Return the text of a file, or of standard input for ``-``. Raises TextUnreadable."""
    return decode_text(read_given_bytes(source, bytes_max), name_of(source))


def name_of(source: str | Path) -> str:
    return "standard input" if str(source) == STANDARD_INPUT else str(source)


def read_given_bytes(source: str | Path, bytes_max: int = TEXT_BYTES_MAX) -> bytes:
    """Return the content of a file, or of standard input for ``-``. Raises TextUnreadable."""
    if str(source) != STANDARD_INPUT:
        return read_bytes(Path(source), bytes_max)
    if sys.stdin is None:
        raise TextUnreadable("standard input is closed: specify a file")
    try:
        data = sys.stdin.buffer.read(bytes_max + 1)
    except OSError as error:
        raise TextUnreadable(f"standard input: {reason_of(error)}") from error
    return _bounded(data, "standard input", bytes_max)


def read_bytes(path: Path, bytes_max: int = TEXT_BYTES_MAX) -> bytes:
    """Return the content of a file. Raises TextUnreadable.

    A pipe is read to its end if it has a writer.
    """
    try:
        # Non-blocking: opening a pipe without a writer would otherwise block forever.
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        with os.fdopen(descriptor, "rb") as file:
            is_pipe = stat.S_ISFIFO(os.fstat(descriptor).st_mode)
            first = _first_of_pipe(descriptor, path) if is_pipe else b""
            os.set_blocking(descriptor, True)
            return _bounded(first + file.read(bytes_max + 1), str(path), bytes_max)
    except OSError as error:
        raise TextUnreadable(f"{path}: {reason_of(error)}") from error
    except ValueError as error:  # a name with a NUL byte
        raise TextUnreadable(f"{str(path)!r} is not a file name") from error


def reason_of(error: OSError) -> str:
    """Return why a file cannot be read, and a remedy if one is known."""
    return f"cannot be read: {_REASONS.get(error.errno or 0) or error.strerror or error}"


def decode_text(data: bytes, name: str) -> str:
    """Return bytes as text with line feeds as line ends. Raises TextUnreadable."""
    return with_line_feeds(decode_as_is(data, name))


def decode_as_is(data: bytes, name: str) -> str:
    """Return bytes as text without marks, with its own line ends. Raises TextUnreadable."""
    for beginning, reason in _OTHER_FORMATS:
        if data.startswith(beginning):
            raise TextUnreadable(f"{name}: {reason}")
    encoding = _encoding(data, name)
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        if encoding != "utf-8":
            raise TextUnreadable(f"{name}: is truncated, or not text: save it as UTF-8") from error
        place = _place(data[: error.start].decode("utf-8"))
        raise TextUnreadable(
            f"{name}: byte 0x{data[error.start]:02X} at {place} is not UTF-8: save it as UTF-8"
        ) from error
    if "\0" in text:
        place = _place(text[: text.index("\0")])
        raise TextUnreadable(f"{name}: has a NUL byte at {place}: it is damaged, or not text")
    return without_boms(text)


def with_line_feeds(text: str) -> str:
    """Return text with line feeds as line ends: Windows and old Macs have others."""
    # A file that was converted twice has the first of these.
    return text.replace("\r\r\n", "\n").replace("\r\n", "\n").replace("\r", "\n")


def without_boms(text: str) -> str:
    """Return text without byte-order marks; joined files have some in the middle, too."""
    return re.sub(f"^{_BOM}+", "", text, flags=re.MULTILINE) if _BOM in text else text


def unpacked(data: bytes, name: str, bytes_max: int = TEXT_BYTES_MAX) -> bytes:
    """Decompress gzip data; return other data unchanged. Raises TextUnreadable."""
    if not data.startswith(_GZIP):
        return data
    reader = zlib.decompressobj(wbits=31)
    try:
        content = reader.decompress(data, bytes_max + 1)
    except zlib.error as error:
        raise TextUnreadable(f"{name}: its gzip data is damaged: {error}") from error
    _bounded(content, name, bytes_max)
    if not reader.eof:
        raise TextUnreadable(f"{name}: its gzip data is truncated: compress the file again")
    return content


def _encoding(data: bytes, name: str) -> str:
    """Return a text's encoding, by its mark or, for UTF-16 of plain text, by its zero bytes."""
    # The mark of UTF-32 begins with that of UTF-16.
    if data.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        raise TextUnreadable(f"{name}: {_UTF32}")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return "utf-16"
    if b"\0" not in data[:4096]:
        return "utf-8"
    head = data[:4096]
    has_zeros = tuple(2 * head[place::4].count(0) > len(head[place::4]) for place in range(4))
    if sum(has_zeros) == 3:
        raise TextUnreadable(f"{name}: {_UTF32}")
    return _BY_ZEROS.get(has_zeros, "utf-8")


def _place(before: str) -> str:
    """Return the position after a text, as line and character."""
    *_, last = lines = with_line_feeds(before).split("\n")
    return f"line {len(lines)}, character {len(last) + 1}"


def _bounded(data: bytes, name: str, bytes_max: int) -> bytes:
    if len(data) > bytes_max:
        raise TextUnreadable(
            f"{name}: is larger than {bytes_max // 1024} KiB, the limit: check that it is the "
            "right file"
        )
    return data


def _first_of_pipe(descriptor: int, path: Path) -> bytes:
    """Return the available data of a pipe. Raises TextUnreadable for one without a writer."""
    try:
        first = os.read(descriptor, select.PIPE_BUF)
    except BlockingIOError:
        return b""  # the writer has not written yet
    waiting = select.poll()
    waiting.register(descriptor, select.POLLIN)
    if not first and not waiting.poll(_WRITER_LIMIT_MS):
        raise TextUnreadable(f"{path}: is a pipe without a writer: specify a file")
    return first
