"""Finds secrets in files and output, also if they are encoded or compressed."""

from __future__ import annotations

import base64
import contextlib
import re
import zlib
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

_ZEROS = bytes(65_536)
_BASE64 = re.compile(rb"[A-Za-z0-9+/]{200,}")
_ZLIB_HEADER = re.compile(rb"\x78[\x01\x5e\x9c\xda]")


def reveals(data: bytes, secrets: Collection[str]) -> bool:
    needles = [text.encode() for secret in secrets for text in (secret, secret.encode().hex())]
    return any(needle in decoded for decoded in _decodings(data) for needle in needles)


def files_revealing(directories: Iterable[Path], secrets: Collection[str]) -> list[Path]:
    found = []
    for directory in directories:
        assert directory.is_dir(), directory
        for path in directory.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                if path.is_file() and reveals(_read_used(path), secrets):
                    found.append(path)
    return found


def _read_used(path: Path) -> bytes:
    """Return a file without its blocks of zeros: most of etcd's log is preallocated."""
    with path.open("rb") as file:
        blocks = iter(lambda: file.read(len(_ZEROS)), b"")
        return b"".join(block for block in blocks if block != _ZEROS)


def _decodings(data: bytes) -> Iterator[bytes]:
    yield data
    for text in _BASE64.findall(data):
        yield from _decodings(base64.b64decode(text + b"A" * (-len(text) % 4)))
    for header in _ZLIB_HEADER.finditer(data):
        with contextlib.suppress(zlib.error):
            yield zlib.decompressobj().decompress(memoryview(data)[header.start() :])
